"""Tests HTTP/2 upstreams.

The upstream is a second gateway that accepts HTTP/2 and proxies to a scripted server.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.discovery import Endpoint, EndpointSet, StaticSource
from net.http import HttpLimits
from net.rpc.http2 import Connection, Http2ErrorCode, Http2Limits, encode_headers
from net.rpc.http2.events import DataReceived
from net.rpc.http2.frames import settings_frame
from net.security.tls import TlsFiles, TlsSection
from orrery.supervision.certificates import CertificateAuthority
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway.auth.providers import AuthProviders
from services.gateway.caching.store import ResponseStore
from services.gateway.chain import ChainContext, build_route_chains
from services.gateway.http2 import upstream_connection
from services.gateway.http2.upstream import with_metadata_addresses
from services.gateway.json_transcoding import JsonApis
from services.gateway.proxy.compiled_routes import CompiledRoutes
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.route import Route, RouteFile, UpstreamSpec
from services.gateway.routing.table import RouteTable
from tests.unit.free_ports import free_port
from tests.unit.services.gateway.http2.client import GET, POST, http2_client
from tests.unit.services.gateway.proxy.local_proxy import (
    ConnectionHandler,
    LocalProxy,
    read_head,
    respond_with,
    running_proxy,
)
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 2\r\n\r\nok"
CLOSING_GET = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
SIZE = 32 * 1024 * 1024
LARGE_BODY_LIMITS = HttpLimits(body_bytes_max=1 << 30)


@contextlib.asynccontextmanager
async def running_h2_gateway(
    *addresses: str, timeout_ms: int = 60_000, tls: ssl.SSLContext | None = None, apis: JsonApis | None = None
) -> AsyncIterator[LocalProxy]:
    """Runs a gateway in front of HTTP/2 upstreams. `apis` configures JSON transcoding."""
    spec = UpstreamSpec(addresses=addresses, protocol="h2")
    net = EventLoopNet()
    upstream = Upstream("u", spec, StaticSource(spec.addresses), net, SystemRandomness(), tls)
    upstream.start()
    proxy = Proxy(net, SystemClock(), "127.0.0.1:0", LARGE_BODY_LIMITS)
    file = RouteFile((Route(path="/*", upstream="u", timeout_ms=timeout_ms),), {"u": spec})
    context = ChainContext(proxy.clock, SystemRandomness(), AuthProviders(net, proxy.clock))
    chains = build_route_chains(file, {"u": upstream}, context, {"u": apis} if apis is not None else {})
    proxy.routing = CompiledRoutes(RouteTable((each.route, each) for each in chains), chains, {"u": upstream})
    await proxy.start()
    try:
        yield LocalProxy(proxy, upstream, ResponseStore(0))
    finally:
        await proxy.stop(0.2)
        await upstream.close()
        upstream.abort()


@contextlib.asynccontextmanager
async def chained_gateways(serve: ConnectionHandler) -> AsyncIterator[tuple[LocalProxy, LocalProxy]]:
    """Yields the gateway under test and the gateway that acts as its upstream."""
    async with (
        running_proxy(serve, limits=LARGE_BODY_LIMITS) as server,
        running_h2_gateway(server.proxy.address) as gateway,
    ):
        yield gateway, server


@contextlib.asynccontextmanager
async def serving(serve: ConnectionHandler) -> AsyncIterator[str]:
    """Runs a server that calls `serve` for each connection, and yields its address."""
    open_: set[asyncio.StreamWriter] = set()

    async def served(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        open_.add(writer)
        with contextlib.suppress(ConnectionError):
            await serve(reader, writer)
        writer.close()
        open_.discard(writer)

    server = await asyncio.start_server(served, "127.0.0.1", 0)
    yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    server.close()
    await until(lambda: not open_)


async def test_http_1_client_reaches_http_2_upstream() -> None:
    seen: list[bytes] = []
    async with chained_gateways(respond_with(OK, seen)) as (gateway, server):
        assert await gateway.request(CLOSING_GET) == (
            b"HTTP/1.1 200 OK\r\nx-a: b\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok"
        )
        head = b"HEAD" + CLOSING_GET[3:]
        assert (await gateway.request(head)).endswith(b"content-length: 2\r\nconnection: close\r\n\r\n")
        assert len(server.proxy) == 1
    assert seen[0].startswith(b"GET / HTTP/1.1\r\nhost: a\r\nvia: 1.1 orrery\r\nx-forwarded-for: 127.0.0.1")


async def test_early_hints_reach_the_client() -> None:
    hints = b"HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n"
    async with chained_gateways(respond_with(hints + OK)) as (gateway, _):
        assert (await gateway.request(CLOSING_GET)).startswith(hints + b"HTTP/1.1 200 OK\r\n")


async def test_empty_response_gets_content_length_for_http_1() -> None:
    """HTTP/2 signals an empty body by ending the stream, whereas HTTP/1.1 needs Content-Length."""
    async with chained_gateways(respond_with(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")) as (gateway, _):
        assert b"content-length: 0\r\n" in await gateway.request(CLOSING_GET)


async def test_many_requests_share_a_connection() -> None:
    may_answer = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await may_answer.wait()
        writer.write(OK)

    async with chained_gateways(serve) as (gateway, server), http2_client(gateway.proxy.address) as client:
        replies = [client.start_request(GET, ends=True) for _ in range(50)]
        await until(lambda: server.upstream.servers[0].in_flight == 50)
        assert gateway.upstream.servers[0].in_flight == 50
        assert len(server.proxy) == 1
        may_answer.set()
        for reply in replies:
            await reply.whole.wait()
            assert reply.body == b"ok"
        assert gateway.upstream.servers[0].in_flight == 0


async def test_flow_control_applies_in_both_directions() -> None:
    may_read = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await may_read.wait()
        left = SIZE
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % SIZE)
        while left:
            data = await reader.read(65_536)
            left -= len(data)
            writer.write(data)
            await writer.drain()

    async with chained_gateways(serve) as (gateway, _), http2_client(gateway.proxy.address) as client:
        reply = client.start_request((*POST, (b"content-length", b"%d" % SIZE)))
        client.send(reply, b"a" * SIZE, ends=True)
        await until(lambda: gateway.proxy.is_body_paused)
        assert reply.stream.queued_bytes > SIZE // 2
        client.consumes_data = False
        may_read.set()
        await until(lambda: gateway.proxy.is_congested)
        client.consumes_data = True
        client.http2.consume(reply.stream, len(reply.body))
        client.flush()
        await reply.whole.wait()
        assert len(reply.body) == SIZE


async def test_client_disconnect_aborts_upstream_request() -> None:
    begun = asyncio.Event()
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        begun.set()
        try:
            await reader.read()
        finally:
            ended.set()

    async with chained_gateways(serve) as (gateway, server):
        _, writer = await gateway.connect()
        writer.write(CLOSING_GET)
        await begun.wait()
        writer.close()
        async with asyncio.timeout(10):
            await ended.wait()
        assert (gateway.upstream.servers[0].in_flight, len(server.proxy)) == (0, 1)


async def test_another_server_is_tried_when_one_does_not_speak_http_2() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    async with (
        serving(serve) as address,
        running_proxy(respond_with(OK)) as server,
        running_h2_gateway(address, f"127.0.0.1:{free_port()}", server.proxy.address) as gateway,
    ):
        for _ in range(6):
            assert (await gateway.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")


async def test_a_server_that_stops_loses_no_request() -> None:
    """The server sends GOAWAY, and the next request uses another connection."""
    async with running_proxy(respond_with(OK)) as second:
        async with (
            running_proxy(respond_with(OK)) as first,
            running_h2_gateway(first.proxy.address, second.proxy.address) as gateway,
        ):
            for _ in range(4):
                assert (await gateway.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")
            await first.proxy.stop(1.0)
            for _ in range(4):
                assert (await gateway.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")


async def test_expect_100_continue() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert b"expect" not in (await read_head(reader)).lower()
        await reader.readexactly(2)
        writer.write(OK)

    async with chained_gateways(serve) as (gateway, _):
        reader, writer = await gateway.connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
        assert await read_head(reader) == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"ab")
        assert (await read_head(reader)).startswith(b"HTTP/1.1 200")
        writer.close()


async def test_refused_stream_is_retried_with_its_body() -> None:
    """The retry uses a new connection, even if there is only one server."""
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Rejects the first stream of the first connection with GOAWAY."""
        http2 = Connection(Http2Limits(), client=False)
        http2.start()
        got.append(b"")
        while data := await reader.read(65_536):
            for event in http2.receive(data, 0.0):
                if isinstance(event, DataReceived):
                    got[-1] += event.data
                    if event.ended and len(got) == 1:
                        http2.send_goaway(0)
                    elif event.ended:
                        http2.send_headers(event.stream, encode_headers([(b":status", b"200")]), ends=True)
            writer.write(http2.take_output())

    async with (
        serving(serve) as address,
        running_h2_gateway(address) as gateway,
        http2_client(gateway.proxy.address) as client,
    ):
        assert (await client.request(POST, b"abc")).status == b"200"
    assert got == [b"abc", b"abc"]


