"""Tests WebSockets in all four combinations of HTTP/1.1 and HTTP/2 clients and upstreams."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from net.rpc.http2 import Field, Http2ErrorCode
from tests.unit.services.gateway.http2.client import GET, http2_client
from tests.unit.services.gateway.http2.test_upstream import chained_gateways
from tests.unit.services.gateway.proxy.local_proxy import (
    ConnectionHandler,
    LocalProxy,
    read_head,
    respond_with,
    running_proxy,
)
from tests.waiting import until

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = b"sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
"""The example key and accept value from RFC 6455, section 1.3."""
UPGRADE_REQUEST = (
    b"GET /chat HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: " + KEY
)
SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\nx-a: b\r\n%b\r\nhi"
CONNECT: tuple[Field, ...] = (
    (b":method", b"CONNECT"),
    (b":protocol", b"websocket"),
    *GET[1:3],
    (b":path", b"/chat"),
    (b"sec-websocket-protocol", b"x"),
)


class Echo:
    """A server that sends a greeting and then echoes data until `bye`."""

    def __init__(self) -> None:
        self.heads: list[bytes] = []
        self.disconnects = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.heads.append(await read_head(reader))
        writer.write(SWITCHED % (ACCEPT if KEY in self.heads[-1] else b"sec-websocket-accept: other\r\n"))
        while data := await reader.read(100_000):
            writer.write(data)
            await writer.drain()
            if data.endswith(b"bye"):
                return
        self.disconnects += 1


@contextlib.asynccontextmanager
async def gateway(serve: ConnectionHandler, protocol: str) -> AsyncIterator[LocalProxy]:
    """Runs a gateway in front of an upstream that uses `protocol`."""
    if protocol == "h2":
        async with chained_gateways(serve) as (run, _):
            yield run
    else:
        async with running_proxy(serve) as run:
            yield run


@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
async def test_websocket_from_http_1_client(protocol: str) -> None:
    echo = Echo()
    async with gateway(echo.serve, protocol) as run:
        for last in (b"bye", b"ciao"):
            reader, writer = await run.connect()
            writer.write(UPGRADE_REQUEST + b"\r\n\r\n")
            head = await read_head(reader)
            assert head.startswith(b"HTTP/1.1 101 ")
            assert head.count(b"sec-websocket-accept") == 1
            assert ACCEPT in head
            writer.write(b"a" * 300_000)
            assert await reader.readexactly(300_002) == b"hi" + b"a" * 300_000
            writer.write(last)
            assert await reader.readexactly(len(last)) == last
            if last == b"bye":
                assert await reader.read() == b""
            writer.close()
        await until(lambda: echo.disconnects == 1)
        await until(lambda: not len(run.proxy))


@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
async def test_websocket_from_http_2_client(protocol: str) -> None:
    echo = Echo()
    async with gateway(echo.serve, protocol) as run, http2_client(run.proxy.address) as client:
        await until(lambda: client.http2.peer.takes_extended_connect)
        talks = [client.start_request(CONNECT) for _ in range(3)]
        for talk in talks:
            client.send(talk, b"early")  # Sent before the server accepts the upgrade.
            await until(lambda talk=talk: talk.body == b"hiearly")  # type: ignore[misc]
            assert talk.fields == {b":status": b"200", b"x-a": b"b"}
            client.send(talk, b"a" * 300_000)
            await until(lambda talk=talk: len(talk.body) == 300_007)  # type: ignore[misc]
        client.send(talks[0], b"bye")
        await talks[0].whole.wait()
        assert talks[0].code is None
        client.send(talks[1], b"", ends=True)
        await talks[1].whole.wait()
        client.http2.reset_stream(talks[2].stream, Http2ErrorCode.CANCEL)
        client.flush()
        await until(lambda: echo.disconnects == 2)
    assert len({head.partition(b"sec-websocket-key: ")[2].partition(b"\r\n")[0] for head in echo.heads[:3]}) == 3
    assert echo.heads[0].startswith(b"GET /chat HTTP/1.1\r\n")
    assert b"connection: upgrade\r\nupgrade: websocket\r\n" in echo.heads[0]


@pytest.mark.parametrize(("status", "got"), [(200, b"502"), (403, b"403")])
async def test_declined_upgrade_is_not_reported_as_success(status: int, got: bytes) -> None:
    """The client would interpret a 2xx status as an established tunnel."""
    reply = b"HTTP/1.1 %d x\r\ncontent-length: 2\r\n\r\nno" % status
    async with running_proxy(respond_with(reply)) as run, http2_client(run.proxy.address) as client:
        talk = client.start_request(CONNECT)
        client.send(talk, b"early")
        await talk.whole.wait()
        assert (talk.status, bytes(talk.body)) == (got, b"no")
        assert run.proxy.statuses[int(got)] == 1


async def test_other_connect_protocols_return_501() -> None:
    async with running_proxy(respond_with(b"")) as run, http2_client(run.proxy.address) as client:
        udp = (CONNECT[0], (b":protocol", b"connect-udp"), *CONNECT[2:])
        assert (await client.request(udp)).status == b"501"


@pytest.mark.slow
async def test_open_tunnels_do_not_block_shutdown() -> None:
    async with running_proxy(Echo().serve) as run, http2_client(run.proxy.address) as client:
        talk = client.start_request(CONNECT)
        await talk.begun.wait()
        async with asyncio.timeout(5):
            await run.proxy.stop(60)
        assert talk.whole.is_set()
