"""Tests which requests and headers the proxy forwards to an upstream."""

import asyncio
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from net.http import HttpLimits
from net.http.server import is_public_host
from services.gateway.ip_allowlist import NetworkOptions
from services.gateway.limits.options import RateLimitOptions
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.router import DECISION_BYTES_MAX, DECISIONS_MAX, INTERNAL_HOST
from services.gateway.routing.route import Route
from tests.unit.free_ports import free_port
from tests.unit.pause_free_clock import pause_free_time
from tests.unit.services.gateway.proxy.local_proxy import read_head, respond_with, running_proxy
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CLOSE = b"Host: shop.local:80\r\nConnection: close\r\n"
PUBLIC = b"api.example.org"
PROXIED = b"X-Forwarded-For: 192.0.2.1\r\n"


async def test_request_head_is_rewritten_for_upstream() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), Route(path="/shop/*", rewrite="/v1/*", upstream="u")) as run:
        reply = await run.request(
            b"GET /shop//a%2Fb?q=/x HTTP/1.1\r\nHost: shop.local:80\r\nConnection: close, X-Mine\r\nX-Mine: 1\r\n"
            b"TE: trailers\r\nKeep-Alive: 5\r\nX-Forwarded-For: 6.6.6.6\r\nForwarded: for=6.6.6.6\r\nAccept: a\r\n\r\n"
        )
    assert reply == b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nconnection: close\r\n\r\nok"
    assert seen == [
        b"GET /v1//a%2Fb?q=/x HTTP/1.1\r\nhost: shop.local:80\r\nAccept: a\r\nx-forwarded-for: 127.0.0.1\r\n"
        b'x-forwarded-host: shop.local:80\r\nx-forwarded-proto: http\r\nforwarded: for=127.0.0.1;host="shop.local:80"'
        b";proto=http\r\nx-real-ip: 127.0.0.1\r\nvia: 1.1 orrery\r\n\r\n"
    ]


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\nabc", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", 501),
        (b"POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: b\r\n c\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nX: y\r\nHost: a?b\r\n\r\n", 400),
        (b"GET http://a\\b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: %b\r\n\r\n" % (b"a" * 300), 400),
        (b"GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (b"GET / HTTP/1.1\nHost: a\n\n", 400),
        (b"GET / HTTP/1.1\r\nHost : a\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: a\x00b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/2.0\r\nHost: a\r\n\r\n", 505),
        (b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n", 405),
        (b"GET /a/../b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: www.example.com\r\nConnection: close\r\n\r\n", 421),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"a" * 2000 + b"\r\n\r\n", 431),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"a" * 3000, 431),
        (b"GET / HTTP/1.1\r\nHost: a\r\n" + b"X: a\r\n" * 20 + b"\r\n", 431),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999999\r\n\r\n", 413),
        (b"GET / HTTP/1.1\r\nHos", 408),
    ],
)
async def test_rejected_request_is_not_forwarded(request_: bytes, status: int) -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run:
        reply = await run.request(request_)
    assert reply.startswith(b"HTTP/1.1 %d " % status), reply
    assert reply.count(b"content-length") == 1
    assert seen == []


async def test_trickled_body_times_out_and_frees_upstream() -> None:
    async with running_proxy(respond_with(b"")) as run:
        reader, writer = await run.connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n")
        reply = asyncio.create_task(reader.read())

        def is_refused() -> bool:
            writer.write(b"a")
            return reply.done()

        await until(is_refused)
        assert reply.result().startswith(b"HTTP/1.1 408 ")
        assert not run.upstream.servers[0].in_flight
        writer.close()


async def test_invalid_chunk_aborts_upstream_request() -> None:
    ends = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        assert await reader.read() == b"3\r\nabc\r\n"
        ends.set()

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nabc\r\n")
        writer.write(b"")
        async with asyncio.timeout(10):
            while not run.upstream.servers[0].in_flight:
                await asyncio.sleep(0)
            writer.write(b"zz\r\n")
            assert (await reader.read()).startswith(b"HTTP/1.1 400 ")
            writer.close()


