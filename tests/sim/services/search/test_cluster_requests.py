"""Points in time, tasks and `_reindex` in a simulated search cluster whose nodes lose power."""

import asyncio
import json
from contextlib import suppress
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run
from services.search.coordinator.searches import Searches
from services.search.peers import Peers

DOCUMENTS = {str(number): {"number": number, "parity": number % 2} for number in range(12)}


def reindex(destination, **options):
    return {"source": {"index": "books", "size": 4}, "dest": {"index": destination, "op_type": "create"}, **options}


async def sources(call, index):
    await call(1, "POST", f"/{index}/_refresh")
    return {
        each["_id"]: each["_source"] for each in (await call(2, "GET", f"/{index}/_search?size=99"))["hits"]["hits"]
    }


async def check_node_stats(call):
    nodes = (await call(1, "GET", "/_nodes/stats"))["nodes"].values()
    assert [each["indices"]["docs"]["count"] for each in nodes] == [len(DOCUMENTS)] * 3
    assert all(0 < each["fs"]["total"]["free_in_bytes"] <= each["fs"]["total"]["total_in_bytes"] for each in nodes)
    (node,) = (await call(2, "GET", "/_nodes/_local/stats/indices,jvm/store"))["nodes"].values()
    assert ([*node["indices"]], node.keys() & {"fs", "jvm"}) == (["store"], {"jvm"})
    assert node["jvm"]["gc"]["collectors"]["old"]["collection_count"] == 0
    assert (await call(3, "GET", "/_nodes/stats/typo"))["status"] == 400
    stats = await call(3, "GET", "/_cluster/stats")
    assert (stats["nodes"]["count"]["total"], stats["indices"]["docs"]["count"]) == (3, len(DOCUMENTS))
    assert (await call(3, "GET", "/_cluster/stats/nodes/_local"))["nodes"]["count"]["total"] == 1
    (manager,) = (await call(1, "GET", "/_nodes/_master"))["nodes"]
    for name in ("master", "cluster_manager"):
        assert [row["id"] for row in await call(2, "GET", f"/_cat/{name}?format=json")] == [manager]
    settings = {"persistent": {"search.max_open_scroll_context": 2**31 - 1}}
    assert (await call(1, "PUT", "/_cluster/settings", settings))["acknowledged"]


async def check_large_plans(call, point):
    """A large plan goes to one shard at a time, and one that is too large is not encoded."""
    send = Peers.call
    running = []
    counts = []

    async def record(peers, member, request, timeout_s):
        running.append(request)
        counts.append(len(running))
        try:
            return await send(peers, member, request, timeout_s)
        finally:
            running.remove(request)

    def with_names(count):
        query = {"terms": {"number": [*range(30_000)]}}
        for number in range(count):
            query = {"bool": {"filter": query, "_name": str(number)}}
        return {"pit": point, "query": query, "collapse": {"field": "parity"}}

    with patch.object(Peers, "call", record):
        assert (await call(2, "POST", "/_search", with_names(1)))["hits"]["total"]["value"] == len(DOCUMENTS)
        assert counts == [1] * 4  # The first request describes the point in time.
        body = with_names(10)
        body["collapse"]["inner_hits"] = [{"name": str(number)} for number in range(30)]
        assert "shorten the query" in str(await call(2, "POST", "/_search", body))
        assert counts == [1] * 5


async def check_points_in_time(call):
    point = {"id": (await call(1, "POST", "/books/_pit?keep_alive=1m"))["id"]}
    await call(2, "PUT", "/books/_doc/new?refresh", {"parity": 0})
    for sort in (["parity"], [{"parity": "desc"}, {"_shard_doc": "desc"}]):
        hits = []
        body = {"pit": point, "size": 5, "sort": sort}
        for node in (1, 2, 3):
            hits += (await call(node, "POST", "/_search", body))["hits"]["hits"]
            body["search_after"] = hits[-1]["sort"]
        assert sorted(each["_id"] for each in hits) == sorted(DOCUMENTS)
        values = [each["sort"] for each in hits]
        assert values == sorted(values, reverse=len(sort) == 2)
    assert (await call(2, "POST", "/_search", {"pit": point, "terminate_after": 1}))["terminated_early"]
    meta = {"meta": {"large": 10**30}}
    aggregations = {"all": meta | {"global": {}, "aggs": {"top": meta | {"max": {"field": "parity"}}}}}
    found = (await call(2, "POST", "/_search", {"pit": point, "aggs": aggregations}))["aggregations"]["all"]
    assert found["meta"] == found["top"]["meta"] == meta["meta"]
    await check_large_plans(call, point)
    assert [each["pit_id"] for each in (await call(3, "GET", "/_search/point_in_time/_all"))["pits"]] == [point["id"]]
    assert await call(2, "DELETE", "/_pit", point) == {"succeeded": True, "num_freed": 1}
    assert (await call(3, "POST", "/_search", {"pit": point}))["status"] == 404
    await call(2, "DELETE", "/books/_doc/new?refresh")


