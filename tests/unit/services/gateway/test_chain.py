"""Tests combinations of route options."""

from typing import Any

import pytest

from cluster.discovery import StaticSource
from net.http import HttpLimits
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway import chain as chains
from services.gateway.auth.providers import AuthProviders
from services.gateway.chain import ChainContext, build_route_chains
from services.gateway.proxy.exchange import Exchange, ProxyInterface
from services.gateway.proxy.heads import RequestHead
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.document import InvalidRouteFile, parse_routes
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80"]
balancing = {method = "sticky", cookie = "server"}
[upstreams.next]
addresses = ["c:80"]
breaker = {consecutive_failures = 2, open_s = 10}
[[routes]]
path = "/*"
upstream = "shop"
split = {shares = {next = 0.0}, header = "x-side"}
"""


def test_a_breaker_guards_one_side_of_a_split() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["c"].status = 500
        assert [(await deployment.request(headers={"x-side": "next"})).status for _ in range(4)] == [500, 500, 503, 503]
        assert [(await deployment.request()).status for _ in range(4)] == [200] * 4

    run_scenario(ROUTES, "abc", scenario)


def test_sticky_session_moves_only_when_server_fails() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        first = await deployment.request()
        cookie = str(first.headers.get("set-cookie"))
        assert cookie.startswith("server=")
        assert "HttpOnly" in cookie
        brought = {"cookie": cookie.partition(";")[0]}
        again = [await deployment.request(headers=brought) for _ in range(10)]
        assert {reply.body for reply in again} == {first.body}
        assert not any(reply.headers.get("set-cookie") for reply in again)
        deployment[first.body.decode().strip()].status = 503
        moved = await deployment.request(headers=brought)
        assert moved.body != first.body
        assert moved.headers.get("set-cookie") not in (None, cookie)

    run_scenario(ROUTES, "abc", scenario)


def test_a_client_stays_on_its_side_of_a_split() -> None:
    """Otherwise a new release's pages would load scripts from the old release, and socket.io sessions would break."""
    routes = ROUTES.replace('next = 0.0}, header = "x-side"', 'next = 0.5}, cookie = "side"')

    async def scenario(deployment: SimDeployment) -> None:
        sides = set()
        for _ in range(20):
            first = await deployment.request()
            cookie = next(each for each in first.headers.get_all("set-cookie") if each.startswith("side="))
            side = cookie.partition(";")[0]
            sides.add(side)
            again = [await deployment.request(headers={"cookie": side}) for _ in range(5)]
            assert {reply.body.strip() == b"c" for reply in (first, *again)} == {side == "side=next"}
            assert not any("side=" in str(reply.headers.fields) for reply in again)
        assert sides == {"side=shop", "side=next"}
        assert "side=" in str((await deployment.request(headers={"cookie": "side=gone"})).headers.fields)

    run_scenario(routes, "abc", scenario)


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (("next = 0.0", "nxt = 0.0"), "line 11: .* split: there is no 'nxt'"),
        (("next = 0.0", "shop = 0.5"), "line 11: .* split: 'shop' is the route's upstream"),
        (("next = 0.0", "next = 1.5"), "line 11: .* split: "),
        ((', cookie = "server"', ""), "line 4: .* balancing: sticky needs the name"),
        (("open_s = 10", "opens = 10"), "line 7: .* breaker: .*opens"),
        (("split =", 'retries = {backoff = "linear"}\\nsplit ='), "line 11: .* retries: backoff has no effect"),
        (("split =", 'mirror = {upstream = "x"}\\nsplit ='), "line 11: .* mirror: there is no 'x'"),
    ],
)
def test_option_errors_include_line_numbers(change: tuple[str, str], fault: str) -> None:
    with pytest.raises(InvalidRouteFile, match=fault):
        parse_routes(ROUTES.replace(*change).replace("\\n", "\n"))