async def test_bodies_and_trailers_are_forwarded_both_ways() -> None:
    """Small chunks are coalesced, because each chunk costs the receiver work."""
    bodies: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await read_head(reader)
            if b"chunked" in head:
                bodies.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(
                    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\nSum: 7\r\n\r\n"
                )
            else:
                bodies.append(await reader.readexactly(5))
                writer.write(OK)

    async with running_proxy(serve) as run:
        reply = await run.request(
            b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello"
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
            b"1\r\na\r\n1\r\nb\r\n1\r\nc\r\n0\r\nSum: 9\r\nAuthorization: x\r\n\r\n"
        )
        assert len(run.upstream.servers[0].pool.idle) == 1
    assert bodies == [b"hello", b"3\r\nabc\r\n0\r\nSum: 9\r\n\r\n"]
    assert reply == (
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n"
        b"3\r\nabc\r\n0\r\nSum: 7\r\n\r\n"
    )


async def test_h2c_upgrade_is_ignored_and_body_is_forwarded() -> None:
    heads: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await read_head(reader))
        heads.append(await reader.readexactly(3))
        writer.write(OK)

    async with running_proxy(serve) as run:
        reply = await run.request(
            b"POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\n"
            b"HTTP2-Settings: x\r\nContent-Length: 3\r\n\r\nabc"
        )
    assert reply.endswith(b"ok")
    assert b"pgrade" not in heads[0]
    assert heads[1] == b"abc"


@pytest.mark.parametrize("method", [b"LIST", b"PROPFIND", b"BASELINE-CONTROL", b"RPC_IN_DATA"])
async def test_unknown_method_is_forwarded(method: bytes) -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), Route(path="/*", methods=(method.decode(),), upstream="u")) as run:
        reader, writer = await run.connect()
        for _ in range(2):
            writer.write(method + b" / HTTP/1.1\r\nHost: a\r\n\r\n")
            assert (await read_head(reader)).startswith(b"HTTP/1.1 200 ")
            await reader.readexactly(2)
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert (await read_head(reader)).startswith(b"HTTP/1.1 404 ")
        writer.close()
    assert [head.split()[0] for head in seen] == [method] * 2


