"""Writes stay hidden until the index's next refresh, on every node."""

import asyncio
import json

import pytest

from lab.sim.cluster import SimCluster
from net.http import parse_url
from net.http.fetch import FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run

NODES = (1, 2, 3)
SETTLE_S = 5


@pytest.mark.parametrize("interval", ["-1", "60s"])
def test_every_node_hides_the_writes_after_the_last_refresh(interval):
    async def main(world):
        cluster = SimCluster(world, {"search": len(NODES)}, ("client",), {"search": {}})
        cluster.boot_all()

        async def client(runtime):
            async def send(method, path, body=None, node=1):
                url = parse_url(f"http://{cluster.address(f'search-{node}')}{path}")
                encoded = b"" if body is None else json.dumps(body).encode()
                request = prepare_request(url, method, headers=[("content-type", "application/json")], body=encoded)
                response = await fetch(runtime.net, request, within_s=60, limits=FetchLimits())
                assert response.status < 300, response.body
                return json.loads(response.body)

            async def assert_found(*expected):
                await asyncio.sleep(SETTLE_S)
                for node in NODES:
                    hits = (await send("GET", "/books/_search", node=node))["hits"]["hits"]
                    assert sorted(hit["_id"] for hit in hits) == list(expected), node

            await asyncio.sleep(2 * SETTLE_S)
            await send("PUT", "/books", {"settings": {"refresh_interval": interval}})
            await send("PUT", "/books/_doc/a", {"n": 1})
            await assert_found()
            await send("POST", "/books/_refresh")
            await assert_found("a")
            await send("DELETE", "/books/_doc/a")
            await send("PUT", "/books/_doc/b", {"n": 2}, node=2)
            await assert_found("a")
            if interval == "-1":
                await send("PUT", "/books/_settings", {"refresh_interval": None})
            else:
                await asyncio.sleep(60)
            await assert_found("b")

        await world.host("client").boot(client)

    run(1, main, options=SwarmOptions())
