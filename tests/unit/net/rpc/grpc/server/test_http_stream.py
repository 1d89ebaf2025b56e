"""Plain HTTP requests on an HTTP/2 connection get the responses and limits of the HTTP/1.1 server."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace

import pytest

from net.http import HttpLimits, Request, Response
from net.http.server import HttpConnections
from net.rpc.grpc import Server
from net.rpc.grpc.server.connected_client import UNSENT_BYTES_MAX
from net.rpc.http2 import Http2ErrorCode, encode_headers, frames, settings
from net.rpc.response_budget import ResponseBudget
from runtime.open_files import connection_limit
from runtime.real import EventLoopNet
from runtime.real.runtime import SystemClock
from tests.unit.net.rpc.grpc.server.serving import FAST, HOST, RawClient, connect, echo, serve, unary
from tests.waiting import until

PART = b"x" * 65_536
needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")


@dataclass
class Site:
    limits: HttpLimits
    port: int = 0
    sent_parts: int = 0
    budget: ResponseBudget = field(default_factory=ResponseBudget)

    def __post_init__(self) -> None:
        self.http = HttpConnections(self.handle, SystemClock(), self.limits, self.budget)

    async def handle(self, request: Request) -> Response:
        if request.path == "/echo":
            return Response(200, request.body, headers=[("x-host", request.headers.get("host", ""))])
        if request.path == "/bytes":
            return Response(200, bytes(int(request.query)))
        return Response(200, self._parts(int(request.query), fails=request.path == "/fail"))

    async def _parts(self, count: int, *, fails: bool) -> AsyncIterator[bytes]:
        for _ in range(count):
            self.sent_parts += 1
            yield PART
        if fails:
            raise ConnectionResetError

    async def curl(self, target: str, *options: str, body: bytes = b"") -> tuple[int | None, bytes]:
        arguments = ("-s", "--noproxy", "*", "--http2-prior-knowledge", *options, f"http://{HOST}:{self.port}{target}")
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec("curl", *arguments, stdin=pipe, stdout=pipe)
        output, _ = await process.communicate(body)
        return process.returncode, output


@pytest.fixture
async def site(request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    site = Site(getattr(request, "param", HttpLimits(body_bytes_max=4 << 20)))
    server = Server(EventLoopNet(), replace(FAST, serves_http=True), http1=site.http.accept, budget=site.budget)
    site.port = await serve(server, Echo=unary(echo))
    yield site
    await server.stop(None)
    await until(lambda: not len(site.http))
    assert site.budget.held == 0


@needs_curl
@pytest.mark.parametrize("options", [("--data-binary", "@-"), ("-T", "-")], ids=["length", "no length"])
@pytest.mark.parametrize("size", [0, 5, 3 << 20])
async def test_bodies_in_both_directions(site: Site, options: tuple[str, ...], size: int) -> None:
    assert await site.curl("/echo", *options, body=b"y" * size) == (0, b"y" * size)


@needs_curl
async def test_streamed_responses_head_requests_limits_and_grpc(site: Site) -> None:
    assert await site.curl("/parts?40") == (0, PART * 40)
    assert (await site.curl("/fail?2"))[0] != 0
    assert f"x-host: {HOST}:{site.port}".encode() in (await site.curl("/echo", "--head"))[1]
    assert (await site.curl("/echo", "-i", "--data-binary", "@-", body=b"y" * (5 << 20)))[1].startswith(b"HTTP/2 413")
    async with connect(site.port) as channel:
        assert await channel.unary_unary("/t.T/Echo")(b"a") == b"a"


async def test_a_response_waits_for_its_client_and_ends_with_its_stream(site: Site) -> None:
    block = encode_headers([(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/parts?1000"), (b"host", b"x")])
    client = await RawClient.open(site.port)
    client.writer.write(frames.HEADER.pack(0, len(block), frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1))
    client.writer.write(block)
    await client.reader.readexactly(65_535)  # The client never enlarges this initial window.
    client.writer.write(frames.reset_frame(1, Http2ErrorCode.CANCEL))
    await until(lambda: not len(site.http))
    assert site.sent_parts <= 3
    client.writer.close()


async def open_without_window(port: int) -> RawClient:
    """Returns a client that accepts no response body."""
    client = await RawClient.open(port, handshake=False)
    client.writer.write(frames.PREFACE + frames.settings_frame({settings.INITIAL_WINDOW_SIZE: 0}))
    return client


def send_get(client: RawClient, stream_id: int, path: bytes) -> None:
    block = encode_headers([(b":method", b"GET"), (b":scheme", b"http"), (b":path", path), (b"host", b"x")])
    flags = frames.END_HEADERS | frames.END_STREAM
    client.writer.write(frames.HEADER.pack(0, len(block), frames.HEADERS, flags, stream_id) + block)


async def read_reset(client: RawClient, stream_id: int, code: Http2ErrorCode) -> None:
    async with asyncio.timeout(30):
        await client.reader.readuntil(frames.reset_frame(stream_id, code))


@pytest.mark.parametrize("site", [HttpLimits(write_s_max=0.01)], indirect=True)
async def test_the_write_timeout_applies_to_a_complete_response(site: Site) -> None:
    client = await open_without_window(site.port)
    send_get(client, 1, b"/bytes?200000")
    await read_reset(client, 1, Http2ErrorCode.INTERNAL_ERROR)
    client.writer.close()


async def test_streams_are_refused_while_too_many_responses_are_unread(site: Site) -> None:
    client = await open_without_window(site.port)
    count = UNSENT_BYTES_MAX // 30_000 + 1
    for number in range(count):
        send_get(client, 2 * number + 1, b"/bytes?30000")
    await until(lambda: site.budget.held > UNSENT_BYTES_MAX)
    send_get(client, 2 * count + 1, b"/bytes?30000")
    await read_reset(client, 2 * count + 1, Http2ErrorCode.REFUSED_STREAM)
    client.writer.close()


async def test_one_connection_cannot_take_all_slots_of_the_http_server(site: Site) -> None:
    client = await open_without_window(site.port)
    slots = connection_limit(site.limits.connections_max)
    for number in range(slots + 1):
        send_get(client, 2 * number + 1, b"/parts?9")
    await read_reset(client, 2 * slots + 1, Http2ErrorCode.REFUSED_STREAM)
    assert len(site.http) == slots // 4
    client.writer.write(frames.reset_frame(1, Http2ErrorCode.CANCEL))
    await until(lambda: len(site.http) < slots // 4)
    send_get(client, 2 * slots + 3, b"/parts?9")
    await until(lambda: len(site.http) == slots // 4)
    client.writer.close()


async def test_a_stream_that_the_http_server_rejects_can_be_retried(site: Site) -> None:
    await site.http.close(0)
    client = await RawClient.open(site.port)
    send_get(client, 1, b"/echo")
    await read_reset(client, 1, Http2ErrorCode.REFUSED_STREAM)
    client.writer.close()
