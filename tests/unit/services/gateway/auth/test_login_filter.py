"""Single sign-on through a running proxy."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from net.http import HttpLimits
from services.gateway.auth.options import AuthOptions
from services.gateway.caching.options import CacheOptions
from services.gateway.routing.document import InvalidRouteFile, parse_routes
from services.gateway.routing.route import Route
from tests.unit.cluster.oidc.fake_provider import OPTIONS, CookieJar, FakeProvider
from tests.unit.cluster.oidc.test_login import random_groups
from tests.unit.services.gateway.http2.client import http2_client
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, respond_with, running_proxy

AUTH = AuthOptions(login="sso", headers={"x-user": "sub", "x-roles": "roles"})
ROUTES = (
    Route(path="/*", upstream="u", auth=AUTH, cache=CacheOptions()),
    Route(path="/admin", upstream="u", auth=AuthOptions(login="sso", roles=("admin",))),
    Route(path="/keys", upstream="u", auth=AuthOptions(login="sso", api_keys="x-api-key")),
    Route(path="/public", upstream="u"),
)
CACHEABLE = b"HTTP/1.1 200 OK\r\ncache-control: public, max-age=9999\r\nvary: cookie\r\ncontent-length: 0\r\n\r\n"
UPGRADE = ("connection: upgrade, close", "upgrade: websocket")


@dataclass
class Gateway:
    proxy: LocalProxy
    provider: FakeProvider
    upstream_heads: list[bytes]

    async def send(self, line: str, jar: CookieJar, *headers: str) -> tuple[int, dict[str, str]]:
        lines = [f"{line} HTTP/1.1", "host: shop.test", f"cookie: theme=dark; {jar}", *headers, "connection: close"]
        reader, writer = await self.proxy.connect()
        try:
            writer.write("\r\n".join([*lines, "", ""]).encode())
            status, *rest = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        finally:
            writer.close()
        fields = [(name.lower(), value) for name, _, value in (each.partition(": ") for each in rest)]
        jar.store(fields)
        return int(status.split()[1]), dict(fields)

    async def log_in(self, **claims: object) -> CookieJar:
        jar = CookieJar()
        self.provider.claims = claims
        _, headers = await self.send("GET /orders", jar, "sec-fetch-mode: navigate")
        status, headers = await self.send(f"GET /oidc/callback?{self.provider.authorize(headers['location'])}", jar)
        assert (status, headers["location"]) == (303, "https://shop.test/orders")
        return jar


@pytest.fixture
async def gateway(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Gateway]:
    provider = FakeProvider(monkeypatch)
    heads = list[bytes]()
    serve = respond_with(CACHEABLE, heads)
    logins = {"sso": OPTIONS}
    async with running_proxy(serve, *ROUTES, limits=HttpLimits(), clock=provider.clock, logins=logins) as proxy:
        yield Gateway(proxy, provider, heads)


async def test_only_navigations_are_redirected(gateway: Gateway) -> None:
    assert (await gateway.send("GET /", CookieJar(), "accept: text/html"))[0] == 303
    assert (await gateway.send("GET /", CookieJar(), "accept: text/html", "sec-fetch-mode: cors"))[0] == 401
    assert (await gateway.send("POST /", CookieJar(), "sec-fetch-mode: navigate"))[0] == 401
    assert (await gateway.send("GET /", CookieJar(), "accept: text/html", *UPGRADE))[0] == 401
    assert not gateway.upstream_heads


async def test_upstream_receives_each_identity_and_no_cookie(gateway: Gateway) -> None:
    for user in ("alice", "bob"):
        jar = await gateway.log_in(sub=user)
        for more in ((), UPGRADE):
            assert (await gateway.send("GET /", jar, "x-user: root", "X_Roles: root", *more))[0] == 200
            head = gateway.upstream_heads.pop()
            assert f"x-user: {user}\r\nx-roles: read\r\n".encode() in head
            assert b"cookie: theme=dark\r\n" in head
            assert b"root" not in head
        await gateway.send("GET /public", jar, "x-user: root")
        head = gateway.upstream_heads.pop()
        assert b"root" not in head
        assert b"orrery-sso" not in head


async def test_http2_with_split_cookies(gateway: Gateway) -> None:
    jar = await gateway.log_in()
    start = ((b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"shop.test"), (b":path", b"/"))
    async with http2_client(gateway.proxy.proxy.address) as client:
        assert (await client.request(start)).status == b"401"
        fields = (*start, (b"cookie", b"a=b"), (b"cookie", str(jar).encode()), (b"x-user", b"root"))
        assert (await client.request(fields)).status == b"200"
    (head,) = gateway.upstream_heads
    assert b"cookie: a=b\r\n" in head
    assert b"x-user: alice\r\n" in head
    assert b"root" not in head
    assert b"orrery-sso" not in head


async def test_roles_origins_expiry_and_logout(gateway: Gateway) -> None:
    user = await gateway.log_in()
    admin = await gateway.log_in(groups=["operators"])
    assert [(await gateway.send("GET /admin", jar))[0] for jar in (user, user, admin)] == [403, 403, 200]
    assert (await gateway.send("GET /keys", user))[0] == 200
    assert (await gateway.send("GET /keys", user, "x-api-key: wrong"))[0] in (401, 503)
    for line, more in (("POST /", ()), ("POST /oidc/logout", ()), ("GET /", UPGRADE)):
        assert (await gateway.send(line, user, "origin: https://other.test", *more))[0] == 403
    assert (await gateway.send("POST /oidc/logout", user, "origin: https://shop.test"))[0] == 200
    assert (await gateway.send("GET /", user))[0] == 401
    gateway.proxy.advance_clock(OPTIONS.session_s)
    assert (await gateway.send("GET /admin", admin))[0] == 401


@pytest.mark.parametrize(
    ("path", "auth", "error"),
    [
        ("/*", 'login = "other"', "there is no 'other'"),
        ("/*", 'login = "sso", roles = ["admin"]', "role 'admin' is not defined"),
        ("/*", 'login = "sso", headers = {x-team = "team"}', "add the claim 'team'"),
        ("/*", 'login = "sso", scopes = ["a"]', "roles restrict users"),
        ("/*", 'login = "sso", api_keys = "x-key", roles = ["a"]', "roles restrict users"),
        ("/shop/*", 'login = "sso"', "no route with this login matches /callback"),
    ],
)
def test_invalid_route_files(path: str, auth: str, error: str) -> None:
    login = '[logins.sso]\nissuer = "https://a.test"\nclient_id = "a"\nredirect_url = "https://b.test/callback"\n'
    with pytest.raises(InvalidRouteFile, match=error):
        parse_routes(f'{login}[[routes]]\npath = "{path}"\nanswer = {{}}\nauth = {{{auth}}}')


async def test_session_with_400_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    provider = FakeProvider(monkeypatch)
    heads = list[bytes]()
    groups = random_groups(400)
    route = Route(path="/*", upstream="u", auth=AuthOptions(login="sso", headers={"x-groups": "groups"}))
    serve = respond_with(CACHEABLE, heads)
    logins = {"sso": replace(OPTIONS, claims=("groups",))}
    async with running_proxy(serve, route, limits=HttpLimits(), clock=provider.clock, logins=logins) as proxy:
        gateway = Gateway(proxy, provider, heads)
        assert (await gateway.send("GET /", await gateway.log_in(groups=groups)))[0] == 200
    assert f"x-groups: {','.join(groups)}\r\n".encode() in heads[0]
    assert b"cookie: theme=dark\r\n" in heads[0]
