"""The inline connection and its parser behave like the general ones."""

import asyncio
import random

import pytest

from net.http import HttpError, HttpLimits, HttpServer, Request, Response
from net.http.connection import new_request_header_parser
from net.http.inline import SimplePostParser
from net.http.reader import END, RequestReader
from runtime.real import EventLoopNet, SystemClock

SIMPLE = b"POST / HTTP/1.1\r\nHost: a:1\r\nX-Name: b: c\r\nConnection: Keep-Alive\r\nContent-Length: 4\r\n\r\nbody"
PIECES = [b"", b" ", b"\t", b"\r", b"\n", b"\r\n", b":", b"\0", b"\x7f", b"\x85", b"\xe9", b"0", b"/"]
LINES = [
    b"Transfer-Encoding: chunked",
    b"content-length: 4",
    b"Expect: 100-continue",
    b"HOST: b",
    b"A: 1",
    b"Upgrade: b",
]


def test_the_parser_accepts_only_what_the_general_parser_reads_identically():
    generator = random.Random(1)
    limits = HttpLimits(headers_max=5)
    accepted = 0
    parser = SimplePostParser(limits)
    for _ in range(5000):
        data = bytearray(SIMPLE)
        for _ in range(generator.randrange(3)):
            data[17:17] = generator.choice(LINES) + b"\r\n"
        start = generator.randrange(len(data))
        data[start : start + generator.randrange(2)] = generator.choice(PIECES)
        if (request := parser.parse(bytes(data))) is not None:
            accepted += 1
            head, body, end = RequestReader(limits, new_request_header_parser()).receive(bytes(data))
            assert (head.method, head.target, head.keep_alive, end) == (b"POST", b"/", True, END)
            assert (list(head.fields.view), body) == (list(request.headers), request.body)
            assert not head.fields.expects_continue
    assert 100 < accepted < 2500


def respond(request: Request):
    async def later() -> Response:
        await asyncio.sleep(0)
        return Response(200, b"late")

    if request.body == b"fail":
        raise HttpError(409, "bad")
    if request.body == b"bugs":
        raise KeyError
    if request.body == b"wait":
        return later()
    header = "a\r\nb: c" if request.body == b"crlf" else "a"
    return Response(200, request.body * (50_000 if request.body == b"long" else 1), headers=[("x-value", header)])


@pytest.mark.parametrize("is_pipelined", [False, True])
async def test_responses_keep_their_order_whether_or_not_the_handler_waits(is_pipelined):
    error = (500, b"internal error\n")
    expected = {b"body": (200, b"body"), b"wait": (200, b"late"), b"fail": (409, b"bad\n"), b"bugs": error}
    expected |= {b"long": (200, b"long" * 50_000), b"crlf": error, b"last": (200, b"last")}
    server = HttpServer(EventLoopNet(), SystemClock(), "127.0.0.1:0", respond, inline=True)
    await server.start()
    reader, writer = await asyncio.open_connection(*server.address.split(":"))
    try:
        if is_pipelined:
            writer.write(b"".join(SIMPLE.replace(b"body", body) for body in expected))
        for body, response in expected.items():
            if not is_pipelined:
                writer.write(SIMPLE.replace(b"body", body))
            head = await reader.readuntil(b"\r\n\r\n")
            length = int(head.partition(b"content-length: ")[2].partition(b"\r")[0])
            assert (int(head[9:12]), await reader.readexactly(length)) == response
    finally:
        writer.close()
        await server.stop()