EVERYTHING = """
[upstreams.shop]
addresses = ["a:80"]
breaker = {}
bulkhead = {running_max = 10}
held_bytes_max = 1000
[upstreams.next]
addresses = ["b:80"]
[issuers.login]
issuer = "https://login.example.org"
audiences = ["shop"]
[[routes]]
path = "/shop/*"
upstream = "shop"
rewrite = "/*"
maps_paths = true
cors = {origins = ["https://shop.example.org"]}
networks = {deny = ["198.51.100.0/24"]}
rate_limits = [{quota = 10, by = "principal"}, {quota = 10}]
auth = {issuers = ["login"], cookie = "token", headers = {x-user = "sub"}}
in_flight = {client_max = 10}
request_headers = {set = {x-shop = "1"}}
deadline_ms = 1000
faults = {}
cache = {}
compression = {}
mirror = {upstream = "next", share = 0.0}
split = {shares = {next = 0.0}}
hedge_share = 0.05
retries = {attempt_ms = 300}
"""


class Client:
    """A client that ignores its response."""

    host = "10.0.0.1"
    is_trusted = is_congested = False

    def __init__(self, proxy: Proxy) -> None:
        self.proxy: ProxyInterface = proxy

    def begin_response(self, head: Any, data: bytes = b"") -> None: ...

    def write(self, data: bytes) -> None: ...

    def end(self, trailers: Any = ()) -> None: ...

    def abort(self) -> None: ...

    def send_informational(self, head: Any) -> None: ...

    def set_body_paused(self, is_held: bool) -> None: ...

    def on_responder_assigned(self) -> None: ...


async def test_filter_and_handler_order_with_all_options(monkeypatch: pytest.MonkeyPatch) -> None:
    """Checks the order of the filters, and the order in which a request passes through the handlers."""
    net = EventLoopNet()
    clock = SystemClock()
    random = SystemRandomness()
    file = parse_routes(EVERYTHING)
    upstreams = {
        name: Upstream(name, spec, StaticSource(spec.addresses), net, random) for name, spec in file.upstreams.items()
    }
    apis: Any = {"shop": None}  # gRPC calls do not use the descriptors.
    [chain] = build_route_chains(file, upstreams, ChainContext(clock, random, AuthProviders(net, clock)), apis)
    assert [type(each).__name__ for each in chain.filters] == [
        "CorsFilter",
        "NetworkFilter",
        "HeaderFilter",  # Strips headers that clients must not set.
        "RateLimitFilter",
        "BrowserTokenFilter",
        "AuthFilter",
        "RateLimitFilter",  # By principal.
        "InFlightFilter",
        "HeaderFilter",
        "PathRewriteFilter",
        "DeadlineFilter",
        "FaultFilter",
    ]

    passed: list[str] = []

    def recording_handler(kind: type) -> Any:
        handle = kind.handle  # type: ignore[attr-defined]

        def record(self: object, exchange: Exchange) -> None:
            passed.append(kind.__name__)
            handle(self, exchange)

        return record

    for kind in {each for each in vars(chains).values() if isinstance(each, type) and "handle" in vars(each)}:
        monkeypatch.setattr(kind, "handle", recording_handler(kind))
    head = RequestHead([(b"host", b"shop"), (b"content-type", b"application/grpc")])
    exchange = Exchange(Client(Proxy(net, clock, "127.0.0.1:0", HttpLimits())), b"GET", b"/shop/7", head)
    exchange.chain = chain
    exchange.upstream_target = b"/7"
    exchange.lines = head.lines
    exchange.has_ended = True
    chain.handler.handle(exchange)
    assert passed == [
        "CacheHandler",
        "CompressionHandler",
        "MirrorHandler",
        "SplitHandler",
        "BodyBufferingHandler",
        "BreakerFilter",
        "BulkheadHandler",
        "HedgingHandler",
        "JsonTranscoder",
        "AttemptTimeoutHandler",
        "Upstream",
    ]
    assert {type(each).__name__ for each in chain.watching} == {
        "CompressionHandler",
        "MirrorHandler",
        "BodyBufferingHandler",
        "BreakerFilter",
        "BulkheadHandler",
    }
