"""Tests reloading routes in a running proxy."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.discovery import StaticSource
from net.http import HttpLimits
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway import reloading
from services.gateway.auth.providers import AuthProviders
from services.gateway.chain import ChainContext
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.reloading import RouteReloader
from services.gateway.route_files import UpstreamFiles
from services.gateway.routing.route import UpstreamSpec
from tests.unit.net.http.scripted_servers import certificate

ROUTES = """
[upstreams.a]
addresses = ["127.0.0.1:1"]
[upstreams.b]
addresses = ["127.0.0.1:2"]
[[routes]]
path = "/a"
upstream = "a"
"""


class ReloadingProxy:
    """A proxy with a route file."""

    def __init__(self, text: str, *, keeps_defaults: bool = False) -> None:
        net = EventLoopNet()
        self.text = text
        self.proxy = Proxy(net, SystemClock(), "127.0.0.1:0", HttpLimits())

        async def read() -> str:
            return self.text

        def make(name: str, spec: UpstreamSpec, files: UpstreamFiles) -> Upstream:
            addresses = () if files.fault is not None else spec.addresses
            return Upstream(name, spec, StaticSource(addresses), net, SystemRandomness(), files.tls)

        context = ChainContext(SystemClock(), SystemRandomness(), AuthProviders(net, SystemClock()))
        self.reloader = RouteReloader(self.proxy, "routes.toml", read, make, context, keeps_defaults=keeps_defaults)

    def upstream_for(self, path: str) -> str:
        """Returns the name of the upstream that `path` is routed to, or ""."""
        chain = self.proxy.routing.table.find("localhost", path, b"GET", {})
        return chain.route.upstream if chain is not None else ""


@contextlib.asynccontextmanager
async def opened(routes: ReloadingProxy) -> AsyncIterator[ReloadingProxy]:
    await routes.reloader.open()
    try:
        yield routes
    finally:
        await routes.reloader.close()


async def test_reload_is_atomic() -> None:
    async with opened(ReloadingProxy(ROUTES)) as routes:
        proxy = routes.proxy
        reloader = routes.reloader
        first = proxy.routing
        await reloader.reload_if_changed()
        assert proxy.routing is first

        routes.text = ROUTES.replace("127.0.0.1:2", "127.0.0.1:3")
        await reloader.reload_if_changed()
        second = proxy.routing
        assert second.upstreams["a"] is first.upstreams["a"]  # It keeps its connections.
        assert second.upstreams["b"] is not first.upstreams["b"]

        for changed, fault in (
            (ROUTES.replace('"/a"', '"a"'), "line 7: [[routes]] path"),
            ("", "routes.toml: it has no [[routes]]"),
        ):
            routes.text = changed
            await reloader.reload_if_changed()
            assert proxy.routing is second
            assert fault in reloader.fault

        routes.text = ROUTES
        await reloader.reload_if_changed()
        assert reloader.fault == ""
        assert reloader.loads == 3


async def test_partially_written_file_is_not_loaded(monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened(ReloadingProxy(ROUTES)) as routes:
        sleep = asyncio.sleep

        async def write_on(delay_s: float) -> None:
            assert delay_s == reloading.DEBOUNCE_S
            routes.text = ROUTES + '[[routes]]\npath = "/c"\nupstream = "b"\n'
            await sleep(0)

        routes.text = ROUTES.replace('"/a"', '"/b"')
        monkeypatch.setattr(asyncio, "sleep", write_on)
        await routes.reloader.reload_if_changed()
        assert (routes.upstream_for("/a"), routes.upstream_for("/b"), routes.reloader.loads) == ("a", "", 1)
        await routes.reloader.reload_if_changed()
        assert (routes.upstream_for("/a"), routes.upstream_for("/c")) == ("a", "b")


async def test_missing_certificate_affects_only_its_upstream(tmp_path: Path) -> None:
    file = tmp_path / "there.pem"
    text = f'{ROUTES}[upstreams.c]\naddresses = ["127.0.0.1:4"]\ntls = {{ca_file = "{file}"}}\n'
    async with opened(ReloadingProxy(text)) as routes:
        proxy = routes.proxy
        reloader = routes.reloader
        assert [len(proxy.routing.upstreams[name].servers) for name in "abc"] == [1, 1, 0]
        assert "there.pem" in reloader.faults[0]
        await reloader.reload_if_changed()
        assert reloader.loads == 1

        certificate(tmp_path, name="there", address=None)
        await reloader.reload_if_changed()
        made = proxy.routing.upstreams["c"]
        assert (len(made.servers), made.has_tls, reloader.faults) == (1, True, [])

        routes.text = text.replace("there.pem", "nowhere.pem") + '[[routes]]\npath = "/b"\nupstream = "b"\n'
        await reloader.reload_if_changed()
        assert routes.upstream_for("/b") == "b"
        assert proxy.routing.upstreams["c"] is made
        assert "nowhere.pem" in reloader.faults[0]


@pytest.mark.parametrize(
    ("keeps", "said", "to"),
    [(True, "", "kv"), (False, "", ""), (True, "defaults = false", ""), (False, "defaults = true", "kv")],
)
async def test_default_routes_rank_after_file_routes(keeps: bool, said: str, to: str) -> None:
    async with opened(ReloadingProxy(said + ROUTES, keeps_defaults=keeps)) as routes:
        assert (routes.upstream_for("/a"), routes.upstream_for("/v3/kv/range")) == ("a", to)


async def test_catch_all_route_shadows_default_routes() -> None:
    async with opened(ReloadingProxy(ROUTES.replace('"/a"', '"/*"'), keeps_defaults=True)) as routes:
        assert {routes.upstream_for(path) for path in ("/", "/openapi.json", "/v3/kv/range")} == {"a"}
