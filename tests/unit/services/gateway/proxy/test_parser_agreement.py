"""Tests that a service's HTTP port and the gateway parse the same bytes into the same requests.

Each input is sent to both in one piece, split in two at every offset, and byte by byte. An echo handler responds behind
each, and the statuses and bodies are compared.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from net.http import HttpLimits, Request, Response
from runtime.real import EventLoopNet, SystemClock
from services.gateway.chain import RouteChain
from services.gateway.proxy.compiled_routes import CompiledRoutes
from services.gateway.proxy.downstream import DownstreamConnection
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.server import Proxy
from services.gateway.routing.route import Route
from services.gateway.routing.table import RouteTable
from tests.unit.net.http.wire import FakeClientTransport

LIMITS = HttpLimits(target_bytes_max=60, header_bytes_max=300, headers_max=6, body_bytes_max=30)
HOST = b"Host: a\r\n"
GET = b"GET / HTTP/1.1\r\n" + HOST
POST = b"POST / HTTP/1.1\r\n" + HOST
CHUNKED = POST + b"Transfer-Encoding: chunked\r\n"
ROOT = (200, b"GET / ")
RESPONSE_HEAD = re.compile(rb"HTTP/1\.1 (\d+) .*?\r\n(.*?)\r\n\r\n", re.DOTALL)

Responses = list[tuple[int, bytes]]


class Echo:
    """A gateway handler that echoes the request's method, target and body."""

    def handle(self, exchange: Exchange) -> None:
        exchange.responder = self
        self.on_request_body(exchange)

    def on_request_body(self, exchange: Exchange) -> None:
        if exchange.has_ended:
            body = b"".join(exchange.chunks)
            exchange.respond(
                GatewayResponse(200, f"{exchange.method.decode()} {exchange.target.decode()} {body.decode()}")
            )

    def set_reading(self, *, reads: bool) -> None: ...
    def cancel(self) -> None: ...
    def on_timeout(self) -> None: ...


class Client(asyncio.Transport):
    """The client end of a connection to the gateway."""

    def __init__(self, proxy: Proxy) -> None:
        super().__init__()
        self.received = bytearray()
        self.is_over = False
        self.connection = DownstreamConnection(proxy)
        self.connection.connection_made(self)

    def send(self, *pieces: bytes) -> None:
        for piece in pieces:
            if not self.is_over:
                self.connection.data_received(piece)

    def write(self, data: Any) -> None:
        self.received += data

    def close(self) -> None:
        self.is_over = True

    abort = close

    def is_closing(self) -> bool:
        return self.is_over

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None: ...
    def pause_reading(self) -> None: ...
    def resume_reading(self) -> None: ...


def replies_in(received: bytes) -> Responses:
    """Returns the status and body of each final response, with an empty body for errors."""
    found: Responses = []
    while received:
        head = RESPONSE_HEAD.match(received)
        assert head is not None, received
        length = int(re.findall(rb"content-length: (\d+)", head[2].lower() + b"\r\ncontent-length: 0")[0])
        status = int(head[1])
        body = received[head.end() : head.end() + length]
        received = received[head.end() + length :]
        if status >= 200:
            found.append((status, body.removesuffix(b"\n") if status == 200 else b""))
    return found


async def echo(request: Request) -> Response:
    return Response(200, f"{request.method} {request.target} {request.body.decode()}".encode())


async def port_responses(pieces: list[bytes]) -> Responses:
    wire = FakeClientTransport(echo, LIMITS, streams=False)
    wire.send(*pieces)
    for _ in range(6):
        await asyncio.sleep(0)
    wire.abort()
    return replies_in(bytes(wire.received))


async def gateway_responses(pieces: list[bytes]) -> Responses:
    proxy = Proxy(EventLoopNet(), SystemClock(), "127.0.0.1:0", LIMITS)
    chain = RouteChain(Route(path="/*", docs=True), Echo())
    proxy.routing = CompiledRoutes(RouteTable([(chain.route, chain)]), [chain], {})
    client = Client(proxy)
    client.send(*pieces)
    for _ in range(6):
        await asyncio.sleep(0)
    return replies_in(bytes(client.received))


