import json
import re

import pytest

from cluster.discovery import StaticSource
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway.auth.providers import AuthProviders
from services.gateway.chain import ChainContext, RouteChain, build_route_chains
from services.gateway.docs.handler import DocsHandler
from services.gateway.proxy.compiled_routes import CompiledRoutes
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.document import parse_routes
from services.gateway.routing.route import Route
from services.gateway.routing.table import RouteTable
from tests.unit.services.gateway.proxy.local_proxy import running_proxy


async def send_request(method: str, path: str) -> tuple[str, bytes]:
    async def none(*_: object) -> None: ...

    async with running_proxy(none) as gateway:
        chain = RouteChain(Route(path="/*", docs=True), DocsHandler())
        gateway.proxy.routing = CompiledRoutes(RouteTable([(chain.route, chain)]), [chain], {})
        reply = await gateway.request(f"{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
    head, _, body = reply.partition(b"\r\n\r\n")
    return head.decode(), body


async def test_openapi_document_is_served() -> None:
    head, body = await send_request("GET", "/openapi.json?a=b")
    assert "200 OK" in head
    assert json.loads(body)["openapi"].startswith("3.1")
    head_alone, nothing = await send_request("HEAD", "/openapi.json")
    assert (f"content-length: {len(body)}" in head_alone, nothing) == (True, b"")


async def test_docs_page_loads_no_external_resources() -> None:
    head, body = await send_request("GET", "/")
    assert "content-type: text/html" in head
    assert "default-src 'none'" in head
    assert not re.search(rb"https?://", body)


async def test_post_is_not_allowed() -> None:
    head, _ = await send_request("POST", "/")
    assert "405" in head
    assert "allow: GET, HEAD" in head


async def test_errors_on_json_routes_are_json() -> None:
    async def none(*_: object) -> None: ...

    found = parse_routes(DEFAULTS)
    net = EventLoopNet()
    clock = SystemClock()
    random = SystemRandomness()
    upstreams = {name: Upstream(name, spec, StaticSource(()), net, random) for name, spec in found.upstreams.items()}
    chains = build_route_chains(found, upstreams, ChainContext(clock, random, AuthProviders(net, clock)))
    async with running_proxy(none) as gateway:
        gateway.proxy.routing = CompiledRoutes(RouteTable((each.route, each) for each in chains), chains, {})
        reply = await gateway.request(b"GET /v1/lock/locks HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    head, _, body = reply.partition(b"\r\n\r\n")
    assert b"content-type: application/json" in head
    assert json.loads(body) == {"code": 14, "status": "UNAVAILABLE", "message": "upstream lock: no server is known"}


@pytest.mark.parametrize("name", ["lock", "registry", "broker"])
def test_each_service_with_json_has_a_route(name: str) -> None:
    found = parse_routes(DEFAULTS)
    table = RouteTable((route, RouteChain(route, DocsHandler())) for route in found.routes)
    chain = table.find("localhost", f"/v1/{name}/things", b"GET", {})
    assert chain is not None
    assert found.upstreams[chain.route.upstream].service == name
