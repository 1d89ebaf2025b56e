"""Tests that ambiguous request framing cannot smuggle a second request to an upstream.

The framing variants have caused desynchronization between real proxies and servers (RFC 9112, section 11.2).
"""

import asyncio
import itertools

import pytest

from net.http import HttpLimits
from tests.unit.services.gateway.proxy.local_proxy import read_head, running_proxy

SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = [
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding : chunked",
    b" Transfer-Encoding: chunked",
    b"Transfer-Encoding\t:chunked",
    b"Transfer-Encoding:\x0bchunked",
    b"Transfer-Encoding: \x00chunked",
    b"Transfer-Encoding: chunked\x00",
    b"Transfer-Encoding: cHuNkEd",
    b"Transfer-Encoding: chunked, identity",
    b"Transfer-Encoding: identity, chunked",
    b"Transfer-Encoding: chunked\r\nTransfer-Encoding: identity",
    b"Transfer-Encoding: identity\r\nTransfer-Encoding: chunked",
    b"Transfer-Encoding:\r\n chunked",
    b"Transfer-Encoding: x\r\n\tchunked",
    b'Transfer-Encoding: "chunked"',
    b"Transfer-Encoding: chunked;q=1",
    b"Transfer-Encoding: xchunked",
    b"Transfer-Encoding\x00: chunked",
    b"X: y\nTransfer-Encoding: chunked",
    b"X: y\rTransfer-Encoding: chunked",
    b"X: y\r\rTransfer-Encoding: chunked",
    b"Connection: Transfer-Encoding\r\nTransfer-Encoding: chunked",
    b"Connection: Content-Length\r\nTransfer-Encoding: chunked",
]
LENGTHS = [
    b"Content-Length: 0",
    b"Content-Length: %d" % len(SMUGGLED),
    b"Content-Length : 0",
    b"Content-Length: 0\r\nContent-Length: %d" % len(SMUGGLED),
    b"Content-Length: 0, %d" % len(SMUGGLED),
    b"Content-Length: +%d" % len(SMUGGLED),
    b"Content-Length: 0x%x" % len(SMUGGLED),
    b"Content-Length: %d " % len(SMUGGLED),
    b"Content-Length: -1",
    b"Content-Length: 0_0",
    b"Content-Length:\r\n 0",
    b"Content-Length: %d" % (1 << 64),
    b"Connection: Content-Length\r\nContent-Length: %d" % len(SMUGGLED),
]
BODIES = [
    b"0\r\n\r\n" + SMUGGLED,
    SMUGGLED,
    b"%x\r\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED),
    b"%x;\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED),
    b"0%x \r\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED),
    b"1\r\nZ\r\nQ\r\n" + SMUGGLED,
    b"10000000000000000\r\n" + SMUGGLED,
]


async def targets_of(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> list[bytes]:
    """Parses requests strictly, and returns the targets of all requests on the connection."""
    seen = []
    try:
        while True:
            lines = (await read_head(reader)).lower().split(b"\r\n")
            lengths = [int(line[15:]) for line in lines if line.startswith(b"content-length:")]
            is_chunked = b"transfer-encoding: chunked" in lines
            assert len(lengths) + is_chunked <= 1, lines
            assert is_chunked or not any(b"transfer-encoding" in line for line in lines), lines
            seen.append(lines[0].split()[1])
            if lengths:
                await reader.readexactly(lengths[0])
            while is_chunked:
                size = int(await reader.readuntil(b"\r\n"), 16)
                await reader.readexactly(size + 2)
                is_chunked = size > 0
            writer.write(OK)
    except (asyncio.IncompleteReadError, ConnectionError):
        return seen


@pytest.mark.slow
@pytest.mark.parametrize("body", BODIES)
async def test_no_request_is_smuggled_upstream(body: bytes) -> None:
    asked = 0
    seen = list[bytes]()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.extend(await targets_of(reader, writer))

    fields = [*CHUNKED, *LENGTHS, *(b"\r\n".join(pair) for pair in itertools.product(CHUNKED, LENGTHS[:3]))]
    limits = HttpLimits(receive_s_max=1.0, idle_s_max=2.0)
    async with running_proxy(serve, limits=limits) as run:

        async def ask(field: bytes, attempts: int = 3) -> bytes:
            reader, writer = await run.connect()
            writer.write(b"POST /asked HTTP/1.1\r\nHost: a\r\n%b\r\n\r\n%b" % (field, body))
            try:
                async with asyncio.timeout(20):
                    return await reader.read()
            except ConnectionResetError:
                # On a busy machine, a timeout can close the connection before the proxy has read the request.
                if attempts == 1:
                    raise
            finally:
                writer.close()
            return await ask(field, attempts - 1)

        for field, reply in zip(fields, await asyncio.gather(*map(ask, fields)), strict=True):
            # Bytes after a complete request are a legitimate pipelined request, which gets its own response.
            replies = reply.count(b"HTTP/1.1 ")
            asked += max(0, replies - 1)
            assert replies, field
    assert seen.count(b"/smuggled") <= asked
    assert set(seen) <= {b"/asked", b"/smuggled"}