async def test_shutdown_closes_a_connection_that_waits_for_settings() -> None:
    begun = asyncio.Event()
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        begun.set()
        try:
            await reader.read()
        finally:
            ended.set()

    async with serving(serve) as address:
        async with running_h2_gateway(address) as gateway, http2_client(gateway.proxy.address) as client:
            client.start_request(GET, ends=True)
            await begun.wait()
        await until(ended.is_set)


async def test_keepalive_timeout_replaces_dead_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upstream_connection, "SILENT_S_MAX", 0.0)
    monkeypatch.setattr(upstream_connection, "KEEPALIVE_TIMEOUT_S", 0.1)
    begun = [0]
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Sends SETTINGS and then stops responding."""
        begun[0] += 1
        writer.write(settings_frame({}))
        try:
            await reader.read()
        finally:
            ended.set()

    async with (
        serving(serve) as address,
        running_h2_gateway(address) as gateway,
        http2_client(gateway.proxy.address) as client,
    ):
        watch = client.start_request(GET, ends=True)
        await until(lambda: gateway.upstream.servers[0].in_flight == 1)
        given_up = client.start_request(GET, ends=True)
        await until(lambda: gateway.upstream.servers[0].in_flight == 2)
        client.http2.reset_stream(given_up.stream, Http2ErrorCode.CANCEL)
        client.flush()
        await watch.whole.wait()
        assert watch.status == b"502"
        await ended.wait()
        client.start_request(GET, ends=True)
        await until(lambda: begun == [2])


async def test_http_2_over_tls(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("gateway", ["127.0.0.1"])
    files = TlsFiles(TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate)))
    listens = files.server_context(certificates_required=False, first="h2")
    seen: list[bytes] = []
    async with (
        running_proxy(respond_with(OK, seen), tls=listens) as server,
        running_h2_gateway(server.proxy.address, tls=files.client_context("h2")) as gateway,
    ):
        assert (await gateway.request(CLOSING_GET)).startswith(b"HTTP/1.1 200")
        offers = ssl.create_default_context(cafile=str(authority.certificate))
        offers.set_alpn_protocols(["http/1.1", "h2"])
        async with http2_client(server.proxy.address, tls=offers) as client:
            assert client.transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
            assert (await client.request()).body == b"ok"
    assert len(seen) == 2


async def test_unresponsive_upstream_returns_504() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    async with running_proxy(serve) as server, running_h2_gateway(server.proxy.address, timeout_ms=1) as gateway:
        assert (await gateway.request(CLOSING_GET)).startswith(b"HTTP/1.1 504")
        await until(lambda: server.upstream.servers[0].in_flight == 0)


def test_instances_may_have_a_port_for_grpc() -> None:
    told = EndpointSet.from_endpoints(
        [
            Endpoint("a:1", metadata={"grpc": "a:2"}),
            Endpoint("b:1"),
            Endpoint("c:1", metadata={"grpc": "yes"}),
        ]
    )
    assert with_metadata_addresses(told, "grpc").addresses == ("a:2", "b:1", "c:1")
    assert not with_metadata_addresses(EndpointSet(), "grpc").is_known
