"""Tests HTTP/2 clients with an HTTP/1.1 upstream."""

import asyncio
from dataclasses import replace

import pytest

from net.http import HttpLimits
from net.resilience import PoolOptions
from net.rpc.http2 import Field, Http2ErrorCode
from services.gateway.http2 import downstream as http2_client_side
from services.gateway.routing.route import Route
from tests.unit.services.gateway.http2.client import GET, POST, http2_client
from tests.unit.services.gateway.proxy.local_proxy import LIMITS, read_head, respond_with, running_proxy
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 2\r\n\r\nok"
CALL: tuple[Field, ...] = (*POST, (b"content-type", b"application/grpc"), (b"te", b"trailers"))
LARGE_BODY_LIMITS = HttpLimits(body_bytes_max=1 << 30)


def with_path(path: bytes) -> tuple[Field, ...]:
    return (*GET[:3], (b":path", path))


async def test_headers_are_translated_in_both_directions() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run, http2_client(run.proxy.address) as client:
        fields = ((b"cookie", b"a=1"), (b"x-b", b"c"), (b"cookie", b"b=2"), (b"te", b"trailers"))
        reply = await client.request((*GET, *fields))
        assert reply.fields == {b":status": b"200", b"x-a": b"b", b"content-length": b"2"}
        assert reply.body == b"ok"
    assert seen == [
        b"GET / HTTP/1.1\r\nhost: a\r\nx-b: c\r\ncookie: a=1; b=2\r\nx-forwarded-for: 127.0.0.1\r\n"
        b'x-forwarded-host: a\r\nx-forwarded-proto: http\r\nforwarded: for=127.0.0.1;host="a";proto=http\r\n'
        b"x-real-ip: 127.0.0.1\r\nvia: 2 orrery\r\n\r\n"
    ]


async def test_streams_do_not_block_each_other() -> None:
    may_answer = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/slow" in await read_head(reader):
            await may_answer.wait()
        writer.write(OK)

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        slow = client.start_request(with_path(b"/slow"), ends=True)
        assert (await client.request()).body == b"ok"
        assert not slow.begun.is_set()
        may_answer.set()
        await slow.whole.wait()
        assert slow.body == b"ok"


async def test_queued_request_keeps_body_and_is_dequeued_on_reset() -> None:
    may_answer = asyncio.Event()
    body = bytes(range(256)) * 4000
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await read_head(reader)
            await may_answer.wait()
            got.append(await reader.readexactly(len(body)) if head.startswith(b"POST") else b"")
            writer.write(OK)

    pool = PoolOptions(wait_s=10.0)
    async with (
        running_proxy(serve, limits=LARGE_BODY_LIMITS, connections_max=1, pool=pool) as run,
        http2_client(run.proxy.address) as client,
    ):
        first = client.start_request(GET, ends=True)
        posted = client.start_request((*POST, (b"content-length", b"%d" % len(body))))
        left = client.start_request(GET, ends=True)
        client.send(posted, body, ends=True)
        await until(lambda: run.upstream.pending_count == 2)
        client.http2.reset_stream(left.stream, Http2ErrorCode.CANCEL)
        client.flush()
        await until(lambda: run.upstream.pending_count == 1)
        assert posted.stream.queued_bytes > 0, "the client must not send all of it yet"
        may_answer.set()
        await asyncio.gather(first.whole.wait(), posted.whole.wait())
        assert posted.body == b"ok"
    assert got == [b"", body]


async def test_body_without_length_is_chunked_with_trailers() -> None:
    got = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        got.extend(await reader.readuntil(b"0\r\nx-sum: 1\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nX-Sum: 2\r\n\r\n")

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(POST)
        client.send(reply, b"abc")
        client.http2.send_headers(reply.stream, b"\0\5x-sum\1" + b"1", ends=True)
        client.flush()
        await reply.whole.wait()
    assert got == b"3\r\nabc\r\n0\r\nx-sum: 1\r\n\r\n"
    assert (bytes(reply.body), reply.trailers) == (b"a", {b"x-sum": b"2"})


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        (with_path(b"/ HTTP/1.1"), 400),
        (with_path(b"/\x7f"), 400),
        (with_path(b"http://b/"), 400),
        (with_path(b"/a/../b"), 400),
        (with_path(b"/" + b"a" * 100), 414),
        (((b":method", b"GET /"), *GET[1:]), 400),
        (((b":method", b"get"), *GET[1:]), 400),
        (((b":method", b"CONNECT"), (b":authority", b"a:1")), 405),
        ((*GET, (b"host", b"b")), 400),
        ((*GET[:2], GET[3]), 400),
        ((*GET[:2], (b":authority", b"u@a"), GET[3]), 400),
        ((*GET[:2], (b":authority", b"a b"), GET[3]), 400),
        ((*GET, (b"x(", b"1")), 400),
        ((*GET, (b"x", b"a\x0bb")), 400),
        ((*GET, *((b"x", b"a"),) * 21), 431),
        ((*GET, (b"x", b"a" * LIMITS.header_bytes_max)), 431),
        ((*GET, (b"x", b"a" * 3 * LIMITS.header_bytes_max)), 431),
        (with_path(b"/" + b"a" * LIMITS.header_bytes_max), 431),
        ((*POST, (b"content-length", b"9999999999")), 413),
    ],
)
async def test_rejected_request_is_not_forwarded(fields: tuple[Field, ...], status: int) -> None:
    seen: list[bytes] = []
    limits = replace(LIMITS, target_bytes_max=100)
    async with running_proxy(respond_with(OK, seen), limits=limits) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(fields, ends=fields[-1][0] != b"content-length")
        await reply.whole.wait()
        assert reply.status == b"%d" % status
        assert (await client.request()).status == b"200"
    assert len(seen) == 1


