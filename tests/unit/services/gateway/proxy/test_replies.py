"""Tests response forwarding, including upstream and client failures."""

import asyncio

import pytest

from net.http import HttpLimits
from net.http.reader import INTERIM_MAX
from net.resilience import PoolOptions
from services.gateway.routing.route import Route
from tests.unit.free_ports import free_port
from tests.unit.services.gateway.proxy.local_proxy import read_head, respond_with, running_proxy
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
CLOSING_GET = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize(
    ("request_", "reply", "seen"),
    [
        (CLOSING_GET, b"HTTP/1.1 204 No\r\n\r\n", b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n"),
        (
            b"HEAD" + CLOSING_GET[3:],
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nconnection: close\r\n\r\n",
        ),
        (
            b"GET / HTTP/1.0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nok",
        ),
        (
            CLOSING_GET,
            b"HTTP/1.1 103 Early\r\nLink: a\r\n\r\n" + OK,
            b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + OK.replace(b"\r\n\r\n", b"\r\nconnection: close\r\n\r\n"),
        ),
    ],
)
async def test_response_is_forwarded_to_client(request_: bytes, reply: bytes, seen: bytes) -> None:
    async with running_proxy(respond_with(reply)) as run:
        assert await run.request(request_) == seen
        assert len(run.upstream.servers[0].pool.idle) == 1
        assert await run.request(request_) == seen


async def test_hop_by_hop_headers_are_stripped_except_content_length() -> None:
    reply = b"HTTP/1.1 200 OK\r\nX: 1\r\nConnection: X, Content-Length\r\nContent-Length: 2\r\n\r\nok"
    async with running_proxy(respond_with(reply)) as run:
        assert await run.request(CLOSING_GET) == b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nconnection: close\r\n\r\nok"


async def test_close_delimited_response_is_chunked() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nabc")

    async with running_proxy(serve) as run:
        assert await run.request(CLOSING_GET) == (
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
        )


async def test_another_server_is_tried_when_one_cannot_be_reached() -> None:
    async with running_proxy(respond_with(OK), addresses=(f"127.0.0.1:{free_port()}",)) as run:
        for _ in range(8):
            assert (await run.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")


async def test_an_idle_connection_that_closes_loses_no_request() -> None:
    """The server closes each connection when its second request arrives."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(OK)
        await reader.read(1)

    async with running_proxy(serve) as run:
        for _ in range(3):
            assert (await run.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")
        lost = await run.request(b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n\r\na")
        assert lost.startswith(b"HTTP/1.1 502 ")  # Not retried, because it may have been executed.


@pytest.mark.parametrize(
    ("reply", "status", "text"),
    [
        (b"", 502, b"closed the connection"),
        (b"HTTP/1.1 200 OK\r\nContent-Le", 502, b"closed the connection"),
        (b"SSH-2.0\r\n\r\n", 502, b"malformed reply"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 502, b"transfer encoding"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: a\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", 502, b"transfer encoding"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 502, b"malformed"),
        (b"HTTP/1.1 101 Switching\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n", 502, b"switched protocols"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"a" * 70_000, 502, b"too large"),
    ],
)
async def test_invalid_upstream_response_returns_502(reply: bytes, status: int, text: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(reply)

    async with running_proxy(serve) as run:
        found = await run.request(CLOSING_GET)
    assert found.startswith(b"HTTP/1.1 %d " % status)
    assert text in found


@pytest.mark.parametrize("more", [b"HTTP/1.1 200 OK\r\nContent-Le", OK, b"garbage"])
async def test_extra_bytes_after_response_discard_connection(more: bytes) -> None:
    """Reusing the connection would give the next request the wrong response."""
    async with running_proxy(respond_with(OK + more)) as run:
        for _ in range(3):
            assert (await run.request(CLOSING_GET)).endswith(b"\r\n\r\nok")
            assert not run.upstream.servers[0].pool.idle


async def test_truncated_response_is_not_completed() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(CLOSING_GET)
        async with asyncio.timeout(10):
            assert await read_head(reader)
            # The last chunk is missing, whether the client sees a reset or the end.
            with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
                await reader.readuntil(b"0\r\n\r\n")
        writer.close()
        await until(lambda: not len(run.proxy))
        assert run.upstream.servers[0].in_flight == 0


async def test_unresponsive_upstream_returns_504_and_full_pool_503() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    route = Route(path="/*", upstream="u", timeout_ms=600)
    pool = PoolOptions(wait_s=0.1)
    async with running_proxy(serve, route, connections_max=1, pool=pool) as run:
        first = asyncio.create_task(run.request(CLOSING_GET))
        await until(lambda: run.upstream.servers[0].in_flight == 1)
        assert (await run.request(CLOSING_GET)).startswith(b"HTTP/1.1 503 ")
        assert (await first).startswith(b"HTTP/1.1 504 ")
        assert run.upstream.servers[0].in_flight == 0


async def test_client_disconnect_aborts_upstream_request() -> None:
    begun = asyncio.Event()
    left = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        begun.set()
        try:
            await reader.read()
        finally:
            left.set()

    async with running_proxy(serve) as run:
        _, writer = await run.connect()
        writer.write(GET)
        await until(begun.is_set)
        assert run.upstream.servers[0].in_flight == 1
        writer.close()
        async with asyncio.timeout(10):
            await left.wait()
        await until(lambda: run.upstream.servers[0].in_flight == 0)


async def test_slow_client_applies_backpressure_to_upstream() -> None:
    sent = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal sent
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (64 << 20))
        for _ in range(64):
            writer.write(bytes(1 << 20))
            await writer.drain()
            sent += 1

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(GET)
        await until(lambda: run.proxy.is_congested)
        assert sent < 60
        async with asyncio.timeout(20):
            await read_head(reader)
            for _ in range(64):
                await reader.readexactly(1 << 20)
        writer.write(GET)
        writer.close()


async def test_client_that_never_reads_is_disconnected() -> None:
    limits = HttpLimits(write_s_max=0.3)
    reply = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (16 << 20) + bytes(16 << 20)
    async with running_proxy(respond_with(reply), limits=limits) as run:
        _, writer = await run.connect()
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        writer.write(CLOSING_GET)
        await until(lambda: run.proxy.is_congested)
        await until(lambda: len(run.proxy) == 0)
        assert run.upstream.servers[0].in_flight == 0
        writer.close()


@pytest.mark.parametrize("is_memory_short", [False, True])
async def test_client_that_sends_without_reading_is_disconnected(is_memory_short: bool) -> None:
    """Under TCP memory pressure, the client is disconnected long before the write timeout."""
    limits = HttpLimits(write_s_max=60.0 if is_memory_short else 0.3)
    reply = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (16 << 20) + bytes(16 << 20)
    async with running_proxy(respond_with(reply), limits=limits) as run:
        if is_memory_short:
            run.proxy.tcp_memory_share = lambda: 0.05
        _, writer = await run.connect()
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        writer.write(GET)
        await until(lambda: run.proxy.is_congested)

        def is_gone() -> bool:
            writer.write(b"\r\n")
            return len(run.proxy) == 0

        await until(is_gone)
        writer.close()


@pytest.mark.slow
async def test_paused_client_is_disconnected_under_memory_pressure() -> None:
    may_end = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await may_end.wait()

    async with running_proxy(serve) as run:
        _, writer = await run.connect()
        writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (64 << 20) + bytes(64 << 20))
        await until(lambda: run.proxy.is_body_paused)
        run.proxy.tcp_memory_share = lambda: 0.05
        await until(lambda: len(run.proxy) == 0)
        may_end.set()
        writer.close()


async def test_slow_upstream_applies_backpressure_to_client() -> None:
    go_on = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await go_on.wait()
        for _ in range(64):
            await reader.readexactly(1 << 20)
        writer.write(OK)

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (64 << 20))
        sending = asyncio.create_task(send(writer, 64))
        await until(lambda: run.proxy.is_body_paused)
        assert not sending.done()
        go_on.set()
        async with asyncio.timeout(20):
            assert (await read_head(reader)).startswith(b"HTTP/1.1 200")
        writer.close()


@pytest.mark.slow
async def test_long_upload_does_not_trigger_upstream_timeout() -> None:
    """The upload takes several times the upstream timeout."""
    timeout_s = 0.5

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        for _ in range(64):
            await reader.readexactly(1 << 20)
            await asyncio.sleep(timeout_s / 16)
        writer.write(OK)

    route = Route(path="/*", upstream="u", timeout_ms=int(timeout_s * 1000))
    async with running_proxy(serve, route) as run:
        reader, writer = await run.connect()
        writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (64 << 20))
        sending = asyncio.create_task(send(writer, 64))
        async with asyncio.timeout(20):
            assert (await read_head(reader)).startswith(b"HTTP/1.1 200")
        await sending
        writer.close()


async def send(writer: asyncio.StreamWriter, pieces: int) -> None:
    for _ in range(pieces):
        writer.write(bytes(1 << 20))
        await writer.drain()


async def test_websocket_is_a_tunnel() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        assert b"connection: upgrade\r\nupgrade: websocket\r\n" in head
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n\x00hi")
        writer.write(await reader.readexactly(4))
        await writer.drain()

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\xff\x00")
        async with asyncio.timeout(10):
            assert (await read_head(reader)).startswith(b"HTTP/1.1 101 Switching Protocols\r\n")
            writer.write(b"\x01\x02")
            assert await reader.read() == b"\x00hi\xff\x00\x01\x02"
        writer.close()


async def test_a_refused_websocket_leaves_an_ordinary_connection() -> None:
    async with running_proxy(respond_with(OK)) as run:
        reply = await run.request(
            b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n" + CLOSING_GET
        )
    assert reply.count(b"HTTP/1.1 200") == 2


async def test_graceful_shutdown_completes_requests() -> None:
    go_on = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await go_on.wait()
        writer.write(OK)

    async with running_proxy(serve) as run:
        asked = asyncio.create_task(run.request(GET))
        await until(lambda: run.upstream.servers[0].in_flight == 1)
        stopping = asyncio.create_task(run.proxy.stop(10.0))
        await until(lambda: run.proxy.is_draining)
        go_on.set()
        assert b"connection: close" in await asked
        await stopping


async def test_interim_responses_are_limited_per_request_on_a_pooled_connection() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await read_head(reader):
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            await reader.readexactly(1)
            writer.write(OK)

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        for _ in range(2 * INTERIM_MAX):
            writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n")
            assert (await read_head(reader)).startswith(b"HTTP/1.1 100 ")
            writer.write(b"a")
            assert (await reader.readuntil(b"ok")).startswith(b"HTTP/1.1 200 ")
        writer.close()
