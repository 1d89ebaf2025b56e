from pathlib import Path

import pytest

from net.http import HttpLimits
from runtime.real import EventLoopNet, SystemRandomness
from services.gateway.auth.api_keys import make_key
from services.gateway.auth.options import AuthOptions
from services.gateway.limits.keys import key_function
from services.gateway.limits.options import RateLimitOptions
from services.gateway.limits.rates import LimiterRegistry
from services.gateway.proxy.downstream import DownstreamConnection
from services.gateway.proxy.exchange import Exchange
from services.gateway.proxy.heads import RequestHead
from services.gateway.proxy.server import Proxy
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, respond_with, running_proxy
from tests.unit.services.gateway.proxy.test_requests import OK
from tests.unit.services.gateway.stopped_clock import StoppedClock


async def get(run: LocalProxy, path: bytes, fields: bytes = b"") -> bytes:
    """Sends a GET request and returns the response in lower case."""
    return (
        await run.request(b"GET %b HTTP/1.1\r\nhost: localhost\r\n%bconnection: close\r\n\r\n" % (path, fields))
    ).lower()


async def test_responses_include_ratelimit_and_retry_after_headers() -> None:
    clock = StoppedClock()
    few = Route(path="/few", upstream="u", rate_limits=(RateLimitOptions(quota=2, burst=3),))
    async with running_proxy(respond_with(OK, []), few, Route(path="/*", upstream="u"), clock=clock) as run:
        for left in (2, 1, 0):
            reply = await get(run, b"/few")
            assert reply.startswith(b"http/1.1 200")
            assert b'\r\nratelimit-policy: "address-1s";q=2;w=1\r\n' in reply
            assert b'\r\nratelimit: "address-1s";r=%d;t=' % left in reply
        refused = await get(run, b"/few")
        assert refused.startswith(b"http/1.1 429")
        assert b"\r\nretry-after: 1\r\n" in refused
        assert b'\r\nratelimit-policy: "address-1s";q=2;w=1\r\n' in refused
        assert b'\r\nratelimit: "address-1s";r=0;t=2\r\n' in refused
        assert b"ratelimit" not in await get(run, b"/many")
        run.advance_clock(0.5)
        assert (await get(run, b"/few")).startswith(b"http/1.1 200")


async def test_all_limits_of_a_route_apply() -> None:
    both = (
        RateLimitOptions(quota=2, window_s=60, by="header:x-api-key", algorithm="sliding_window"),
        RateLimitOptions(quota=5, window_s=60, by="route"),
    )
    async with running_proxy(
        respond_with(OK, []), Route(path="/*", upstream="u", rate_limits=both), clock=StoppedClock()
    ) as run:
        statuses = [(await get(run, b"/", b"x-api-key: %d\r\n" % key))[9:12] for key in (1, 1, 1, 2, 2, 2, 3, 3)]
        assert statuses == [b"200", b"200", b"429", b"200", b"200", b"429", b"200", b"429"]
        assert b'"header:x-api-key-60s";q=2;w=60, "route-60s";q=5;w=60' in await get(run, b"/")


async def test_address_limit_covers_failed_auth_and_principal_has_own_limit(tmp_path: Path) -> None:
    key, digest = make_key("ci", SystemRandomness())
    (tmp_path / "keys.toml").write_text(f'[ci]\nsha256 = "{digest}"\n')
    limits = RateLimitOptions(quota=1, window_s=60, by="principal"), RateLimitOptions(quota=4, window_s=60)
    route = Route(path="/*", upstream="u", auth=AuthOptions(api_keys="x-api-key"), rate_limits=limits)
    async with running_proxy(respond_with(OK, []), route, api_keys_file=str(tmp_path / "keys.toml")) as run:
        shown = ("guess", key, key, "guess", "guess", key)
        replies = [await get(run, b"/", f"x-api-key: {each}\r\n".encode()) for each in shown]
        assert [reply[9:12] for reply in replies] == [b"401", b"200", b"429", b"401", b"429", b"429"]
        assert b'\r\nratelimit: "address-60s";r=2;' in replies[1]
        assert b'\r\nratelimit: "principal-60s";r=0;' in replies[1]


async def test_leaky_bucket_paces_requests() -> None:
    """At ten requests per second, the third is forwarded after 0.2 s."""
    paced = RateLimitOptions(quota=10, algorithm="leaky_bucket")
    async with running_proxy(respond_with(OK, []), Route(path="/*", upstream="u", rate_limits=(paced,))) as run:
        begun_s = run.proxy.clock.monotonic_s()
        for _ in range(3):
            assert (await get(run, b"/")).startswith(b"http/1.1 200")
        assert run.proxy.clock.monotonic_s() - begun_s >= 0.19


@pytest.mark.parametrize(
    ("by", "host", "principal", "key"),
    [
        ("address", "192.0.2.7", "", "192.0.2.7"),
        ("address", "2001:db8:1:2:3:4:5:6", "", "2001:db8:1:2::/64"),
        ("address", "fe80::1%eth0", "", "fe80::/64"),
        ("route", "192.0.2.7", "ann", ""),
        ("principal", "192.0.2.7", "", "192.0.2.7"),
        ("header:x-key", "192.0.2.7", "", "192.0.2.7"),
    ],
)
def test_rate_limit_key_selection(by: str, host: str, principal: str, key: str) -> None:
    assert key_function(by)(exchange(host, principal)) == key


def test_principal_and_header_keys_are_hashed() -> None:
    keys = {
        key_function("principal")(exchange("192.0.2.7", "ann")),
        key_function("principal")(exchange("192.0.2.7", "bob")),
        key_function("header:x-key")(exchange("192.0.2.7", key=b"secret" * 1000)),
        key_function("header:x-key")(exchange("192.0.2.7", key=b"ann")),
    }
    # Keys are fixed-length digests. The principal "ann" and the header value "ann" have the same digest.
    assert sorted(len(key) for key in keys) == [32, 32, 32]


def exchange(host: str, principal: str = "", key: bytes | None = None) -> Exchange:
    client = DownstreamConnection(Proxy(EventLoopNet(), StoppedClock(), "127.0.0.1:0", HttpLimits()))
    client.host = host
    made = Exchange(client, b"GET", b"/", RequestHead([(b"x-key", key)] if key is not None else []))
    made.principal = principal
    return made


def test_unchanged_limiter_survives_reload() -> None:
    limiters = LimiterRegistry(are_shared=True)
    options = RateLimitOptions(quota=5)
    limiter = limiters.get_or_create("/a", options)
    assert limiters.get_or_create("/a", RateLimitOptions(quota=5)) is limiter
    assert limiters.get_or_create("/a", RateLimitOptions(quota=6)) is not limiter
    assert limiters.get_or_create("/b", options) is not limiter
    assert len(limiters.shared_limiters) == 1


def test_duplicate_limit_names_are_rejected() -> None:
    with pytest.raises(ValueError, match="two of them"):
        Route(path="/", upstream="u", rate_limits=(RateLimitOptions(quota=1), RateLimitOptions(quota=2)))


@pytest.mark.parametrize(
    ("fields", "fault"),
    [({"by": "cookie"}, "by"), ({"by": "header:A"}, "by"), ({"burst": 2, "algorithm": "fixed_window"}, "burst")],
)
def test_invalid_options_are_rejected(fields: dict[str, str], fault: str) -> None:
    with pytest.raises(ValueError, match=fault):
        RateLimitOptions(quota=1, **fields)  # type: ignore[arg-type]
