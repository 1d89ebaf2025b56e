"""The gRPC server's shutdown, limits and TLS, over real loopback connections."""

import asyncio
import contextlib
import gc
import gzip
import weakref
from typing import Any

import grpc
import grpc.aio
import pytest

from net.rpc.grpc import Channel, Server, ServerOptions, framing
from net.rpc.grpc.server import connected_client, partial_requests
from net.rpc.http2 import Http2Limits, TokenBucketLimit, encode_headers, frames
from runtime.real import EventLoopNet, SystemRandomness
from tests.unit.net.rpc.grpc.server.serving import (
    FAST,
    HOST,
    REQUEST,
    Context,
    Handlers,
    RawClient,
    connect,
    echo,
    serve,
    unary,
)
from tests.waiting import until

# ---- stopping, limits, floods


async def test_graceful_stop_finishes_calls_and_rejects_new_ones(server: Server) -> None:
    started = asyncio.Event()
    gate = asyncio.Event()

    async def wait(request: bytes, context: Context) -> bytes:
        started.set()
        await gate.wait()
        return b"ended well"

    port = await serve(server, Wait=unary(wait), Echo=unary(echo))
    async with connect(port) as channel, asyncio.timeout(10):
        running = channel.unary_unary("/t.T/Wait")(b"")
        await started.wait()
        stopping = asyncio.create_task(server.stop(5))
        await until(lambda: channel.get_state() is not grpc.ChannelConnectivity.READY)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/t.T/Echo")(b"")
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        gate.set()
        assert await running == b"ended well"
        await stopping
    assert server.connection_count == 0


async def test_stop_without_grace_ends_calls_as_unavailable(server: Server) -> None:
    started = asyncio.Event()

    async def wait(request: bytes, context: Context) -> bytes:
        started.set()
        await asyncio.Event().wait()
        return b""

    port = await serve(server, Wait=unary(wait))
    async with connect(port) as channel, asyncio.timeout(5):
        call = channel.unary_unary("/t.T/Wait")(b"")
        await started.wait()
        await server.stop(None)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_redirected_clients_get_definite_unavailable_until_resumed(server: Server) -> None:
    port = await serve(server, Echo=unary(echo))
    async with connect(port) as channel, asyncio.timeout(10):
        assert await channel.unary_unary("/t.T/Echo")(b"a")
        server.redirect_clients("the disk is full")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/t.T/Echo")(b"a")
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        assert getattr(caught.value, "definite", False), "it may be sent to another server"
        server.redirect_clients("")
        assert await channel.unary_unary("/t.T/Echo")(b"a", wait_for_ready=True)


async def test_only_idle_connections_are_evicted_at_limit() -> None:
    server = Server(EventLoopNet(), ServerOptions(connections_max=1, linger_s_max=0.1))
    started = asyncio.Event()
    gate = asyncio.Event()

    async def wait(request: bytes, context: Context) -> bytes:
        started.set()
        await gate.wait()
        return b"served"

    port = await serve(server, Echo=unary(echo), Wait=unary(wait))
    idle = await RawClient.open(port)
    await until(lambda: server.connection_count == 1)
    async with connect(port) as channel, asyncio.timeout(10):
        call = channel.unary_unary("/t.T/Wait")(b"")
        await started.wait()
        assert frames.frame_header(8, frames.GOAWAY, 0, 0) in await idle.read_until_closed()
        one_too_many = await RawClient.open(port)
        assert await one_too_many.read_until_closed() == b""
        gate.set()
        assert await call == b"served"
    await server.stop(None)


async def test_connection_without_handshake_is_evicted_at_limit() -> None:
    server = Server(EventLoopNet(), ServerOptions(connections_max=2))
    port = await serve(server, Echo=unary(echo))
    silent = []
    for _ in range(3):
        known = set(server._undecided)
        silent.append(await RawClient.open(port, handshake=False))
        await until(lambda known=known: server._undecided.keys() - known, "the connection is accepted")
    async with connect(port) as channel:
        assert await channel.unary_unary("/t.T/Echo")(b"x") == b"x"
    with contextlib.suppress(ConnectionResetError):
        assert await silent[0].read_until_closed() == b""
    for each in silent:
        each.writer.close()
    await server.stop(None)