async def test_oversized_grpc_metadata_returns_resource_exhausted() -> None:
    async with running_proxy(respond_with(OK, [])) as run, http2_client(run.proxy.address) as client:
        reply = await client.request((*CALL, (b"x", b"a" * LIMITS.header_bytes_max)))
        assert (reply.status, reply.fields[b"grpc-status"]) == (b"200", b"8")


@pytest.mark.parametrize(
    "field",
    [
        (b"transfer-encoding", b"chunked"),
        (b"connection", b"close"),
        (b"upgrade", b"websocket"),
        (b"te", b"gzip"),
        (b"X-A", b"1"),
        (b"x-a", b"1\r\nx-b: 2"),
        (b":status", b"200"),
        (b"content-length", b"1, 1"),
        (b"content-length", b"3"),
    ],
)
async def test_malformed_request_resets_its_stream(field: Field) -> None:
    """RFC 9113, 8.1.1."""
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run, http2_client(run.proxy.address) as client:
        assert (await client.request((*GET, field))).code == Http2ErrorCode.PROTOCOL_ERROR
        assert (await client.request()).status == b"200"
    assert len(seen) == 1


async def test_data_beyond_content_length_aborts_upstream_request() -> None:
    got = bytearray()
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        try:
            while data := await reader.read(1000):
                got.extend(data)
        finally:
            ended.set()

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request((*POST, (b"content-length", b"4")))
        client.send(reply, b"ab")
        await until(lambda: bool(got))
        client.send(reply, b"cdGET /smuggled HTTP/1.1\r\n\r\n", ends=True)
        await reply.whole.wait()
        assert reply.code == Http2ErrorCode.PROTOCOL_ERROR
        async with asyncio.timeout(10):
            await ended.wait()
    assert got == b"ab"


async def test_slow_upstream_keeps_flow_control_window_closed() -> None:
    may_read = asyncio.Event()
    sizes: list[int] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await may_read.wait()
        sizes.append(len(await reader.readexactly(SIZE)))
        writer.write(OK)

    async with running_proxy(serve, limits=LARGE_BODY_LIMITS) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request((*POST, (b"content-length", b"%d" % SIZE)))
        client.send(reply, b"a" * SIZE, ends=True)
        await until(lambda: run.proxy.is_body_paused)
        assert reply.stream.queued_bytes > SIZE // 2
        may_read.set()
        await reply.whole.wait()
    assert sizes == [SIZE]


SIZE = 32 * 1024 * 1024
"""A body size that exceeds the kernel buffers of both connections."""


