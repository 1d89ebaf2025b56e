"""Routes that accept stored users, through a running proxy."""

from base64 import b64encode
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest

from cluster.users.access import AccessControl
from cluster.users.authenticator import Authenticator
from cluster.users.logins import PasswordLogins
from net.http import HttpLimits
from runtime.real import SystemClock, SystemRandomness
from services.gateway.auth.api_keys import ApiKey, make_key
from services.gateway.auth.options import AuthOptions
from services.gateway.auth.providers import AuthProviders
from services.gateway.caching.options import CacheOptions
from services.gateway.operations.user_import import import_api_key
from services.gateway.routing.route import Route
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.cluster.users.test_access import KEY, Store
from tests.unit.services.gateway.proxy import local_proxy

ROUTES = (
    Route(path="/*", upstream="u", auth=AuthOptions(users=True, headers={"x-user": "sub"}), cache=CacheOptions()),
    Route(path="/orders", upstream="u", auth=AuthOptions(users=True, roles=("scope.root",))),
    Route(path="/open", upstream="u", cache=CacheOptions()),
)
CACHEABLE = b"HTTP/1.1 200 OK\r\ncache-control: max-age=9999\r\ncontent-length: 0\r\n\r\n"
BASIC = f"authorization: Basic {b64encode(b'ann:secret').decode()}"


@dataclass
class Gateway:
    proxy: local_proxy.LocalProxy
    store: Store
    upstream_heads: list[bytes]

    async def send(self, line: str, *headers: str) -> int:
        reader, writer = await self.proxy.connect()
        try:
            writer.write("\r\n".join([f"{line} HTTP/1.1", "host: a", *headers, "connection: close", "", ""]).encode())
            return int((await reader.readuntil(b"\r\n\r\n")).split()[1])
        finally:
            writer.close()


@pytest.fixture
async def gateway(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Gateway]:
    store = Store()
    heads = list[bytes]()
    # Routes must check users even if the gateway's admin port does not require them.
    store.access = AccessControl("gateway", [KEY], SystemClock(), is_required=False)
    store.access.install(store.directory)
    users = SimpleNamespace(access=store.access, logins=PasswordLogins(store.access, SystemRandomness()))
    monkeypatch.setattr(local_proxy, "AuthProviders", partial(AuthProviders, users=users))  # type: ignore[arg-type]
    serve = local_proxy.respond_with(CACHEABLE, heads)
    pipeline = new_pipeline(authenticator=Authenticator(store.access, users.logins))
    async with local_proxy.running_proxy(serve, *ROUTES, limits=HttpLimits(), pipeline=pipeline) as proxy:
        yield Gateway(proxy, store, heads)


async def test_upstream_receives_the_name_and_no_credentials(gateway: Gateway) -> None:
    credentials = BASIC, f"authorization: Bearer {gateway.store.token}"
    for header in credentials:
        assert await gateway.send("GET /", header, "x-user: root") == 200
        head = gateway.upstream_heads.pop()
        assert b"x-user: ann\r\n" in head
        assert b"root" not in head
        assert b"authorization" not in head
    assert await gateway.send("POST /", BASIC, "sec-fetch-site: cross-site", "content-length: 0") == 403
    gateway.store.commit(lambda change: change.remove_user("ann"))
    for header in (*credentials, "accept: */*"):
        assert await gateway.send("GET /", header) == 401


async def test_roles_and_imported_api_keys(gateway: Gateway) -> None:
    key, digest = make_key("shop", SystemRandomness())
    gateway.store.commit(partial(import_api_key, "key-shop", ApiKey(digest, ("root",))), "gateway")
    assert await gateway.send("GET /orders", f"authorization: Bearer {key}") == 200
    assert await gateway.send("GET /orders", BASIC) == 403


@pytest.mark.parametrize("header", [BASIC, "x-consul-token: t", "token: t"])
async def test_authenticated_responses_are_not_cached(gateway: Gateway, header: str) -> None:
    assert await gateway.send("GET /open", header) == await gateway.send("GET /open") == 200
    assert len(gateway.upstream_heads) == 2


@pytest.mark.parametrize("is_recording", [False, True])
async def test_denials_are_audited_once(gateway: Gateway, is_recording: bool) -> None:
    entries: list[tuple[str, ...]] = []
    gateway.store.access.audit.record = lambda *fields: entries.append(fields)
    recorder = Recorder(gateway.proxy.proxy.pipeline if is_recording else new_pipeline())
    assert await gateway.send("GET /a", BASIC) == 200
    assert await gateway.send("GET /orders?token=1", BASIC) == 403
    assert await gateway.send("GET /a") == 401
    assert await gateway.send("GET /a", "authorization: Bearer guess") == 401
    assert [(event, user, *rest) for event, user, _, *rest in entries] == [
        ("request denied", "ann", "GET /orders", "http", "GET"),
        ("request denied", "anonymous", "GET /a", "http", "GET"),
        ("login failed", "", "token"),
    ]
    expected = [
        ("ann", "ok", ""),
        ("ann", "denied", "this route requires one of the roles: scope.root"),
        ("", "denied", "credentials are required"),
        ("", "denied", "authentication failed"),
    ]
    assert [(each.user, each.outcome, each.denial) for each in recorder.requests] == expected * is_recording