async def test_keepalive_timeout_closes_silent_client() -> None:
    server = Server(EventLoopNet(), ServerOptions(keepalive_s=0.05, keepalive_timeout_s=0.05))
    port = await serve(server, Echo=unary(echo))
    raw = await RawClient.open(port)
    data = await raw.read_until_closed()
    assert frames.frame_header(8, frames.PING, 0, 0) in data
    assert b"keepalive timeout" in data
    await server.stop(None)


async def test_rapid_reset_ends_the_connection_and_starts_no_servicer() -> None:
    server = Server(
        EventLoopNet(), ServerOptions(limits=Http2Limits(resets=TokenBucketLimit(100, 0.0)), linger_s_max=0.1)
    )
    started = 0

    async def count(request: bytes, context: Context) -> bytes:
        nonlocal started
        started += 1
        return b""

    port = await serve(server, Wait=unary(count))
    raw = await RawClient.open(port)
    for number in range(1, 1_001, 2):
        raw.writer.write(
            frames.headers_frames(number, REQUEST, 0, 16_384)
            + frames.frame_header(5, 0, 1, number) + b"\0" * 5
            + frames.reset_frame(number, 8)
        )  # fmt: skip
    data = await raw.read_until_closed()
    assert b"too many reset streams" in data
    assert started <= 100
    assert server.connection_count == 0
    await server.stop(None)


async def test_partial_requests_per_connection_are_limited(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connected_client, "PARTIAL_REQUESTS_MAX", 2)
    port = await serve(server, Wait=unary(echo))
    raw = await RawClient.open(port)

    def half(number: int) -> bytes:
        return frames.headers_frames(number, REQUEST, 0, 16_384) + frames.frame_header(6, 0, 0, number) + b"\0\0\0\0\2a"

    rest = frames.frame_header(1, 0, 1, 1) + b"b"
    raw.writer.write(half(1) + half(3) + half(5) + rest + half(7))
    async with asyncio.timeout(10):
        data = await raw.reader.readuntil(b"\0\0\0\0\2ab")
    assert data.count(b"too many partial requests") == 1, "only the third: the first completed before the fourth"
    raw.writer.close()


