"""Key-authenticated connections, real and simulated: gRPC works unchanged, and peers without the key are rejected."""

import asyncio
import logging
from collections.abc import AsyncIterator
from dataclasses import dataclass

import grpc
import grpc.aio
import pytest

from net.rpc.grpc import Channel, Server
from net.security import AuthenticatedNet, PeerNotAuthenticated, authenticated_net
from net.security.handshake import HELLO, NONCE_BYTES
from runtime import Net, Runtime
from runtime.real import EventLoopNet, SystemRandomness
from runtime.sim import SwarmOptions, World, run

KEY = b"k" * 32
OTHER = b"o" * 32


class Echo(asyncio.Protocol):
    """Echoes its input."""

    made = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        Echo.made += 1
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


class RecordingClient(asyncio.Protocol):
    """Sends `words` on connect, and records all received bytes."""

    def __init__(self, words: bytes = b"hello") -> None:
        self.words = words
        self.received = b""
        self.answered = asyncio.Event()
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        transport.write(self.words)

    def data_received(self, data: bytes) -> None:
        self.received += data
        self.answered.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()


@dataclass
class EchoServer:
    net: AuthenticatedNet
    port: int


@pytest.fixture
async def listening() -> AsyncIterator[EchoServer]:
    """An echo server that requires authentication with `KEY`."""
    Echo.made = 0
    net = AuthenticatedNet(EventLoopNet(), [KEY], SystemRandomness())
    server = await net.listen(Echo, "127.0.0.1", 0)
    yield EchoServer(net, server.sockets[0].getsockname()[1])
    server.close()


async def test_client_with_key_is_accepted(listening: EchoServer) -> None:
    transport, talk = await listening.net.connect(RecordingClient, "127.0.0.1", listening.port)
    assert isinstance(talk, RecordingClient)
    await talk.answered.wait()
    assert talk.received == b"hello"
    transport.abort()


@pytest.mark.parametrize("words", [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n", HELLO + bytes(200)])
async def test_unauthenticated_client_never_reaches_protocol(listening: EchoServer, words: bytes) -> None:
    _, talk = await EventLoopNet().connect(lambda: RecordingClient(words), "127.0.0.1", listening.port)
    assert isinstance(talk, RecordingClient)
    await talk.lost.wait()
    assert Echo.made == 0


async def test_wrong_key_raises_and_warns_once(listening: EchoServer, caplog: pytest.LogCaptureFixture) -> None:
    net = AuthenticatedNet(EventLoopNet(), [OTHER], SystemRandomness())
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            with pytest.raises(PeerNotAuthenticated, match=f"127.0.0.1:{listening.port}: the peer does not have any"):
                await net.connect(RecordingClient, "127.0.0.1", listening.port)
    assert len(caplog.records) == 1, "unauthenticated peers can flood the log"
    assert Echo.made == 0


async def test_listener_without_key_receives_no_application_data(listening: EchoServer) -> None:
    heard = RecordingClient()
    server = await EventLoopNet().listen(lambda: heard, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    connecting = asyncio.ensure_future(listening.net.connect(RecordingClient, "127.0.0.1", port))
    # `received` sends immediately, but too few bytes for a proof.
    await heard.answered.wait()
    heard.transport.close()
    with pytest.raises(PeerNotAuthenticated):
        await connecting
    assert len(heard.received) == len(HELLO) + NONCE_BYTES
    server.close()


async def test_silent_connections_do_not_block_authenticated_ones(
    listening: EchoServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authenticated_net, "PENDING_HANDSHAKES_MAX", 3)
    silent = [
        (await EventLoopNet().connect(lambda: RecordingClient(b""), "127.0.0.1", listening.port))[1] for _ in range(5)
    ]
    transport, talk = await listening.net.connect(RecordingClient, "127.0.0.1", listening.port)
    assert isinstance(talk, RecordingClient)
    await talk.answered.wait()
    assert isinstance(silent[0], RecordingClient)
    await silent[0].lost.wait()
    transport.abort()
    for other in silent:
        assert isinstance(other, RecordingClient)
        other.transport.abort()


@pytest.mark.parametrize(("prove", "refuse"), [(False, False), (True, False), (True, True)])
async def test_keys_can_be_enabled_by_rolling_restart(prove: bool, refuse: bool) -> None:
    """Members at each rollout step can connect to members at the same step and at the previous one."""
    random = SystemRandomness()
    plain = EventLoopNet()
    now: Net = AuthenticatedNet(plain, [KEY], random, prove_outgoing=prove, refuse_unproven=refuse)
    before: Net = (
        plain if not prove else AuthenticatedNet(plain, [KEY], random, prove_outgoing=refuse, refuse_unproven=False)
    )
    for listener, caller in ((now, now), (now, before), (before, now)):
        server = await listener.listen(Echo, "127.0.0.1", 0)
        transport, talk = await caller.connect(RecordingClient, "127.0.0.1", server.sockets[0].getsockname()[1])
        assert isinstance(talk, RecordingClient)
        await talk.answered.wait()
        transport.abort()
        server.close()


async def echo(request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
    return request


def status_of_a_call(seed: int, key: bytes) -> tuple[grpc.StatusCode, str]:
    """Simulates a gRPC call between two hosts, with segments split at random. Returns its status code and the trace
    hash.
    """
    codes: list[grpc.StatusCode] = []

    async def serve(runtime: Runtime) -> None:
        server = Server(AuthenticatedNet(runtime.net, [KEY], runtime.random))
        methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {"Say": grpc.unary_unary_rpc_method_handler(echo)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", methods)])
        await server.listen("0.0.0.0", 80)
        await asyncio.get_running_loop().create_future()

    async def call(runtime: Runtime) -> None:
        async with Channel(
            "server:80", AuthenticatedNet(runtime.net, [key], runtime.random), runtime.random
        ) as channel:
            try:
                await channel.unary_unary("/Echo/Say")(b"hello")
                codes.append(grpc.StatusCode.OK)
            except grpc.aio.AioRpcError as error:
                codes.append(error.code())

    async def scenario(world: World) -> None:
        world.host("server").boot(serve)
        await asyncio.sleep(0.1)
        world.host("client").boot(call)
        while not codes:
            await asyncio.sleep(0.1)

    outcome = run(seed, scenario, options=SwarmOptions(split_probability=0.5))
    return codes[0], outcome.trace_hash


@pytest.mark.parametrize("seed", range(5))
def test_simulated_grpc_succeeds_only_with_correct_key(seed: int) -> None:
    assert status_of_a_call(seed, KEY)[0] is grpc.StatusCode.OK
    assert status_of_a_call(seed, OTHER)[0] is grpc.StatusCode.UNAVAILABLE


def test_handshake_is_deterministic_per_seed() -> None:
    assert status_of_a_call(7, KEY) == status_of_a_call(7, KEY)
