"""The cluster's credentials at applications, through a running proxy."""

from base64 import b64encode
from functools import partial

import pytest

from net.http import HttpLimits
from runtime.real import SystemClock
from services.gateway.auth.providers import AuthProviders
from services.gateway.caching.options import CacheOptions
from services.gateway.routing.route import Route
from services.gateway.upstreams.mirror import MirrorOptions
from services.gateway.upstreams.split import SplitOptions
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.gateway.proxy import local_proxy
from tests.waiting import until


def basic(credentials: str) -> str:
    return f"Authorization: Basic {b64encode(credentials.encode()).decode()}"


@pytest.mark.parametrize(
    ("service", "forwards", "is_forwarded"),
    [("shop", None, False), ("shop", True, True), ("registry", None, True), ("", None, True), ("", False, False)],
)
async def test_applications_receive_only_their_own_credentials(
    monkeypatch: pytest.MonkeyPatch, service: str, forwards: bool | None, is_forwarded: bool
) -> None:
    users = LocalUsers("gateway", SystemClock())
    heads = list[bytes]()
    users.set_user("ann")
    token = users.commit(lambda change: change.add_token("ann"))[1]
    monkeypatch.setattr(local_proxy, "AuthProviders", partial(AuthProviders, users=users))  # type: ignore[arg-type]
    serve = local_proxy.respond_with(b"HTTP/1.1 204 No Content\r\n\r\n", heads)
    route = Route(path="/*", upstream="u", forwards_credentials=forwards)
    ours = [f"Authorization: Bearer {token}", f"X-Consul-Token:  {token} ", basic(f"ann:{token}"), basic("ann:secret")]
    ours += [f"Grpc-Metadata-{name}: {token}" for name in ("Authorization", "Token")]
    theirs = "Authorization: Bearer a.b.c", basic("ann:password of the shop"), basic("bob:secret"), "Token: 1"
    async with local_proxy.running_proxy(serve, route, service=service, limits=HttpLimits()) as proxy:
        for header in (*ours, *theirs) * 2:
            await proxy.request(f"GET / HTTP/1.1\r\nhost: localhost\r\n{header}\r\nconnection: close\r\n\r\n".encode())
            assert (header.split()[-1].encode() in heads.pop()) == (is_forwarded or header in theirs), header
        for name in ("token", "%74oken", "t%6Fke%6e"):
            target = f"/?{name}=1&{name}={token}&a=b"
            await proxy.request(f"GET {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n".encode())
            assert heads.pop().split()[1].decode() == (target if is_forwarded else f"/?{name}=1&a=b")


@pytest.mark.parametrize("cache", [None, CacheOptions()])
@pytest.mark.parametrize("setting", ["split", "mirror"])
@pytest.mark.parametrize(
    ("main", "forwards", "other", "receives", "entitled"),
    [
        ("kv", None, "canary", None, {"main"}),
        ("", None, "canary", None, {"main"}),
        ("shop", True, "canary", None, {"main"}),
        ("shop", True, "canary", True, {"main", "other"}),
        ("shop", None, "kv", None, {"other"}),
        ("kv", None, "", False, {"main"}),
        ("kv", False, "canary", True, set()),
    ],
)
async def test_each_upstream_of_a_route_needs_its_own_entitlement(
    monkeypatch: pytest.MonkeyPatch,
    cache: CacheOptions | None,
    setting: str,
    main: str,
    forwards: bool | None,
    other: str,
    receives: bool | None,
    entitled: set[str],
) -> None:
    users = LocalUsers("gateway", SystemClock())
    users.set_user("ann")
    token = users.commit(lambda change: change.add_token("ann"))[1]
    monkeypatch.setattr(local_proxy, "AuthProviders", partial(AuthProviders, users=users))  # type: ignore[arg-type]
    heads: dict[str, list[bytes]] = {"main": [], "other": []}
    reply = b"HTTP/1.1 204 No Content\r\n\r\n"
    serve = {side: local_proxy.respond_with(reply, seen) for side, seen in heads.items()}
    route = Route(
        path="/*",
        upstream="u",
        forwards_credentials=forwards,
        cache=cache,
        split=SplitOptions(shares={"v": 1.0}) if setting == "split" else None,
        mirror=MirrorOptions(upstream="v") if setting == "mirror" else None,
    )
    sides = ["other"] if setting == "split" else ["main", "other"]
    own = "Authorization: Bearer a.b.c"
    async with (
        local_proxy.running_proxy(serve["other"], service=other, receives_credentials=receives) as second,
        local_proxy.running_proxy(
            serve["main"], route, service=main, limits=HttpLimits(), others={"v": second.upstream}
        ) as proxy,
    ):
        for header in (f"Authorization: Bearer {token}", basic("ann:secret"), basic("ann:secret"), own):
            await proxy.request(f"GET / HTTP/1.1\r\nhost: localhost\r\n{header}\r\nconnection: close\r\n\r\n".encode())
            await until(lambda: all(heads[side] for side in sides))
            for side in sides:
                assert (header.split()[-1].encode() in heads[side].pop()) == (side in entitled or header == own), side