async def test_partial_message_times_out(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_requests, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(partial_requests, "RECEIVE_S_MAX", 0.05)
    port = await serve(server, Wait=unary(echo))
    raw = await RawClient.open(port)
    begun = frames.frame_header(6, 0, 0, 1) + b"\0\0\0\0\2a"
    raw.writer.write(frames.headers_frames(1, REQUEST, 0, 16_384) + begun)
    async with asyncio.timeout(10):
        await raw.reader.readuntil(b"a message took too long to arrive")
    raw.writer.close()


async def test_unary_request_that_never_ends_is_limited(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_requests, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(partial_requests, "BYTES_MAX", 1000)
    raw = await RawClient.open(await serve(server, Wait=unary(echo)))
    message = framing.PREFIX.pack(0, 2000) + bytes(2000)
    raw.writer.write(frames.headers_frames(1, REQUEST, 0, 16_384) + frames.frame_header(2005, 0, 0, 1) + message)
    async with asyncio.timeout(10):
        await raw.reader.readuntil(b"too many partially received messages")
    raw.writer.close()


async def test_small_compressed_request_overtakes_compression_bombs(server: Server) -> None:
    sizes: list[int] = []

    async def record(request: bytes, context: Context) -> bytes:
        sizes.append(len(request))
        return b""

    raw = await RawClient.open(await serve(server, Wait=unary(record)))
    head = REQUEST + encode_headers([(b"grpc-encoding", b"gzip")])
    data = b""
    for stream, size in zip((1, 3, 5, 7), (4 << 20, 5 << 20, 3 << 20, 10), strict=True):
        payload = gzip.compress(bytes(size))
        data += frames.headers_frames(stream, head, 0, 16_384) + frames.frame_header(len(payload) + 5, 0, 1, stream)
        data += framing.PREFIX.pack(1, len(payload)) + payload
    raw.writer.write(data)
    async with asyncio.timeout(30):
        await raw.reader.readuntil(b"Received message larger than max")
        await until(lambda: len(sizes) == 3)
    assert sizes == [10, 4 << 20, 3 << 20]
    raw.writer.close()


async def test_largest_partial_message_holder_is_evicted(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_requests, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(partial_requests, "BYTES_MAX", 10_000)
    port = await serve(server, Wait=unary(echo))
    greedy = await RawClient.open(port)
    honest = await RawClient.open(port)

    def half(size: int) -> bytes:
        begun = b"\0" + (size + 1).to_bytes(4, "big") + bytes(size)
        return frames.headers_frames(1, REQUEST, 0, 16_384) + frames.frame_header(len(begun), 0, 0, 1) + begun

    greedy.writer.write(half(9500))
    honest.writer.write(half(1000))
    async with asyncio.timeout(10):
        await greedy.reader.readuntil(b"too many partially received messages")
        honest.writer.write(frames.frame_header(1, 0, 1, 1) + b"b")
        await honest.reader.readuntil(bytes(1000) + b"b")
    greedy.writer.close()
    honest.writer.close()


async def test_flow_controlled_partial_message_does_not_time_out(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partial_requests, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(partial_requests, "RECEIVE_S_MAX", 0.2)
    gate = asyncio.Event()

    async def count(requests: Any, context: Context) -> bytes:
        await gate.wait()
        return b"%d" % len([request async for request in requests])

    port = await serve(server, Count=grpc.stream_unary_rpc_method_handler(count))
    async with connect(port) as channel, asyncio.timeout(10):
        call = channel.stream_unary("/t.T/Count")(iter([bytes(200_000)] * 3))
        asyncio.get_running_loop().call_later(0.8, gate.set)  # Four times the time limit.
        assert await call == b"3"


async def test_busy_grpcio_client_does_not_trigger_flood_limit() -> None:
    """grpcio sends two window updates per response, so about half of its frames carry no payload."""
    strict = Http2Limits(idle_work=TokenBucketLimit(burst=300, rate_per_s=0.0))
    server = Server(EventLoopNet(), ServerOptions(limits=strict, linger_s_max=0.1))
    port = await serve(server, Echo=unary(echo))
    async with grpc.aio.insecure_channel(f"{HOST}:{port}") as channel:
        call: Any = channel.unary_unary("/t.T/Echo")
        for _ in range(20):
            assert await asyncio.gather(*(call(b"x" * 32) for _ in range(50))) == [b"x" * 32] * 50
    await server.stop(None)


# ---- TLS


async def test_mutual_tls_identifies_peer_and_requires_certificate(certificates: Any) -> None:
    server = Server(EventLoopNet(), FAST)

    async def who(request: bytes, context: Context) -> bytes:
        return b",".join(context.peer_identities() or [])

    server.add_generic_rpc_handlers([Handlers(Who=unary(who))])
    port = await server.listen(HOST, 0, tls=certificates.server_context(mutual=True))
    target = f"{HOST}:{port}"
    net = EventLoopNet()
    random = SystemRandomness()
    known = certificates.client_context(mutual=True)
    async with Channel(target, net, random, tls=known, server_hostname="localhost") as channel:
        assert await channel.unary_unary("/t.T/Who")(b"") == b"localhost,client"
    stranger = certificates.client_context()
    async with Channel(target, net, random, tls=stranger, server_hostname="localhost") as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/t.T/Who")(b"")
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    await server.stop(None)


@pytest.mark.slow
async def test_closed_connection_is_freed_without_garbage_collection(server: Server) -> None:
    """Otherwise thousands of closed connections would stay in memory until the next collection."""
    port = await serve(server, Echo=unary(echo))
    gc.collect()
    gc.disable()
    try:
        async with connect(port) as channel:
            assert await channel.unary_unary("/t.T/Echo")(b"x") == b"x"
            connection = weakref.ref(next(iter(server._serving.connections)))
        await until(lambda: connection() is None)
    finally:
        gc.enable()