async def check_power_loss(call, cluster):
    """All nodes lose power after one copy has been acknowledged, and another has reported its first batch."""
    is_paused = asyncio.Event()
    resume = asyncio.Event()
    next_page = Searches.next_page

    async def pause(searches, scroll):
        is_paused.set()
        await resume.wait()
        return await next_page(searches, scroll)

    assert (await call(1, "POST", "/_reindex", reindex("whole")))["created"] == 12
    with patch.object(Searches, "next_page", pause):
        task = (await call(1, "POST", "/_reindex?wait_for_completion=false", reindex("part")))["task"]
        await is_paused.wait()
    state = await call(2, "GET", f"/_tasks/{task}")
    assert (state["completed"], state["task"]["status"]["created"]) == (False, 4)
    assert [*(await call(3, "GET", "/_tasks?group_by=parents&actions=*reindex"))["tasks"]] == [task]
    (node,) = (await call(3, "GET", "/_tasks"))["nodes"].values()
    assert (node["name"], [*node["tasks"]]) == ((await call(1, "GET", "/"))["name"], [task])
    assert node.keys() >= {"transport_address", "host", "ip", "roles"}
    cluster.members[0].crash()
    listed = await call(3, "GET", "/_tasks")
    assert (listed["nodes"], [each["node_id"] for each in listed["node_failures"]]) == ({}, [task.partition(":")[0]])
    for member in cluster.members[1:]:
        member.crash()
    cluster.boot_all()
    assert await sources(call, "whole") == DOCUMENTS
    copied = await sources(call, "part")
    assert (len(copied), copied.items() <= DOCUMENTS.items()) == (4, True)
    assert (await call(2, "GET", f"/_tasks/{task}"))["status"] == 404

    task = (await call(3, "POST", "/_reindex?wait_for_completion=false", reindex("part", conflicts="proceed")))["task"]
    response = (await call(1, "GET", f"/_tasks/{task}?wait_for_completion=true"))["response"]
    assert (response["created"], response["version_conflicts"], response["failures"]) == (8, 4, [])
    assert await sources(call, "part") == DOCUMENTS


def test_any_node_continues_a_point_in_time_and_a_reindex_survives_power_loss():
    async def main(world):
        cluster = SimCluster(world, {"search": 3}, ("client",))
        cluster.boot_all()

        async def client(runtime):
            async def call(node, method, path, *lines):
                body = "".join(json.dumps(line) + "\n" for line in lines).encode()
                url = parse_url(f"http://{cluster.address(f'search-{node}')}{path}")
                for _ in range(100):
                    with suppress(FetchFailed):
                        request = prepare_request(url, method, body=body)
                        return json.loads((await fetch(runtime.net, request, within_s=60, limits=FetchLimits())).body)
                    await asyncio.sleep(0.2)
                raise AssertionError("the node does not respond")

            assert (await call(1, "PUT", "/books", {"settings": {"number_of_shards": 3}}))["acknowledged"]
            lines = [line for key, source in DOCUMENTS.items() for line in ({"index": {"_id": key}}, source)]
            assert not (await call(2, "POST", "/books/_bulk?refresh", *lines))["errors"]
            await check_node_stats(call)
            await check_points_in_time(call)
            await check_power_loss(call, cluster)

        await world.host("client").boot(client)
        assert not cluster.broken

    run(1, main, options=SwarmOptions())
