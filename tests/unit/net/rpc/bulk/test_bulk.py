"""Bulk RPCs over loopback with cluster key authentication, and with a simulated host that restarts."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from net.rpc.bulk import PAYLOAD_BYTES_MAX, BulkChannel, BulkError, BulkResponse, BulkServer, server, wire
from net.rpc.factories import create_server, listen
from net.security.authenticated_net import AuthenticatedNet
from net.security.tls import TlsFiles, TlsNet, TlsSection
from orrery.supervision.certificates import CertificateAuthority
from runtime import Net, Runtime
from runtime.real import EventLoopNet, SystemRandomness
from runtime.sim import World, run
from tests.waiting import until

ECHO, HANG, BREAK, REFUSE = range(4)


class Handlers:
    def __init__(self) -> None:
        self.under_way = 0
        self.peak = 0
        self.go = asyncio.Event()

    async def echo(self, head: bytes, payload: memoryview) -> BulkResponse:
        return BulkResponse(head[::-1], [payload[:5], payload[5:]])

    async def hang(self, head: bytes, payload: memoryview) -> BulkResponse:
        self.under_way += 1
        self.peak = max(self.peak, self.under_way)
        try:
            await self.go.wait()
        finally:
            self.under_way -= 1
        return BulkResponse(head)

    async def fail(self, head: bytes, payload: memoryview) -> BulkResponse:
        raise KeyError("a mistake")

    async def refuse(self, head: bytes, payload: memoryview) -> BulkResponse:
        raise BulkError("not today", is_definite=True)

    @property
    def by_method(self) -> dict[int, Callable[[bytes, memoryview], Awaitable[BulkResponse]]]:
        return {ECHO: self.echo, HANG: self.hang, BREAK: self.fail, REFUSE: self.refuse}


@asynccontextmanager
async def connected(handlers: Handlers, beneath: Net | None = None) -> AsyncIterator[tuple[BulkChannel, BulkServer]]:
    random = SystemRandomness()
    net = AuthenticatedNet(beneath or EventLoopNet(), [b"k" * 32], random)
    port = create_server(net=net)
    bulk = BulkServer(port, handlers.by_method)
    number = await listen(port, "127.0.0.1:0")
    channel = BulkChannel(f"127.0.0.1:{number}", net=net, random=random)
    try:
        yield channel, bulk
    finally:
        await channel.close()
        bulk.close()
        await port.stop(None)


def tls_net(directory: Path) -> Net:
    authority = CertificateAuthority(directory)
    issued = authority.issue("member", ("127.0.0.1",))
    files = TlsFiles(TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate)))
    return TlsNet(EventLoopNet(), files, certificates_required=True)


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_responses_may_arrive_out_of_order(is_encrypted: bool, tmp_path: Path) -> None:
    handlers = Handlers()
    async with connected(handlers, tls_net(tmp_path) if is_encrypted else None) as (channel, _):
        late = asyncio.create_task(channel.call(HANG, b"late", timeout_s=20))
        await until(lambda: handlers.under_way)

        async def call(size: int) -> None:
            payload = size.to_bytes(4, "little") * size
            answer = await channel.call(ECHO, b"abc", [payload[:99], memoryview(payload)[99:]], timeout_s=20)
            assert answer.head == b"cba"
            assert answer.payload[0] == payload

        await asyncio.gather(*map(call, [*range(50), 50_000, 1 << 20, 300_000, PAYLOAD_BYTES_MAX // 4, 7]))
        handlers.go.set()
        assert (await late).head == b"late"


async def test_errors_distinguish_definite_and_indefinite_failures() -> None:
    handlers = Handlers()
    async with connected(handlers) as (channel, bulk):
        for method, is_definite, reason in ((BREAK, False, "a mistake"), (REFUSE, True, "not today"), (9, True, "9")):
            with pytest.raises(BulkError, match=reason) as raised:
                await channel.call(method, timeout_s=20)
            assert raised.value.is_definite == is_definite
        with pytest.raises(BulkError, match="within") as raised:
            await channel.call(HANG, timeout_s=0.02)
        assert not raised.value.is_definite
        await until(lambda: not handlers.under_way)
        with pytest.raises(ValueError, match="payload"):
            await channel.call(ECHO, payload=[bytes(PAYLOAD_BYTES_MAX + 1)], timeout_s=20)
        lost = asyncio.create_task(channel.call(HANG, timeout_s=20))
        await until(lambda: handlers.under_way)
        for connection in list(bulk.connections):
            connection.abort()
        with pytest.raises(BulkError, match="lost") as raised:
            await lost
        assert not raised.value.is_definite
        assert (await channel.call(ECHO, b"ab", timeout_s=20)).head == b"ba", "it connects again"


async def test_a_closed_channel_stays_closed() -> None:
    async with connected(Handlers()) as (channel, _):
        await channel.call(ECHO, timeout_s=20)
        await channel.close()
        with pytest.raises(BulkError, match="closed"):
            await channel.call(ECHO, timeout_s=20)


async def test_cancelling_call_cancels_handler() -> None:
    handlers = Handlers()
    async with connected(handlers) as (channel, _):
        call = asyncio.create_task(channel.call(HANG, timeout_s=20))
        await until(lambda: handlers.under_way)
        call.cancel()
        await until(lambda: not handlers.under_way)


async def test_server_applies_backpressure_at_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "REQUEST_BYTES_MAX", 4 << 20)
    handlers = Handlers()
    async with connected(handlers) as (channel, _):
        payload = bytes(1 << 20)
        calls = [asyncio.create_task(channel.call(HANG, payload=[payload], timeout_s=60)) for _ in range(40)]
        await until(lambda: handlers.under_way >= 4)
        # This call is queued behind requests that the server has stopped reading.
        blocked = asyncio.create_task(channel.call(ECHO, timeout_s=60))
        done, _ = await asyncio.wait([blocked], timeout=0.1)
        assert not done
        handlers.go.set()
        await asyncio.gather(*calls, blocked)
        assert handlers.peak <= 5


async def test_unexpected_message_closes_connection() -> None:
    async with connected(Handlers()) as (channel, bulk):
        await channel.call(ECHO, timeout_s=20)
        (connection,) = bulk.connections
        nonsense = b"".join(map(bytes, wire.encode(wire.BulkMessageKind.ANSWER, 1)))
        connection.get_buffer(-1)[: len(nonsense)] = nonsense
        connection.buffer_updated(len(nonsense))
        await until(lambda: not bulk.connections)


def test_channel_reconnects_to_restarted_host() -> None:
    async def serve(runtime: Runtime) -> None:
        port = create_server(net=runtime.net)
        BulkServer(port, Handlers().by_method)
        await listen(port, "server:80")
        await asyncio.get_running_loop().create_future()

    async def ask(runtime: Runtime) -> None:
        channel = BulkChannel("server:80", net=runtime.net, random=runtime.random)
        for awaited in ("answer", "not sent", "answer"):
            seen = ""
            while seen != awaited:
                await asyncio.sleep(0.01)
                try:
                    await channel.call(ECHO, payload=[bytes(100_000)], timeout_s=1)
                    seen = "answer"
                except BulkError as error:
                    seen = "not sent" if error.is_definite else "lost"

    async def scenario(world: World) -> None:
        host = world.host("server")
        host.boot(serve)
        asking = world.host("client").boot(ask)
        await asyncio.sleep(1)
        host.kill()
        await asyncio.sleep(5)
        host.boot(serve)
        await asking

    run(1, scenario)
