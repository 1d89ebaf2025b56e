"""Tests response compression for clients that accept it."""

import asyncio
import gzip
import zlib
from collections.abc import Callable

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from services.gateway.caching.options import CacheOptions
from services.gateway.compression import OFF_LOOP_BYTES, CompressionOptions, choose_encoding
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import read_head, respond_with, running_proxy
from tests.waiting import until

TEXT = b"All happy families are alike. " * 100
ROUTE = Route(path="/*", upstream="u", compression=CompressionOptions())


def reply(body: bytes, *fields: bytes, kind: bytes = b"text/html") -> bytes:
    lines = b"".join(field + b"\r\n" for field in (b"content-type: " + kind, *fields))
    return b"HTTP/1.1 200 OK\r\n%bcontent-length: %d\r\n\r\n%b" % (lines, len(body), body)


def request(accepted: bytes, method: bytes = b"GET", *fields: bytes) -> bytes:
    lines = b"".join(field + b"\r\n" for field in fields)
    return b"%b / HTTP/1.1\r\nhost: a\r\nconnection: close\r\naccept-encoding: %b\r\n%b\r\n" % (method, accepted, lines)


def body_of(received: bytes) -> bytes:
    """Returns the response body with any chunked encoding removed."""
    head, _, body = received.partition(b"\r\n\r\n")
    if b"transfer-encoding: chunked" not in head:
        return body
    whole = b""
    while True:
        size, _, body = body.partition(b"\r\n")
        if not int(size, 16):
            return whole
        whole = whole + body[: int(size, 16)]
        body = body[int(size, 16) + 2 :]


def from_zstd(data: bytes) -> bytes:
    return zstandard.ZstdDecompressor().decompressobj().decompress(data)


@pytest.mark.parametrize(
    ("accepted", "name"),
    [
        (b"", b""),
        (b"identity", b""),
        (b"br", b""),
        (b"gzip, deflate, br, zstd", b"zstd"),
        (b"gzip, deflate, br", b"gzip"),
        (b"gzip;q=1, zstd;q=0.5", b"gzip"),
        (b"zstd;q=0, *", b"gzip"),
        (b"*;q=0", b""),
        (b"gzip;q=0.5, identity", b""),
    ],
)
def test_preferred_encoding_is_chosen(accepted: bytes, name: bytes) -> None:
    assert choose_encoding(accepted) == name


@given(st.binary(max_size=30))
def test_arbitrary_accept_encoding_gives_valid_choice(accepted: bytes) -> None:
    assert choose_encoding(accepted) in (b"", b"gzip", b"zstd")


