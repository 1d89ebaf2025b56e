"""The gRPC engine with a virtual clock and an in-memory network, as in the simulator.

Goal: it depends only on injected interfaces, and the same seed gives the same bytes at the same times. Method: the
event loop jumps to its next timer, and transports deliver bytes after a fixed latency.
"""

import asyncio
import random
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, cast

import grpc
import grpc.aio
import pytest

from net.rpc.grpc import Channel, ChannelOptions, Server, ServerOptions
from runtime.sim import SeededRandomness
from tests.unit.net.rpc.virtual_loop import VirtualLoop

LATENCY_S = 0.001
DAY_S = 86_400.0
Trace = list[tuple[float, str, bytes]]


class MemoryTransport(asyncio.Transport):
    """One end of a connection."""

    def __init__(self, net: "MemoryNet", name: str) -> None:
        super().__init__()
        self.net = net
        self.name = name
        self.peer: MemoryTransport | None = None
        self.protocol: asyncio.Protocol | None = None
        self.closing = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.name, 1) if name == "peername" else default

    def write(self, data: Any) -> None:
        loop = asyncio.get_running_loop()
        if self.closing or self.net.cut:
            return
        self.net.trace.append((loop.time(), self.name, bytes(data)))
        loop.call_later(LATENCY_S, self.deliver, bytes(data))

    def deliver(self, data: bytes) -> None:
        assert self.peer is not None
        if not self.peer.closing and self.peer.protocol is not None:
            self.peer.protocol.data_received(data)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = cast(asyncio.Protocol, protocol)

    def is_closing(self) -> bool:
        return self.closing

    def close(self) -> None:
        loop = asyncio.get_running_loop()
        assert self.peer is not None
        for end, delay_s in ((self, 0.0), (self.peer, LATENCY_S)):
            if not end.closing:
                loop.call_later(delay_s, end.lose_connection)

    def abort(self) -> None:
        self.close()

    def lose_connection(self) -> None:
        if not self.closing:
            self.closing = True
            assert self.protocol is not None
            self.protocol.connection_lost(None)


class Listener:
    sockets: tuple[()] = ()

    def close(self) -> None:
        pass

    async def wait_closed(self) -> None:
        pass


class MemoryNet:
    """An in-memory `runtime.Net` with one listener per port, which traces all bytes."""

    def __init__(self) -> None:
        self.listeners: dict[int, Callable[[], asyncio.Protocol]] = {}
        self.trace: Trace = []
        self.cut = False

    async def listen(
        self,
        protocol_factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ssl.SSLContext | None = None,
        shares_port: bool = False,
    ) -> asyncio.Server:
        self.listeners[port] = protocol_factory
        return cast(asyncio.Server, cast(object, Listener()))

    async def connect(
        self,
        protocol_factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        await asyncio.sleep(LATENCY_S)
        if port not in self.listeners or self.cut:
            raise ConnectionRefusedError(f"nobody at {host}:{port}")
        ours = MemoryTransport(self, "client")
        theirs = MemoryTransport(self, "server")
        ours.peer = theirs
        theirs.peer = ours
        for end, factory in ((theirs, self.listeners[port]), (ours, protocol_factory)):
            protocol = factory()
            end.protocol = protocol
            protocol.connection_made(end)
        return ours, cast(asyncio.Protocol, ours.protocol)

    async def datagram(
        self,
        protocol_factory: Callable[[], asyncio.DatagramProtocol],
        host: str,
        port: int,
        *,
        remote: tuple[str, int] | None = None,
    ) -> tuple[asyncio.DatagramTransport, asyncio.DatagramProtocol]:
        raise NotImplementedError("gRPC sends no datagrams")


class Handlers(grpc.GenericRpcHandler):
    async def echo(self, request: bytes, context: Any) -> bytes:
        await asyncio.sleep(0.5)
        return request

    async def hang(self, request: bytes, context: Any) -> bytes:
        await asyncio.Event().wait()
        return request

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any] | None":
        behavior: Any = {"/t/echo": self.echo, "/t/hang": self.hang}.get(handler_call_details.method)
        return grpc.unary_unary_rpc_method_handler(behavior) if behavior else None


def run_scenario(
    scenario: Callable[[MemoryNet, Channel], Coroutine[Any, Any, None]], seed: int = 1
) -> tuple[Trace, float]:
    """Runs a scenario in virtual time. Returns the byte trace and the elapsed virtual time."""
    loop = VirtualLoop()
    wire = MemoryNet()

    async def main() -> None:
        server = Server(wire, ServerOptions(keepalive_s=60.0))
        server.add_generic_rpc_handlers([Handlers()])
        await server.listen("host", 7)
        async with Channel(
            "host:7", wire, SeededRandomness(random.Random(seed)), ChannelOptions(keepalive_s=10.0)
        ) as channel:
            await scenario(wire, channel)
        await server.stop(None)

    try:
        loop.run_until_complete(main())
        return wire.trace, loop.time()
    finally:
        loop.close()


async def calls_with_outage(wire: MemoryNet, channel: Channel) -> None:
    echo: Any = channel.unary_unary("/t/echo")
    assert await asyncio.gather(*(echo(b"%d" % number) for number in range(20))) == [b"%d" % n for n in range(20)]
    wire.cut = True
    with pytest.raises(grpc.aio.AioRpcError):
        await echo(b"into the void")
    patient = echo(b"x", wait_for_ready=True)
    await asyncio.sleep(60)
    wire.cut = False
    assert await patient == b"x"


def test_the_same_seed_gives_the_same_bytes_at_the_same_times() -> None:
    first = run_scenario(calls_with_outage)
    second = run_scenario(calls_with_outage)
    assert first == second
    assert len(first[0]) > 10


def test_another_seed_reconnects_at_other_times() -> None:
    assert run_scenario(calls_with_outage, seed=1)[1] != run_scenario(calls_with_outage, seed=2)[1]


def test_a_deadline_is_exact() -> None:
    async def scenario(wire: MemoryNet, channel: Channel) -> None:
        await channel.channel_ready()
        started_s = channel.loop.time()
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/t/hang")(b"", timeout=3_600.0)
        assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        assert channel.loop.time() - started_s == pytest.approx(3_600.0, abs=0.01)

    run_scenario(scenario)


def test_idle_connection_survives_a_day() -> None:
    async def scenario(wire: MemoryNet, channel: Channel) -> None:
        await channel.channel_ready()
        await asyncio.sleep(DAY_S)
        assert channel.get_state() is grpc.ChannelConnectivity.READY

    trace, took_s = run_scenario(scenario)
    assert took_s > DAY_S
    assert DAY_S / 10 * 0.9 < sum(name == "client" for _, name, _ in trace) < DAY_S / 10 * 1.1


def test_keepalive_detects_dead_peer() -> None:
    """Only keepalive detects a dead host, after `keepalive_s` plus `keepalive_timeout_s`."""

    async def scenario(wire: MemoryNet, channel: Channel) -> None:
        call = channel.unary_unary("/t/hang")(b"")
        await call.wait_for_connection()
        started_s = channel.loop.time()
        await asyncio.sleep(1)
        wire.cut = True
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        assert channel.loop.time() - started_s < 10.0 + 5.0 + 0.1

    run_scenario(scenario)
