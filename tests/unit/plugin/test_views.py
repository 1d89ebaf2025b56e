"""The console's service views, read from the services' own APIs in a simulated cluster."""

import asyncio
from typing import Any

from cluster.clients.lock import Locks
from cluster.deployment.catalog import import_service_module
from lab.sim.cluster import SimCluster
from net.http import HttpClient, Url
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient
from plugin.views import ApiView, RowPage, View, ViewQuery
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run


class Api(ServiceApiClient):
    """The API of a process in a simulated cluster."""

    def __init__(self, service: str, cluster: SimCluster, runtime: Runtime) -> None:
        super().__init__(service, ClusterDirectory(""), HttpClient(runtime.net))
        node = cluster.nodes[f"{service}-1"]
        self._address = node.host, node.ports.get("grpc", node.ports["client"])

    async def _call_any_node(self, target, call, is_read=True):
        return await call(self.http, Url("http", *self._address, target))


async def read_view(api: Api, number: int, **asked: str) -> RowPage:
    views: tuple[View, ...] = import_service_module(api.service, "operations.views").VIEWS
    found = await views[number].read(api, ViewQuery(**asked))
    assert all(len(row.cells) == len(views[number].heads) - 1 for row in found.rows)
    return found


async def check_views(cluster: SimCluster, runtime: Runtime) -> None:
    net = runtime.net
    clock = runtime.clock
    random = runtime.random
    api = Api("lock", cluster, runtime)
    async with Locks([cluster.address("lock-1")], clock=clock, random=random, net=net) as locks, locks.hold("a/b"):
        found = await read_view(api, 0, opened="a/b")
        assert [(row.name, *row.cells) for row in found.rows] == [("a/b", "1")]
        assert found.details is not None
        assert found.details.rows[0][0] == "holds"
    assert (await read_view(api, 0)).rows == []

    api = Api("registry", cluster, runtime)
    found = await read_view(api, 0, prefix="lo", opened="lock")
    assert [(row.name, *row.cells) for row in found.rows] == [("lock", "1", "1")]
    assert found.details is not None
    assert found.details.rows == [["lock-1", "lock-1:2389", "passing"]]


async def scenario(world: World) -> None:
    told = {"registration.enabled": True, "registration.endpoints": ("registry-1:8500",)}
    cluster = SimCluster(world, {"kv": 1, "registry": 1, "lock": 1}, ["client"], {"lock": told})
    cluster.boot_all()
    await asyncio.sleep(10)
    async with asyncio.timeout(60):
        await cluster.clients[0].boot(lambda runtime: check_views(cluster, runtime))


def test_views_show_locks_and_services() -> None:
    run(1, scenario, options=SwarmOptions())


async def test_unpaginated_api_list_is_shown_in_pages() -> None:
    class Whole(ServiceApiClient):
        def __init__(self) -> None:
            """Skips the client setup."""

        async def request(self, target: str, body: object = None) -> Any:
            return {"things": [{"name": f"{number:03}", "size": number * 1000} for number in range(150)]}

    view = ApiView("Things", "/v1/things", "things", {"Thing": "name", "Size": "size"}, none="None.")
    first = await view.read(Whole(), ViewQuery())
    assert (len(first.rows), first.next, first.note, first.rows[1].cells) == (100, "100", "150", ["1,000"])
    last = await view.read(Whole(), ViewQuery(start=first.next))
    assert (len(last.rows), last.next) == (50, "")
    assert len((await view.read(Whole(), ViewQuery(prefix="14"))).rows) == 10
