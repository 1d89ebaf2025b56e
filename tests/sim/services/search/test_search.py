"""Refresh, scrolls and the rebuild of an index in a simulated search cluster."""

import asyncio
import json
from contextlib import suppress

from lab.sim.cluster import SimCluster
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run
from services.search.coordinator.contexts import Scrolls
from tests.sim.services.search.test_requests import run_client


def test_refreshed_writes_are_visible_on_every_node_and_after_a_rebuild():
    async def main(world):
        cluster = SimCluster(world, {"search": 3}, ("client",))
        cluster.boot_all()

        async def client(runtime):
            async def call(node, method, path, *lines):
                body = "".join(json.dumps(line) + "\n" for line in lines).encode()
                request = prepare_request(
                    parse_url(f"http://{cluster.address(f'search-{node}')}{path}"), method, body=body
                )
                for _ in range(100):
                    with suppress(FetchFailed):
                        return json.loads((await fetch(runtime.net, request, within_s=60, limits=FetchLimits())).body)
                    await asyncio.sleep(0.2)
                raise AssertionError("the node does not respond")

            assert (await call(1, "PUT", "/books", {"settings": {"number_of_shards": 3}}))["acknowledged"]
            lines = [line for at in range(9) for line in ({"index": {"_id": at}}, {"number": at})]
            assert not (await call(2, "POST", "/books/_bulk?refresh", *lines, {"delete": {"_id": 8}}))["errors"]
            assert [(await call(node, "GET", "/books/_count"))["count"] for node in (1, 2, 3)] == [8, 8, 8]
            assert (await call(1, "PUT", "/books/_create/1", {}))["status"] == 409

            first = await call(1, "GET", "/books/_search?scroll=1m&size=5&sort=number")
            second = await call(3, "POST", "/_search/scroll", {"scroll_id": first["_scroll_id"]})
            assert [hit["_id"] for page in (first, second) for hit in page["hits"]["hits"]] == list("01234567")

            assert await call(3, "POST", "/v1/search/indexes/books/rebuild", {}) == {}
            deleted = await call(
                2, "POST", "/books/_delete_by_query?refresh", {"query": {"range": {"number": {"lt": 3}}}}
            )
            assert deleted["deleted"] == 3
            assert [(await call(node, "GET", "/books/_count"))["count"] for node in (1, 2, 3)] == [5, 5, 5]

        await world.host("client").boot(client)

    run(1, main, options=SwarmOptions())


def test_the_scrolls_of_an_unreachable_node_are_cleared_concurrently(monkeypatch):
    async def time_out(scrolls, scroll_id, user):
        await asyncio.sleep(1)
        return 0

    async def steps(call):
        monkeypatch.setattr(Scrolls, "clear", time_out)
        started_s = asyncio.get_running_loop().time()
        assert (await call("DELETE", "/_search/scroll", {"scroll_id": [*map(str, range(60))]}))[0] == 404
        assert asyncio.get_running_loop().time() - started_s < 2

    run_client(steps)