@pytest.mark.parametrize(("name", "decode"), [(b"gzip", gzip.decompress), (b"zstd", from_zstd)])
@pytest.mark.parametrize("length", [3000, OFF_LOOP_BYTES * 40])
async def test_text_is_compressed(name: bytes, decode: Callable[[bytes], bytes], length: int) -> None:
    text = (TEXT * (length // len(TEXT) + 1))[:length]
    async with running_proxy(respond_with(reply(text, b'etag: "1"', b"accept-ranges: bytes")), ROUTE) as run:
        found = await run.request(request(name))
        head = found.partition(b"\r\n\r\n")[0]
        assert decode(body_of(found)) == text
        assert len(found) < length / 5
        for field in (b"content-encoding: " + name, b'etag: W/"1"', b"vary: accept-encoding", b"accept-ranges: none"):
            assert field in head
        as_it_is = await run.request(request(b"br"))
        assert body_of(as_it_is) == text
        assert b"vary: accept-encoding" in as_it_is
        assert b'etag: "1"' in as_it_is
        head = await run.request(request(name, b"HEAD"))
        assert b"content-encoding: " + name in head
        assert head.endswith(b"\r\n\r\n")


@pytest.mark.parametrize(
    "left_out",
    [
        reply(TEXT, kind=b"image/png"),
        reply(TEXT, b"content-encoding: br"),
        reply(TEXT, b"cache-control: public, no-transform"),
        reply(TEXT[:1000]),
        b"HTTP/1.1 204 No Content\r\n\r\n",
        reply(TEXT, b"content-range: bytes 0-2999/9999").replace(b"200 OK", b"206 Partial Content"),
    ],
)
async def test_ineligible_response_is_not_compressed(left_out: bytes) -> None:
    async with running_proxy(respond_with(left_out), ROUTE) as run:
        found = await run.request(request(b"gzip"))
    assert body_of(found) == left_out.partition(b"\r\n\r\n")[2]
    assert b"vary" not in found


async def test_event_stream_is_flushed_per_event() -> None:
    may_go_on = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: 1\n\n")
        await may_go_on.wait()
        writer.write(b"data: 2\n\n")

    async with running_proxy(serve, ROUTE) as run:
        reader, writer = await run.connect()
        writer.write(request(b"gzip"))
        await read_head(reader)
        decoder = zlib.decompressobj(31)

        async def event() -> bytes:
            size = int(await reader.readline(), 16)
            return decoder.decompress((await reader.readexactly(size + 2))[:-2])

        assert await event() == b"data: 1\n\n"
        may_go_on.set()
        assert await event() == b"data: 2\n\n"
        writer.close()


async def test_client_disconnect_stops_compression() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n\r\n" + bytes(OFF_LOOP_BYTES))
        await reader.read()

    async with running_proxy(serve, ROUTE) as run:
        compression = run.proxy.routing.chains[0].watching[-1]
        reader, writer = await run.connect()
        writer.write(request(b"gzip"))
        await read_head(reader)
        assert len(compression.running) == 1  # type: ignore[attr-defined]
        writer.close()
        await until(lambda: not compression.running)  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("accepted", "known", "told"),
    [
        (b"identity", b'"1"', b'"1"'),
        (b"gzip", b'"1"', b'"1"'),
        (b"gzip", b'W/"1"', b'W/"1"'),
        (b"br", b'W/"1"', b'"1"'),
    ],
)
async def test_304_etag_matches_client_representation(accepted: bytes, known: bytes, told: bytes) -> None:
    async with running_proxy(respond_with(b'HTTP/1.1 304 x\r\netag: "1"\r\n\r\n'), ROUTE) as run:
        found = await run.request(request(accepted, b"GET", b"if-none-match: " + known))
    assert b"\r\netag: %b\r\n" % told in found


@pytest.mark.parametrize("length", [3000, OFF_LOOP_BYTES * 3])
async def test_cache_stores_compressed_response(length: int) -> None:
    """A 304 must not overwrite the stored response's Vary header."""
    text = (TEXT * (length // len(TEXT) + 1))[:length]
    seen: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            seen.append(await read_head(reader))
            if b'if-none-match: W/"1"' in seen[-1]:
                writer.write(b'HTTP/1.1 304 x\r\netag: "1"\r\nvary: x\r\naccept-ranges: bytes\r\n\r\n')
            else:
                writer.write(reply(text, b'etag: "1"', b"cache-control: public, no-cache", b"vary: x"))

    route = Route(path="/*", upstream="u", compression=CompressionOptions(), cache=CacheOptions())
    async with running_proxy(serve, route) as run:
        for _ in range(3):
            assert gzip.decompress(body_of(await run.request(request(b"gzip, deflate")))) == text
        assert (await run.request(request(b"deflate, gzip", b"GET", b'if-none-match: W/"1"'))).startswith(
            b"HTTP/1.1 304 "
        )
        assert run.store.counts["validated"] == 3
        assert from_zstd(body_of(await run.request(request(b"zstd")))) == text
        whole = await run.request(request(b"gzip", b"GET", b"range: bytes=0-9"))
        assert gzip.decompress(body_of(whole)) == text
        assert body_of(await run.request(request(b"identity"))) == text