async def test_slow_client_applies_backpressure_to_upstream() -> None:
    written: list[int] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % SIZE)
        for _ in range(SIZE // 65_536):
            writer.write(b"a" * 65_536)
            await writer.drain()
            written.append(65_536)

    async with (
        running_proxy(serve, limits=LARGE_BODY_LIMITS) as run,
        http2_client(run.proxy.address, window_bytes=65_535) as client,
    ):
        client.consumes_data = False
        reply = client.start_request(GET, ends=True)
        await until(lambda: run.proxy.is_congested)
        assert sum(written) < SIZE // 2
        client.consumes_data = True
        client.http2.consume(reply.stream, len(reply.body))
        client.flush()
        await reply.whole.wait()
        assert len(reply.body) == SIZE


async def test_stream_reset_aborts_upstream_request() -> None:
    begun = asyncio.Event()
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        begun.set()
        try:
            await reader.read()
        finally:
            ended.set()

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(GET, ends=True)
        await begun.wait()
        client.http2.reset_stream(reply.stream, Http2ErrorCode.CANCEL)
        client.flush()
        async with asyncio.timeout(10):
            await ended.wait()
        await until(lambda: run.proxy.statuses[0] == 1)


async def test_truncated_response_is_reported_as_error() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        assert (await client.request()).code == Http2ErrorCode.INTERNAL_ERROR
        call = await client.request(CALL)
        assert (call.code, call.trailers[b"grpc-status"]) == (None, b"14")


async def test_unrouted_grpc_call_gets_grpc_status() -> None:
    async with (
        running_proxy(respond_with(OK), Route(path="/a", upstream="u")) as run,
        http2_client(run.proxy.address) as client,
    ):
        reply = await client.request(CALL)
        assert reply.fields == {
            b":status": b"200",
            b"content-type": b"application/grpc",
            b"grpc-status": b"12",
            b"grpc-message": b"no route matches this request",
        }
        assert run.proxy.statuses == {404: 1}


async def test_missing_body_times_out() -> None:
    async with running_proxy(respond_with(b"")) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(POST)
        await reply.whole.wait()
        assert reply.status == b"408"


async def test_small_frames_are_coalesced_into_chunks() -> None:
    heads: list[bytes] = []
    bodies: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await read_head(reader))
        bodies.append(await reader.readuntil(b"0\r\n\r\n"))
        writer.write(OK)

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        first = client.start_request(POST)
        second = client.start_request(POST)
        await until(lambda: len(heads) == 2)
        for _ in range(100):
            for reply in (first, second):
                client.send(reply, b"x")  # "x" cannot occur in a hexadecimal chunk size.
        for reply in (first, second):
            client.send(reply, b"", ends=True)
        await first.whole.wait()
        await second.whole.wait()
    assert [body.count(b"x") for body in bodies] == [100, 100]
    assert all(len(body) < 300 for body in bodies), "a chunk for each frame takes 600 bytes"


async def test_trickled_body_times_out() -> None:
    async with running_proxy(respond_with(b"")) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(POST)

        def is_refused() -> bool:
            if not reply.stream.closed and not reply.whole.is_set():
                client.send(reply, b"a")
            return reply.whole.is_set()

        await until(is_refused)
        assert reply.status == b"408"


async def test_graceful_shutdown_completes_requests() -> None:
    may_answer = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await may_answer.wait()
        writer.write(OK)

    async with running_proxy(serve) as run, http2_client(run.proxy.address) as client:
        reply = client.start_request(GET, ends=True)
        await until(lambda: run.upstream.servers[0].in_flight == 1)
        stopping = asyncio.create_task(run.proxy.stop(5.0))
        await until(lambda: client.received_goaway)
        may_answer.set()
        await reply.whole.wait()
        assert reply.body == b"ok"
        await client.lost.wait()
        await stopping


async def test_idle_connection_receives_goaway() -> None:
    limits = HttpLimits(idle_s_max=0.0)
    async with running_proxy(respond_with(OK), limits=limits) as run, http2_client(run.proxy.address) as client:
        async with asyncio.timeout(10):
            await client.lost.wait()
        assert client.received_goaway


async def test_rapid_reset_closes_connection() -> None:
    """Rapid reset (CVE-2023-44487): each reset would cost the upstream a connection."""
    async with running_proxy(respond_with(b"")) as run, http2_client(run.proxy.address) as client:
        while client.http2.can_open_stream and not client.lost.is_set():
            for _ in range(100):
                reply = client.start_request(GET, ends=True)
                client.http2.reset_stream(reply.stream, Http2ErrorCode.CANCEL)
            client.flush()
            await asyncio.sleep(0)
        await client.lost.wait()


async def test_fragmented_preface_is_accepted() -> None:
    async with running_proxy(respond_with(OK), limits=LIMITS) as run:
        reader, writer = await run.connect()
        for piece in (b"PR", b"I * HTTP/2.0\r\n\r\nSM", b"\r\n\r\n\0\0\0\4\0\0\0\0\0"):
            writer.write(piece)
            await writer.drain()
            await asyncio.sleep(0)
        assert (await reader.readexactly(9))[3] == 4  # SETTINGS
        writer.close()


async def test_early_response_is_delivered_before_stream_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    """curl 7.88 discards a response that arrives with the reset, and other clients read only after sending the body."""
    monkeypatch.setattr(http2_client_side, "LINGER_S", 0.3)
    async with running_proxy(respond_with(b"")) as run, http2_client(run.proxy.address) as client:
        fields = (*POST[:3], (b":path", b"/a/../b"))
        reply = client.start_request(fields)
        client.send(reply, b"a" * 2_000_000)
        await reply.whole.wait()
        assert (reply.status, reply.code) == (b"400", None)
        await until(lambda: not reply.stream.queued_bytes)
        client.send(reply, b"", ends=True)
        unfinished = client.start_request(fields)
        await until(lambda: unfinished.code == Http2ErrorCode.NO_ERROR)
        assert (reply.code, unfinished.status) == (None, b"400")