@pytest.mark.parametrize("body", [b"", b'{"Tty": true}'])
async def test_non_websocket_upgrade_is_tunneled(body: bytes) -> None:
    """The upgrade may follow a request body, as in `docker exec`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        assert b"connection: upgrade\r\nupgrade: tcp\r\ncontent-length: %d\r\n" % len(body) in head
        assert await reader.readexactly(len(body)) == body
        writer.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nhi")
        writer.write((await reader.readexactly(3)).upper())
        await writer.drain()

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        head = b"LIST /exec HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: %d\r\n\r\n"
        writer.write(head % len(body) + body)
        async with asyncio.timeout(10):
            assert b"\r\nupgrade: tcp\r\n" in await read_head(reader)
            writer.write(b"abc")
            assert await reader.read() == b"hiABC"
        writer.close()


async def test_cookie_headers_are_merged() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run:
        for more in (b"", b"Expect-It: no\r\nForwarded: for=x\r\n"):  # The fast path, then the full parser.
            await run.request(b"GET / HTTP/1.1\r\nCookie: a=1\r\nX: y\r\ncookie: b=2\r\n" + more + CLOSE + b"\r\n")
    assert all(head.lower().count(b"cookie:") == 1 and b"cookie: a=1; b=2\r\n" in head for head in seen)


async def test_100_continue_comes_from_upstream() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert b"Expect: 100-continue" in await read_head(reader)
        writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        assert await reader.readexactly(3) == b"abc"
        writer.write(OK)

    async with running_proxy(serve) as run:
        reader, writer = await run.connect()
        writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n")
        async with asyncio.timeout(10):
            assert await read_head(reader) == b"HTTP/1.1 100 Continue\r\n\r\n"
            writer.write(b"abc")
            assert await read_head(reader) == b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
        writer.close()


async def test_filter_can_reject_request_or_add_headers() -> None:
    class Key:
        ended_with = 0

        def on_request(self, exchange: Exchange) -> GatewayResponse | None:
            if exchange.header(b"key") != b"1":
                return GatewayResponse(401, "no key", (("www-authenticate", "Key"),))
            exchange.set_header(b"user", b"me")
            return None

        def on_request_end(self, exchange: Exchange, status: int) -> None:
            self.ended_with = status

    seen: list[bytes] = []
    key = Key()
    async with running_proxy(respond_with(OK, seen), filters=(key,)) as run:
        refused = await run.request(b"GET / HTTP/1.1\r\n" + CLOSE + b"\r\n")
        assert refused.startswith(b"HTTP/1.1 401 Unauthorized\r\n")
        assert b"www-authenticate: Key\r\n" in refused
        assert not seen
        assert (await run.request(b"GET / HTTP/1.1\r\nKey: 1\r\n" + CLOSE + b"\r\n")).endswith(b"ok")
    assert b"user: me\r\n" in seen[0]
    assert key.ended_with == 200


async def test_repeated_request_head_is_cached() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run:
        reader, writer = await run.connect()
        for path in (b"/a", b"/a", b"/a", b"/a", b"/b", b"/c"):
            writer.write(b"GET %b HTTP/1.1\r\nHost: a\r\nX: y\r\n\r\n" % path)
            await read_head(reader)
            assert await reader.readexactly(2) == b"ok"
        assert [known[:2] for known in run.proxy.plain_heads.whole_requests.values()] == [(b"GET", b"/a")]
        writer.close()
    assert [head.split()[1] for head in seen] == [b"/a"] * 4 + [b"/b", b"/c"]
    assert len({head.partition(b"\r\n")[2] for head in seen}) == 1


async def test_forwarded_headers_are_accepted_only_from_trusted_proxies() -> None:
    seen: list[bytes] = []
    forwarded = b"X-Forwarded-For: 6.6.6.6\r\nX-Forwarded-Proto: https\r\nForwarded: for=6.6.6.6\r\n"
    forwarded += b"X_Forwarded_For: 7.7.7.7\r\nx-forwarded_for: 7.7.7.7\r\n"  # Many servers treat `_` and `-` alike.
    forwarded += b"X-Real-IP: 6.6.6.6\r\nx-real_ip: 7.7.7.7\r\nX-Original-URL: /6.6.6.6\r\nX-Forwarded-Port: 443\r\n"
    for trusted in ("10.0.0.0/8", "127.0.0.0/8"):
        async with running_proxy(respond_with(OK, seen), trusted=trusted) as run:
            await run.request(b"GET / HTTP/1.1\r\n" + forwarded + CLOSE + b"\r\n")
    assert b"6.6.6.6" not in seen[0]
    assert b"7.7.7.7" not in seen[0] + seen[1]
    assert b"x-forwarded-for: 6.6.6.6, 127.0.0.1\r\n" in seen[1]
    assert b"x-forwarded-proto: https\r\n" in seen[1]
    assert (
        b'forwarded: for=6.6.6.6;host="shop.local:80";proto=https, for=127.0.0.1;host="shop.local:80";proto=https\r\n'
        in seen[1]
    )
    assert b"\r\nx-real-ip: 6.6.6.6\r\n" in seen[1]
    assert b"\r\nx-forwarded-port: 443\r\n" in seen[1]
    assert b"x-forwarded-port" not in seen[0]


@pytest.mark.parametrize(
    ("service", "trusted", "said", "hosts", "listens_here", "host"),
    [
        ("kv", "127.0.0.0/8", PROXIED, (), True, INTERNAL_HOST),
        ("kv", "127.0.0.0/8", PROXIED, (), False, INTERNAL_HOST),
        ("kv", "127.0.0.0/8", b"", (), True, PUBLIC),
        ("kv", "10.0.0.0/8", b"", (PUBLIC.decode(),), True, INTERNAL_HOST),
        ("kv", "10.0.0.0/8", PROXIED, (), True, None),
        ("kv", "10.0.0.0/8", PROXIED, (), False, PUBLIC),
        ("objects", "127.0.0.0/8", PROXIED, (), True, PUBLIC),
        ("shop", "127.0.0.0/8", PROXIED, (), True, PUBLIC),
    ],
)
async def test_verified_public_host_is_rewritten_for_builtin_services(
    service: str,
    trusted: str,
    said: bytes,
    hosts: tuple[str, ...],
    listens_here: bool,
    host: bytes | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("services.gateway.proxy.server.is_loopback", lambda _: listens_here)
    seen: list[bytes] = []
    route = Route(path="/*", hosts=hosts, upstream="u")
    async with running_proxy(respond_with(OK, seen), route, trusted=trusted, service=service) as run:
        reply = await run.request(b"GET / HTTP/1.1\r\nHost: %b\r\n%bConnection: close\r\n\r\n" % (PUBLIC, said))
    assert reply.startswith(b"HTTP/1.1 421 " if host is None else b"HTTP/1.1 200 ")
    assert [head.split(b"\r\n")[1] for head in seen] == ([] if host is None else [b"host: " + host])
    assert all(b"\r\nx-forwarded-host: %b\r\n" % PUBLIC in head for head in seen)
    assert not is_public_host(INTERNAL_HOST.decode())


@pytest.mark.parametrize("shared_port", [b"", b"1234"])
async def test_public_host_on_gateway_port_is_not_rewritten(shared_port: bytes) -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), trusted="127.0.0.0/8", service="kv") as run:
        run.proxy.other_ports = [1234]
        host = b"%b:%b" % (PUBLIC, shared_port or run.proxy.address.rpartition(":")[2].encode())
        await run.request(b"GET / HTTP/1.1\r\nHost: %b\r\n%bConnection: close\r\n\r\n" % (host, PROXIED))
    assert seen[0].split(b"\r\n")[1] == b"host: " + host, "the service refuses it"


async def test_forwarded_header_alone_is_honored() -> None:
    seen: list[bytes] = []
    forwarded = b'Forwarded: for="[2001:db8::1]:80";proto=https;host=a.test, for=10.0.0.9\r\n'
    async with running_proxy(respond_with(OK, seen), trusted="127.0.0.0/8") as run:
        await run.request(b"GET / HTTP/1.1\r\n" + forwarded + CLOSE + b"\r\n")
    head = seen[0].split(b"\r\n")
    assert {b"x-forwarded-proto: https", b"x-forwarded-host: a.test", b"x-real-ip: 10.0.0.9"} <= set(head)
    assert forwarded.strip() + b', for=127.0.0.1;host="a.test";proto=https' in [
        line.replace(b"forwarded", b"Forwarded") for line in head
    ]


@pytest.mark.parametrize(
    ("path", "target", "said", "trusted", "prefix"),
    [
        ("/shop/*", b"/shop/a/b?c", b"", "", b"/shop"),
        ("/shop/*", b"/shop", b"", "", b"/shop"),
        ("/{tenant}/v1/*", b"/a%20b/v1/", b"", "", b"/a%20b/v1"),
        ("/{tenant}/*", b"//evil.test/a", b"", "", b"/evil.test"),
        ("/{tenant}/*", b"/\\evil.test/a", b"", "", b"/evil.test"),
        ("/*", b"/a", b"", "", None),
        ("/shop/*", b"/shop/a", b"X-Forwarded-Prefix: /evil\r\n", "", b"/shop"),
        ("/*", b"/a", b"X-Forwarded-Prefix: /evil\r\n", "", None),
        ("/shop/*", b"/shop/a", b"X-Forwarded-Prefix: /outer/\r\n", "127.0.0.0/8", b"/outer/shop"),
        ("/*", b"/a", b"X-Forwarded-Prefix: /outer\r\n", "127.0.0.0/8", b"/outer"),
    ],
)
async def test_stripped_path_is_sent_as_x_forwarded_prefix(
    path: str, target: bytes, said: bytes, trusted: str, prefix: bytes | None
) -> None:
    seen: list[bytes] = []
    route = Route(path=path, rewrite="/*", upstream="u")
    async with running_proxy(respond_with(OK, seen), route, trusted=trusted or "10.0.0.0/8") as run:
        await run.request(b"GET %b HTTP/1.1\r\n%b%b\r\n" % (target, said, CLOSE))
    told = [line.partition(b": ")[2] for line in seen[0].split(b"\r\n") if line.startswith(b"x-forwarded-prefix:")]
    assert told == ([] if prefix is None else [prefix])


async def test_absolute_form_target_overrides_host_header() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), Route(path="/a", hosts=("b.test",), upstream="u")) as run:
        assert (await run.request(b"GET http://b.test/a HTTP/1.1\r\n" + CLOSE + b"\r\n")).endswith(b"ok")
        assert (await run.request(b"GET /a HTTP/1.1\r\n" + CLOSE + b"\r\n")).startswith(b"HTTP/1.1 404")
        assert (await run.request(b"OPTIONS * HTTP/1.1\r\n" + CLOSE + b"\r\n")).startswith(b"HTTP/1.1 400")
    assert seen[0].startswith(b"GET /a HTTP/1.1\r\nhost: b.test\r\n")


@pytest.mark.parametrize(
    ("path", "status"),
    [
        (b"/admin/a", 403),
        (b"/admin;x/a", 400),
        (b"/admin%3Bx/a", 400),
        (b"/admin%2fa", 400),
        (b"/admin%252fa", 400),
        (b"/%2Fadmin/a", 400),
        (b"/;/admin/a", 400),
        (b"/admin\\a", 400),
        (b"/Admin/a", 400),
        (b"/one/", 403),
        (b"/admin%00", 400),
        (b"/admin%00.png", 400),
        (b"/admin%20/a", 400),
        (b"/%09admin%a0", 400),
        (b"/admin.", 400),
        (b"/admin./a", 400),
        (b"/admin%3fa", 400),
        (b"/admin%2523", 400),
        (b"/", 403),
        (b"/Public/a%2Fadmin;x", 200),
        (b"/open/", 200),
        (b"/open./a%20b%00", 200),
        (b"/Other/admin/", 200),
    ],
)
async def test_ambiguous_path_cannot_bypass_access_rules(path: bytes, status: int) -> None:
    guarded = [
        Route(path=each, upstream="u", networks=NetworkOptions(deny=("127.0.0.0/8",)))
        for each in ("/admin/*", "/one", "/*")
    ]
    routes = [Route(path=each, upstream="u") for each in ("/Public/*", "/open/", "/{any}/*")]
    async with running_proxy(respond_with(OK), *guarded, *routes) as run:
        reply = await run.request(b"GET %b HTTP/1.1\r\n%b\r\n" % (path, CLOSE))
    assert reply.startswith(b"HTTP/1.1 %d " % status), reply


async def test_ambiguous_path_cannot_bypass_rate_limit() -> None:
    login = Route(path="/login", upstream="u", rate_limits=(RateLimitOptions(quota=1),))
    async with running_proxy(respond_with(OK), login, Route(path="/*", upstream="u")) as run:
        for path, status in ((b"/login", 200), (b"/login", 429), (b"/Login", 400), (b"/login/", 429), (b"/Other", 200)):
            reply = await run.request(b"GET %b HTTP/1.1\r\n%b\r\n" % (path, CLOSE))
            assert reply.startswith(b"HTTP/1.1 %d " % status), reply


@settings(max_examples=40, deadline=None)
@given(st.lists(st.sampled_from([b"GET / HTTP/1.1\r\n", b"Host: a\r\n", b"\r\n", b"Content-Length: 2\r\n", b"ok", b"0",
    b"Transfer-Encoding: chunked\r\n", b"Upgrade: websocket\r\n", b"Connection: upgrade\r\n", b"\x00", b"5\r\n"]),
    max_size=12))  # fmt: skip
def test_arbitrary_bytes_get_response_or_disconnect(pieces: list[bytes]) -> None:
    async def talk() -> None:
        limits = HttpLimits(header_bytes_max=2000, receive_s_max=0.0, idle_s_max=0.0)
        async with running_proxy(respond_with(OK), limits=limits) as run:
            reader, writer = await run.connect()
            writer.write(b"".join(pieces))
            with suppress(OSError):  # The proxy may already have closed the idle connection.
                writer.write_eof()
            reply = b""
            async with asyncio.timeout(10):
                with suppress(ConnectionResetError):  # An idle connection is closed even if bytes are in flight.
                    reply = await reader.read()
            writer.close()
            assert reply == b"" or reply.startswith(b"HTTP/1.1 ")

    async def talk_without_pauses() -> None:
        with pause_free_time():
            await talk()

    asyncio.run(talk_without_pauses())


async def test_unreachable_server_causes_no_failed_requests() -> None:
    async with running_proxy(respond_with(OK, []), addresses=(f"127.0.0.1:{free_port()}",)) as run:
        replies = [
            await run.request(b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n") for _ in range(200)
        ]
    assert {reply.split()[1] for reply in replies} == {b"200"}


async def test_cached_and_uncached_heads_are_forwarded_identically() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen)) as run:
        for _ in range(2):
            reader, writer = await run.connect()
            async with asyncio.timeout(10):
                for target in (b"/a", b"/b?c=d", b"/a"):
                    writer.write(b"GET %b HTTP/1.1\r\nHost: a\r\nX-Mine: 1\r\n\r\n" % target)
                    assert await reader.readexactly(len(OK)) == OK
                # An extra header, a partial head, and two pipelined requests.
                writer.write(b"GET /c HTTP/1.1\r\nX: 1\r\nHost: a\r\nX-Mine: 1\r\n\r\n")
                assert await reader.readexactly(len(OK)) == OK
                writer.write(b"GET /d HTTP/1.1\r\nHost: a\r\nX-Mi")
                await writer.drain()
                writer.write(b"ne: 1\r\n\r\n")
                assert await reader.readexactly(len(OK)) == OK
                writer.write(b"GET /e HTTP/1.1\r\nHost: a\r\nX-Mine: 1\r\n\r\n" * 2)
                assert await reader.readexactly(2 * len(OK)) == OK * 2
            writer.close()
    first = seen[:7]
    second = seen[7:]
    assert first == second
    assert [head.split()[1] for head in first] == [b"/a", b"/b?c=d", b"/a", b"/c", b"/d", b"/e", b"/e"]
    assert len({head.partition(b"\r\n")[2] for head in first}) == 2


async def test_cached_headers_do_not_bypass_validation() -> None:
    """A cached header block is used only if it follows exactly one request line and completes the request."""
    seen: list[bytes] = []
    get = b"GET / HTTP/1.1\r\n"
    for first in (get, b"\r\n" + get):
        async with running_proxy(respond_with(OK, seen)) as run:
            reader, writer = await run.connect()
            writer.write(first + b"Host: a\r\n\r\n")
            async with asyncio.timeout(10):
                await reader.readexactly(len(OK))
            for tricky in (
                b"CONNECT a:1 HTTP/1.1\r\n",
                b"GET / HTTP/1.1\n",
                get + get,
                b"GET a HTTP/1.1\r\n",
            ):
                reply = await run.request(tricky + b"Host: a\r\n\r\n")
                assert reply.startswith((b"HTTP/1.1 400", b"HTTP/1.1 405")), (tricky, reply)
            writer.close()
    assert len(seen) == 2


async def test_half_initialized_connection_does_not_stop_sweep() -> None:
    async with running_proxy(respond_with(OK)) as run:
        run.proxy._accept()
        for _ in range(2):
            swept_s = run.proxy.now_s
            await until(lambda swept_s=swept_s: run.proxy.now_s > swept_s)  # type: ignore[misc]


async def test_cached_routing_decision_is_not_reused_for_different_request() -> None:
    seen: list[bytes] = []
    routes = (
        Route(path="/a", rewrite="/get", methods=("GET",), upstream="u"),
        Route(path="/a", rewrite="/other", upstream="u"),
        Route(path="/a", rewrite="/host", hosts=("b.test",), upstream="u"),
    )
    special = Route(path="/a", rewrite="/special", headers={"X": "1"}, upstream="u")
    asked = [(b"GET", b"a", b""), (b"PUT", b"a", b""), (b"GET", b"b.test", b""), (b"GET", b"a", b"X: 1\r\n")] * 2
    for more, expected in (((), b"/get /other /host /get"), ((special,), b"/get /other /host /special")):
        seen.clear()
        async with running_proxy(respond_with(OK, seen), *routes, *more) as run:
            for method, host, field in asked:
                await run.request(b"%b /a HTTP/1.1\r\nHost: %b\r\n%bConnection: close\r\n\r\n" % (method, host, field))
        assert [head.split()[1] for head in seen] == expected.split() * 2


async def test_routing_decision_cache_is_bounded() -> None:
    async with running_proxy(respond_with(OK)) as run:
        decisions = run.proxy.routing.decisions
        await run.request(b"GET /%b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" % (b"a" * DECISION_BYTES_MAX))
        assert not decisions
        decisions.update({(b"GET", b"a", b"/%d" % number): decisions for number in range(DECISIONS_MAX)})  # type: ignore[misc]
        await run.request(b"GET /b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        assert len(decisions) <= DECISIONS_MAX
        await until(lambda: len(decisions) < DECISIONS_MAX)
        await run.request(b"GET /b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        assert list(decisions) == [(b"GET", b"a", b"/b")]
