"""The pooling HTTP client, against Orrery's server and against misbehaving servers."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from net.http import (
    BadResponse,
    BodyStream,
    ClientLimits,
    HttpClient,
    HttpError,
    HttpLimits,
    HttpServer,
    IncompleteBody,
    Request,
    Response,
    Url,
    parse_url,
)
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import World, run
from tests.unit.net.http.scripted_servers import Behaviour, certificate, reply_with, serving

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


async def handle(request: Request) -> Response:
    """Echoes the body, and reports the peer address and transfer encoding in headers."""
    if request.path == "/refuse":
        raise HttpError(403, "no")
    body = b""
    while piece := await request.stream.read(1 << 20):
        body += piece
    chunked = request.headers.get("transfer-encoding") or ""
    return Response(200, body, headers=(("x-peer", request.peer), ("x-coding", chunked)))


@asynccontextmanager
async def client_and_server(limits: ClientLimits | None = None) -> AsyncIterator[tuple[HttpClient, Url]]:
    server = HttpServer(
        EventLoopNet(), SystemClock(), "127.0.0.1:0", handle, HttpLimits(body_bytes_max=1 << 30), streams=True
    )
    await server.start()
    client = HttpClient(EventLoopNet(), limits)
    try:
        async with asyncio.timeout(20):
            yield client, parse_url(f"http://{server.address}/a%2Fb")
    finally:
        client.close()
        await server.stop(0.1)


async def body_chunks(*given: bytes | Exception) -> AsyncIterator[bytes]:
    for piece in given:
        if isinstance(piece, Exception):
            raise piece
        yield piece


async def peer_of(client: HttpClient, url: Url) -> str | None:
    async with await client.request("GET", url) as reply:
        return reply.headers.get("x-peer")


async def test_connection_is_reused_for_all_body_types() -> None:
    large = bytes(range(256)) * 10_000
    peers = set()
    async with client_and_server() as (client, url):
        for body, length, expected in (
            (b"", None, b""),
            (b"abc", None, b"abc"),
            (large, None, large),
            (body_chunks(b"ab", b"", b"c"), 3, b"abc"),
            (body_chunks(large, b"c"), None, large + b"c"),
        ):
            async with await client.request("PUT", url, [("X-A", "b")], body, length=length) as reply:
                buffer = memoryview(bytearray(len(expected) + 1))
                assert await reply.stream.read_into(buffer) == len(expected)
                assert buffer[:-1] == expected
                peers.add(reply.headers.get("x-peer"))
                assert (reply.headers.get("x-coding") == "chunked") is (length is None and not isinstance(body, bytes))
        async with await client.request("HEAD", url) as reply:
            assert (reply.status, reply.headers.get("content-length"), await reply.stream.read(1)) == (200, "0", b"")
            peers.add(reply.headers.get("x-peer"))
    assert len(peers) == 1


async def test_early_response_is_received_during_upload() -> None:
    async with client_and_server() as (client, url):
        refusing = url._replace(target="/refuse")
        for body in (bytes(50_000_000), body_chunks(*[bytes(1_000_000)] * 50)):
            async with await client.request("PUT", refusing, (), body) as reply:
                assert (reply.status, await reply.stream.read(100)) == (403, b"no\n")
        assert await peer_of(client, url)


async def test_wait_for_pooled_connection_times_out() -> None:
    async with client_and_server(ClientLimits(connections_max=1, connect_s_max=0.2)) as (client, url):
        reply = await client.request("PUT", url, (), bytes(1_000_000))
        with pytest.raises(TimeoutError):
            await client.request("GET", url)
        waiting = asyncio.create_task(peer_of(client, url))
        await asyncio.sleep(0)
        reply.close()
        assert await waiting


async def test_body_iterator_error_propagates_to_caller() -> None:
    async with client_and_server() as (client, url):
        with pytest.raises(RuntimeError, match="a disk broke"):
            await client.request("PUT", url, (), body_chunks(b"abc", RuntimeError("a disk broke")))
        assert await peer_of(client, url)


def drop_first_connection(opened: list[None]) -> Behaviour:
    """Returns a server behavior that drops its first connection after reading the second request."""

    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        opened.append(None)
        while True:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK)
            if len(opened) == 1:
                await reader.readuntil(b"\r\n\r\n")
                return

    return behave


@pytest.mark.parametrize(
    ("method", "body", "is_repeated"),
    [("GET", b"", True), ("PUT", b"", True), ("POST", b"", False), ("PUT", body_chunks(), False)],
)
async def test_only_replayable_requests_are_retried_on_stale_connection(
    method: str, body: bytes | AsyncIterator[bytes], is_repeated: bool
) -> None:
    opened: list[None] = []
    client = HttpClient(EventLoopNet())
    async with serving(drop_first_connection(opened)) as port, asyncio.timeout(20):
        url = parse_url(f"http://127.0.0.1:{port}")
        async with await client.request("GET", url) as reply:
            assert await reply.stream.read(10) == b"ok"
        if is_repeated:
            async with await client.request(method, url, (), body) as reply:
                assert await reply.stream.read(10) == b"ok"
        else:
            with pytest.raises(BadResponse, match=r"without a reply|broke"):
                await client.request(method, url, (), body, length=0)
        assert len(opened) == 1 + is_repeated
        client.close()


@pytest.mark.parametrize(
    "reply",
    [OK + b"HTTP/1.1 5", OK + b"\0", OK.replace(b"OK", b"OK\r\nConnection: close"), b"HTTP/1.1 200 OK\r\n\r\nok"],
)
async def test_connection_with_ambiguous_framing_is_not_reused(reply: bytes) -> None:
    opened: list[None] = []

    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        opened.append(None)
        await reader.readuntil(b"\r\n\r\n")
        writer.write(reply)
        if b"Length" in reply:
            await reader.read()

    client = HttpClient(EventLoopNet(), ClientLimits(connections_max=1))
    async with serving(behave) as port, asyncio.timeout(20):
        for _ in range(3):
            async with await client.request("GET", parse_url(f"http://127.0.0.1:{port}")) as answer:
                assert await answer.stream.read(10) == b"ok"
    assert len(opened) == 3
    client.close()


async def test_truncated_or_missing_response_raises() -> None:
    client = HttpClient(EventLoopNet(), ClientLimits(reply_s_max=0.1))
    async with serving(reply_with(OK[:-1])) as port, asyncio.timeout(20):
        async with await client.request("GET", parse_url(f"http://127.0.0.1:{port}")) as reply:
            with pytest.raises(IncompleteBody):
                await reply.stream.read_into(memoryview(bytearray(2)))

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    async with serving(hang) as port, asyncio.timeout(20):
        with pytest.raises(TimeoutError):
            await client.request("GET", parse_url(f"http://127.0.0.1:{port}"))
    client.close()


async def test_https(tmp_path: Path) -> None:
    server, path = certificate(tmp_path, name="right", address="127.0.0.1")
    client = HttpClient(EventLoopNet(), tls=ssl.create_default_context(cafile=str(path)))
    async with serving(reply_with(OK), server) as port, asyncio.timeout(20):
        async with await client.request("GET", parse_url(f"https://127.0.0.1:{port}")) as reply:
            assert await reply.stream.read(10) == b"ok"
    client.close()


async def test_a_closing_tls_connection_does_not_wait_for_the_server(tmp_path: Path) -> None:
    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.transport.pause_reading()
        writer.write(b"HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok")
        await finished.wait()

    server, path = certificate(tmp_path, name="right", address="127.0.0.1")
    finished = asyncio.Event()
    tls = ssl.create_default_context(cafile=str(path))
    client = HttpClient(EventLoopNet(), ClientLimits(connections_max=1), tls=tls)
    async with serving(behave, server) as port, asyncio.timeout(20):
        for _ in range(2):  # The second request needs the slot of the first, which is free once its socket is closed.
            async with await client.request("GET", parse_url(f"https://127.0.0.1:{port}")) as reply:
                assert await reply.stream.read(10) == b"ok"
        finished.set()
    client.close()


async def test_a_request_that_was_accepted_early_is_sent_whole() -> None:
    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n")
        await responded.wait()
        received.set_result(len(await reader.read()))

    responded = asyncio.Event()
    received = asyncio.Future[int]()
    client = HttpClient(EventLoopNet())
    async with serving(behave) as port, asyncio.timeout(20):
        reply = await client.request("POST", parse_url(f"http://127.0.0.1:{port}"), (), bytes(20 << 20))
        responded.set()
        await reply.finish_request(20)
        assert await received == 20 << 20
    client.close()


async def test_proxy_handler_streams_both_directions() -> None:
    """Bodies are streamed in both directions, and a failure on one side aborts the other."""
    async with client_and_server() as (client, url):

        async def rest(stream: BodyStream) -> AsyncIterator[bytes]:
            while piece := await stream.read(1 << 20):
                yield piece

        async def relay(request: Request) -> Response:
            body = rest(request.stream)
            reply = await client.request(request.method, url, (), body, length=request.stream.length)
            return Response(reply.status, rest(reply.stream), length=reply.stream.length)

        proxy = HttpServer(
            EventLoopNet(), SystemClock(), "127.0.0.1:0", relay, HttpLimits(body_bytes_max=1 << 30), streams=True
        )
        await proxy.start()
        to_proxy = parse_url(f"http://{proxy.address}/")
        body = bytes(range(256)) * 20_000
        for _ in range(2):
            async with await client.request("PUT", to_proxy, (), body) as reply:
                buffer = memoryview(bytearray(len(body)))
                assert await reply.stream.read_into(buffer) == len(body)
                assert buffer == body
        with pytest.raises(RuntimeError):
            await client.request("PUT", to_proxy, (), body_chunks(b"abc", RuntimeError()), length=10)
        assert await peer_of(client, to_proxy) is None
        await proxy.stop(1.0)


def simulated(work: Callable[[HttpClient, Url], Awaitable[None]], limits: ClientLimits, seed: int = 1) -> None:
    """Runs `work` on a simulated client host, against a server on another host."""

    async def serve(runtime: Runtime) -> None:
        await HttpServer(runtime.net, runtime.clock, "0.0.0.0:80", handle, streams=True).start()
        await asyncio.Event().wait()

    async def ask(runtime: Runtime) -> None:
        await asyncio.sleep(0.1)
        client = HttpClient(runtime.net, limits)
        await work(client, parse_url("http://server/"))
        client.close()

    async def scenario(world: World) -> None:
        world.host("server").boot(serve)
        await world.host("client").boot(ask)

    run(seed, scenario)


def test_connections_expire_by_idle_time_and_lifetime() -> None:
    async def work(client: HttpClient, url: Url) -> None:
        first = await peer_of(client, url)
        await asyncio.sleep(5)
        assert await peer_of(client, url) == first
        await asyncio.sleep(31)
        second = await peer_of(client, url)
        assert second != first, "it was idle for too long"
        peers = set()
        for _ in range(30):
            await asyncio.sleep(5)
            peers.add(await peer_of(client, url))
        assert len(peers) == 2, "one was too old"
        assert second in peers

    simulated(work, ClientLimits(idle_s_max=20, lifetime_s_max=100))


@pytest.mark.parametrize("seed", range(5))
def test_bodies_cross_simulated_networks_both_ways(seed: int) -> None:
    body = bytes(range(256)) * 1000

    async def one(client: HttpClient, url: Url, size: int) -> None:
        async with await client.request("PUT", url, (), body_chunks(body[:size], body[size:])) as reply:
            buffer = bytearray(len(body))
            assert await reply.stream.read_into(memoryview(buffer)) == len(body)
            assert buffer == body

    async def work(client: HttpClient, url: Url) -> None:
        await asyncio.gather(*(one(client, url, size) for size in range(0, 100_000, 10_000)))

    simulated(work, ClientLimits(connections_max=3), seed)


async def test_a_post_that_is_declared_idempotent_is_retried_on_a_stale_connection() -> None:
    opened: list[None] = []
    client = HttpClient(EventLoopNet())
    async with serving(drop_first_connection(opened)) as port, asyncio.timeout(20):
        for _ in range(2):
            async with await client.request("POST", parse_url(f"http://127.0.0.1:{port}"), is_idempotent=True) as reply:
                assert await reply.stream.read(10) == b"ok"
        assert len(opened) == 2
        client.close()


async def test_idle_connections_have_a_total_limit() -> None:
    async with client_and_server(ClientLimits(total_idle_max=1)) as (client, kept), client_and_server() as (_, other):
        peers = [await peer_of(client, url) for url in (kept, other, kept, other)]
        assert (peers[0] == peers[2], peers[1] == peers[3]) == (True, False)