CASES: dict[str, tuple[bytes, Responses]] = {
    "plain": (GET + b"\r\n", [ROOT]),
    "two at once": (GET + b"\r\n" + GET + b"\r\n", [ROOT, ROOT]),
    "an empty line before": (b"\r\n" + GET + b"\r\n", [ROOT]),
    "a body": (POST + b"Content-Length: 3\r\n\r\nabc" + GET + b"\r\n", [(200, b"POST / abc"), ROOT]),
    "chunks": (
        CHUNKED + b"\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\nT: 1\r\n\r\n" + GET + b"\r\n",
        [(200, b"POST / abc"), ROOT],
    ),
    "1.0": (b"GET / HTTP/1.0\r\n\r\n" + GET + b"\r\n", [ROOT]),
    "closes": (GET + b"Connection: close\r\n\r\n" + GET + b"\r\n", [ROOT]),
    "closes among others": (GET + b"Connection: x, close\r\n\r\n" + GET + b"\r\n", [ROOT]),
    "nonsense": (b"nonsense\r\n\r\n", [(400, b"")]),
    "another protocol": (b"\x16\x03\x01\x02\x00\x01", [(400, b"")]),
    "no host": (b"GET / HTTP/1.1\r\n\r\n", [(400, b"")]),
    "two hosts": (GET + HOST + b"\r\n", [(400, b"")]),
    "a path as host": (b"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n", [(400, b"")]),
    "two lengths": (POST + b"Content-Length: 1\r\nContent-Length: 1\r\n\r\na", [(400, b"")]),
    "a list of lengths": (POST + b"Content-Length: 1, 1\r\n\r\na", [(400, b"")]),
    "a signed length": (POST + b"Content-Length: +1\r\n\r\na", [(400, b"")]),
    "an empty length": (POST + b"Content-Length:\r\n\r\na", [(400, b"")]),
    "length before chunks": (POST + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", [(400, b"")]),
    "length behind chunks": (CHUNKED + b"Content-Length: 1\r\n\r\n0\r\n\r\n", [(400, b"")]),
    "chunks in 1.0": (b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", [(400, b"")]),
    "chunks twice": (CHUNKED + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", [(400, b"")]),
    "another coding": (POST + b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", [(501, b"")]),
    "no chunk": (CHUNKED + b"\r\nzz\r\n", [(400, b"")]),
    "a chunk that is too long": (CHUNKED + b"\r\n1\r\nab\r\n0\r\n\r\n", [(400, b"")]),
    "a folded line": (GET + b"X: a\r\n b\r\n\r\n", [(400, b"")]),
    "space before the colon": (GET + b"X : a\r\n\r\n", [(400, b"")]),
    "no colon": (GET + b"X\r\n\r\n", [(400, b"")]),
    "bare line feeds": (b"GET / HTTP/1.1\nHost: a\n\n", [(400, b"")]),
    "a bare line feed": (GET + b"X: a\nY: b\r\n\r\n", [(400, b"")]),
    "a bare carriage return": (GET + b"X: a\rY: b\r\n\r\n", [(400, b"")]),
    "a control character": (GET + b"X: a\x00b\r\n\r\n", [(400, b"")]),
    "a byte beyond ASCII in the path": (b"GET /\xc3\xa4 HTTP/1.1\r\n" + HOST + b"\r\n", [(400, b"")]),
    "a fragment": (b"GET /a#b HTTP/1.1\r\n" + HOST + b"\r\n", [(400, b"")]),
    "a long target": (b"GET /" + b"a" * 60 + b" HTTP/1.1\r\n" + HOST + b"\r\n", [(414, b"")]),
    "a long field": (GET + b"X: " + b"a" * 300 + b"\r\n\r\n", [(431, b"")]),
    "a long field without an end": (GET + b"X: " + b"a" * 300, [(431, b"")]),
    "many fields": (GET + b"X: a\r\n" * 6 + b"\r\n", [(431, b"")]),
    "a long body": (POST + b"Content-Length: 31\r\n\r\n", [(413, b"")]),
    "long chunks": (CHUNKED + b"\r\n1f\r\n" + b"a" * 31 + b"\r\n0\r\n\r\n", [(413, b"")]),
    "another version": (b"GET / HTTP/2.0\r\n" + HOST + b"\r\n", [(505, b"")]),
    "no version": (b"GET /\r\n\r\n", [(505, b"")]),
    "an unknown method": (b"BREW / HTTP/1.1\r\n" + HOST + b"\r\n", [(200, b"BREW / ")]),
    "a method in small letters": (b"get / HTTP/1.1\r\n" + HOST + b"\r\n", [(400, b"")]),
    "CONNECT": (b"CONNECT a:1 HTTP/1.1\r\n" + HOST + b"\r\n", [(405, b"")]),
    "an offer of HTTP/2": (
        POST + b"Connection: upgrade\r\nUpgrade: h2c\r\nContent-Length: 2\r\n\r\nab" + GET + b"\r\n",
        [(200, b"POST / ab"), ROOT],
    ),
    "a fault behind a request": (GET + b"\r\nnonsense\r\n\r\n", [ROOT, (400, b"")]),
}
"""The input and the expected responses of each case."""


@pytest.mark.parametrize("play", [port_responses, gateway_responses])
@pytest.mark.parametrize("name", CASES)
async def test_port_and_gateway_parse_identically(
    name: str, play: Callable[[list[bytes]], Awaitable[Responses]]
) -> None:
    data, expected = CASES[name]
    cuts = [[data], [data[at : at + 1] for at in range(len(data))]]
    cuts += [[data[:at], data[at:]] for at in range(1, len(data))]
    for pieces in cuts:
        assert await play(pieces) == expected, pieces
