"""The cluster, cat, template and maintenance APIs of simulated search nodes. Expected values are OpenSearch 3.5's."""

import asyncio
import json
import random
from contextlib import suppress
from unittest.mock import patch
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from lab.sim.cluster import SimCluster
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run
from services.search.coordinator.searches import Searches
from tests.sim.services.search.test_api import assert_rejected, succeed
from tests.sim.services.search.test_request_options import slow_page
from tests.sim.services.search.test_requests import TEXTS, mutated, run_client
from tests.sim.services.test_grants import ALL, DENIAL, Session, simulate

PROPERTIES = {"properties": {"a": {"type": "long"}}}


def run_nodes(count, steps, settings=None):
    """Calls `steps` with the cluster and a function that sends a request to a node, and retries until it connects."""

    async def main(world):
        cluster = SimCluster(world, {"search": count}, ("client",), {"search": settings or {}})
        cluster.boot_all()

        async def client(runtime):
            async def send(node, method, path, headers=()):
                url = parse_url(f"http://{cluster.address(f'search-{node}')}{path}")
                for _ in range(100):
                    with suppress(FetchFailed):
                        request = prepare_request(url, method, headers=headers)
                        return await fetch(runtime.net, request, within_s=60, limits=FetchLimits())
                    await asyncio.sleep(0.2)
                raise AssertionError("the node does not respond")

            await steps(cluster, send)

        await world.host("client").boot(client)

    run(1, main, options=SwarmOptions())


def test_a_response_repeats_the_opaque_id():
    async def steps(cluster, send):
        assert (await send(1, "PUT", "/books")).status == 200
        for path, status in (("/books/_mapping/_all", 200), ("/absent", 404)):
            response = await send(1, "GET", path, [("x-opaque-id", "job 1")])
            assert (response.status, response.headers.get("x-opaque-id")) == (status, "job 1")

    run_nodes(1, steps)


def test_a_bulk_line_can_have_further_keys_that_are_not_options():
    async def steps(call):
        action = {"index": {"_index": "logs"}}
        assert not (await succeed(call, "POST", "/_bulk", action | {"attempts": 0}, {"a": 1}))["errors"]
        for misplaced in ({"if_seq_no": 1}, {"delete": {"_index": "logs", "_id": "1"}}):
            await assert_rejected(call, "exactly one entry", "POST", "/_bulk", action | misplaced, {"a": 1})
        assert not (await succeed(call, "POST", "/a/_bulk", {"index": {"_type": "_doc"}}, {"a": 1}))["errors"]
        await assert_rejected(call, "unknown parameter", "POST", "/a/_bulk", {"index": {"_type": "user"}}, {"a": 1})

    run_client(steps)


def test_overlapping_templates_need_different_priorities():
    async def steps(call):
        for _ in range(2):
            await succeed(call, "PUT", "/_index_template/logs", {"index_patterns": ["logs-*-a", "audit"]})
        for pattern in ("logs*", "*a", "logs-1-a", "audit", "au*", "logs-app-*"):
            await assert_rejected(call, "same priority", "PUT", "/_index_template/b", {"index_patterns": [pattern]})
        await succeed(call, "PUT", "/_index_template/b", {"index_patterns": ["logs-*-b", "logs", "audit-*"]})
        await succeed(call, "PUT", "/_index_template/b", {"index_patterns": ["*"], "priority": 1})

    run_client(steps)


def test_every_survivor_reports_a_dead_node():
    async def steps(cluster, send):
        async def health(node, parameters):
            response = await send(node, "GET", f"/_cluster/health?{parameters}")
            body = json.loads(response.body)
            return response.status, body["status"], body["number_of_nodes"], body["unassigned_shards"]

        assert (await send(1, "PUT", "/books")).status == 200
        for dead in (1, 2, 3):
            survivors = [node for node in (1, 2, 3) if node != dead]
            for node in (1, 2, 3):
                assert await health(node, "wait_for_status=green") == (200, "green", 3, 0)
            cluster.members[dead - 1].kill()
            for node in survivors:
                assert await health(node, "wait_for_nodes=le(2)&wait_for_status=yellow") == (200, "yellow", 2, 1)
                assert await health(node, "wait_for_status=green&timeout=1ms") == (408, "yellow", 2, 1)
                names = (await send(node, "GET", "/_cat/nodes?h=name")).body.decode().split()
                assert names == [f"search-{each}" for each in survivors]
            cluster.boot(cluster.members[dead - 1])

    run_nodes(3, steps)


@pytest.mark.parametrize(
    ("is_elasticsearch", "setting", "status"),
    [(True, "auto", 400), (True, "never", 200), (False, "auto", 200), (False, "always", 400)],
)
def test_elasticsearch_8_deletes_indexes_only_by_name(is_elasticsearch, setting, status):
    async def steps(cluster, send):
        for path in ("/*", "/_all", "/logs-*"):
            assert (await send(1, "DELETE", path)).status == status
        response = await send(1, "GET", "/_cluster/settings?include_defaults&flat_settings")
        default = json.loads(response.body)["defaults"]["action.destructive_requires_name"]
        assert default == ("true" if status == 400 else "false")

    run_nodes(1, steps, {"search.elasticsearch_clients": is_elasticsearch, "search.destructive_requires_name": setting})


@pytest.mark.parametrize("is_enabled", [True, False])
def test_elasticsearch_clients_need_the_setting(is_enabled):
    async def steps(cluster, send):
        media_type = "application/vnd.elasticsearch+json;compatible-with=8"
        response = await send(1, "GET", "/", [("accept", media_type), ("user-agent", "elasticsearch-py/8.19.3")])
        if not is_enabled:
            for agent in ("curl/8.5.0", "elasticsearch-java/8.19.0 (Java/21)"):
                assert (await send(1, "GET", "/", [("accept", media_type), ("user-agent", agent)])).status == 200
            assert (response.status, b"--services elasticsearch" in response.body) == (406, True)
            assert not (await send(1, "GET", "/")).headers.get("x-elastic-product")
            return
        assert (response.headers.get("x-elastic-product"), response.headers.get("content-type")) == (
            "Elasticsearch",
            media_type,
        )
        assert json.loads(response.body)["version"]["number"] == "8.19.0"
        assert (await send(1, "HEAD", "/missing")).headers.get("x-elastic-product") == "Elasticsearch"
        assert (await send(1, "GET", "/", [("accept", media_type + "0")])).status == 400
        for agent, number in (("elasticsearch-py/7.17.13", "7.17.0"), ("opensearch-py/3.0.0", "3.5.0")):
            assert json.loads((await send(1, "GET", "/", [("user-agent", agent)])).body)["version"]["number"] == number

    run_nodes(1, steps, {"search.elasticsearch_clients": is_enabled})


async def check_blocks(call):
    await succeed(call, "PUT", "/blocked/_doc/1", {"a": 1})
    changes = [
        ("PUT", "/blocked/_doc/2", {}),
        ("PUT", "/blocked/_mapping", {"_meta": {"a": 1}}),
        ("DELETE", "/blocked"),
    ]
    for name, statuses in (("read_only", [403] * 3), ("read_only_allow_delete", [429] * 2), ("write", [403, 200, 200])):
        await succeed(call, "PUT", f"/blocked/_block/{name}")
        await succeed(call, "GET", "/blocked/_doc/1")
        assert [(await call(*each))[0] for each in changes[: len(statuses)]] == statuses
        await call("PUT", "/blocked/_settings", {f"index.blocks.{name}": None})
    await assert_rejected(call, "blocks.read", "PUT", "/blocked", {"settings": {"blocks.read": True}})


async def check_rollover_and_remove_index(call):
    await succeed(call, "PUT", "/logs-1", {"aliases": {"logs": {"is_write_index": True}}})
    await succeed(call, "PUT", "/logs/_doc/1", {})
    for count, parameter, is_done in ((2, "", False), (1, "?dry_run", False), (1, "", True)):
        result = await succeed(call, "POST", f"/logs/_rollover{parameter}", {"conditions": {"max_docs": count}})
        assert (result["rolled_over"], result["conditions"]) == (is_done, {f"[max_docs: {count}]": count == 1})
    assert (await succeed(call, "PUT", "/logs/_doc/2", {}))["_index"] == "logs-000002"
    table = await call("GET", "/_cat/aliases/logs?v&h=index,is_write_index&s=index:desc")
    assert table == (200, b"index       is_write_index\nlogs-1      false\nlogs-000002 true\n")
    await assert_rejected(call, "null", "POST", "/logs/_rollover", {"conditions": {"max_docs": None}})
    for names in ({"index": "logs-1,logs-000002"}, {"index": "logs-1", "indices": ["logs-000002"]}):
        await assert_rejected(call, "one name", "POST", "/_aliases", {"actions": [{"remove_index": names}]})
    remove = {"remove_index": {"index": "logs-1"}}
    unfiltered = {"add": {"index": "logs-1", "alias": "a", "filter": None}}
    await assert_rejected(call, "null", "POST", "/_aliases", {"actions": [unfiltered]})
    repeated = {"add": {"index": "logs-1", "alias": "logs", "is_write_index": False}}
    assert (await call("POST", "/_aliases", {"actions": [repeated, remove]}))[0] == 404
    assert (await call("POST", "/_aliases", {"actions": [remove, {"add": {"index": "logs-1", "alias": "a"}}]}))[
        0
    ] == 404
    await assert_rejected(call, "alias", "POST", "/_aliases", {"actions": [{"remove_index": {"index": "logs"}}]})
    await succeed(
        call, "POST", "/_aliases", {"actions": [{"add": {"index": "logs-000002", "alias": "logs-1"}}, remove]}
    )
    assert [*await succeed(call, "GET", "/logs-1")] == ["logs-000002"]


async def check_component_templates(call):
    template = {"index_patterns": ["made-*"], "composed_of": ["part"], "template": {"aliases": {"{index}-a": {}}}}
    await assert_rejected(call, "do not exist", "PUT", "/_index_template/t", template)
    await succeed(call, "PUT", "/_component_template/part", {"template": {}})
    await succeed(call, "PUT", "/_index_template/t", template)
    await assert_rejected(call, "in use", "DELETE", "/_component_template/part")
    await assert_rejected(call, "nope", "PUT", "/_component_template/part", {"template": {"mappings": {"nope": 1}}})
    await succeed(call, "PUT", "/_component_template/part", {"template": {"mappings": PROPERTIES}})
    await succeed(call, "PUT", "/made-1")
    made = await succeed(call, "GET", "/made-1?filter_path=-*.settings")
    assert made == {"made-1": {"aliases": {"made-1-a": {}}, "mappings": PROPERTIES}}
    stored = (await succeed(call, "GET", "/_index_template/t"))["index_templates"]
    assert stored == [{"name": "t", "index_template": template | {"priority": 0}}]


async def check_settings(call):
    settings = {"knn": True, "knn.algo_param.ef_search": 100, "translog": {"durability": "async"}}
    await succeed(call, "PUT", "/tuned-1970", {"settings": settings})
    found = await succeed(call, "GET", "/tuned-1970/_settings/index.knn*,*.max_terms_count?include_defaults")
    assert found["tuned-1970"] == {
        "settings": {"index": {"knn": "true", "knn.algo_param": {"ef_search": "100"}}},
        "defaults": {"index": {"max_terms_count": "65536"}},
    }
    await assert_rejected(call, "space_type", "PUT", "/tuned-1970/_settings", {"knn.space_type": "cosinesimil"})
    await assert_rejected(call, "similarity", "PUT", "/other", {"settings": {"similarity.default.b": 0}})
    assert [*await succeed(call, "GET", "/" + quote("<tuned-{1970||/y{yyyy}}>", safe=""))] == ["tuned-1970"]
    guards = {"auto_create_index": "-no*,+n*", "destructive_requires_name": True}
    await succeed(call, "PUT", "/_cluster/settings", {"persistent": {"action": guards}})
    assert [(await call("PUT", f"/{name}/_doc/1", {}))[0] for name in ("new", "not", "else")] == [201, 404, 404]
    await assert_rejected(call, "Wildcard", "DELETE", "/new*")
    await succeed(call, "PUT", "/_cluster/settings", {"persistent": {"action.*": None}})
    await succeed(call, "DELETE", "/new*")


def test_blocks_rollover_templates_and_settings():
    async def steps(call):
        for check in (check_blocks, check_rollover_and_remove_index, check_component_templates, check_settings):
            await check(call)

    run_client(steps)


def test_malformed_requests_cause_no_internal_error():
    requests = [
        (
            "PUT",
            "/a-1",
            {"aliases": {"a": {}}, "settings": {"blocks": {"write": False}, "knn": True, "max_terms_count": 1}},
        ),
        ("POST", "/a/_rollover?dry_run", {"conditions": {"max_age": "1d", "max_docs": 1, "max_size": "1gb"}}),
        ("PUT", "/_component_template/c", {"template": {"settings": {"priority": 1}, "mappings": PROPERTIES}}),
        ("PUT", "/_index_template/t", {"index_patterns": ["t"], "composed_of": ["c"], "template": {"settings": {}}}),
        ("PUT", "/_cluster/settings", {"transient": {"search.max_keep_alive": "2d", "logger": {"a": "debug"}}}),
        ("GET", "/_component_template/c"),
        ("GET", "/_cluster/settings"),
        ("GET", "/_cluster/state/_all/a"),
        ("GET", "/_cluster/health/a?timeout=1ms"),
        ("GET", "/_cluster/health?timeout=-1&wait_for_nodes=&level=awareness_attributes"),
        ("GET", "/_cat/indices?format=yaml"),
        ("GET", "/_nodes/_local/http"),
        ("GET", "/a/_search_shards"),
        ("GET", "/a/_mapping/field/*"),
        ("GET", "/%3Ca*%7Bnow%2Fd%7Byyyy%7C%2B01:00%7D%7D%3E/_settings/index.*"),
        *(("GET", f"/_cat/{name}") for name in ("aliases", "count", "health", "indices", "nodes", "templates")),
    ]
    names = ("h", "s", "bytes", "level", "routing", "filter_path", "wait_for_nodes", "wait_for_active_shards")

    async def steps(call):
        rng = random.Random(1)
        for request in requests:
            assert (await call(*request))[0] == 200, request
        for method, original, *lines in requests * 8:
            if lines:
                path = original
                lines = [mutated(lines[0], rng)]
            elif rng.random() < 0.3:
                at = rng.randrange(1, len(original))
                path = original[:at] + rng.choice(TEXTS) + original[at + 1 :]
            else:
                path = f"{original}{'&' if '?' in original else '?'}{rng.choice(names)}={rng.choice(TEXTS)}"
            assert (await call(method, path, *lines))[0] != 500, (path, lines)

    run_client(steps)


def test_an_invalid_update_shows_no_stored_value_to_a_writer():
    async def script(session: Session):
        await session.http("bob", "PUT", "/a", '{"mappings": {"dynamic": false}}')
        await session.http("bob", "PUT", "/a/_doc/1", '{"late": "SECRET"}')
        await session.http("bob", "PUT", "/a/_mapping", '{"properties": {"late": {"type": "long"}}}')
        await session.grant_ann(ALL, replace(DENIAL.for_name(b"a"), actions=("read",)))
        bulk = '{"update": {"_id": "1"}}\n{"doc": {"k": 1}}\n'
        for path, body in (("/a/_update/1", '{"doc": {"k": 1}}'), ("/a/_bulk", bulk)):
            for user in ("bob", "ann"):
                text = (await session.http(user, "POST", path, body))[1]
                assert ("mapper_parsing_exception" in text, "SECRET" in text) == (True, user == "bob")

    simulate("search", script)


def test_a_waiting_request_of_a_removed_user_is_rejected():
    async def script(session: Session):
        await session.http("ann", "PUT", "/a/_doc/1?refresh", "{}")
        with patch.object(Searches, "next_page", slow_page):
            await session.http("ann", "PUT", "/a/_doc/2?refresh", "{}")
            started = await session.http("ann", "POST", "/a/_update_by_query?wait_for_completion=false&scroll_size=1")
            task = json.loads(started[1])["task"]
            requests = [("GET", f"/_tasks/{task}?wait_for_completion"), ("GET", "/_cluster/health?wait_for_nodes=9")]
            requests.append(("POST", f"/_tasks/{task}/_cancel?wait_for_completion"))
            await asyncio.sleep(0.2)
            waiting = asyncio.gather(*(session.http("ann", *each) for each in requests))
            await asyncio.sleep(0.2)
            await session.service.process.users.change(lambda change: change.remove_user("ann"), actor="root")
            assert [status for status, _ in await waiting] == [403] * 3

    simulate("search", script)


def test_an_update_that_requires_an_alias_is_retried():
    async def steps(call):
        await succeed(call, "PUT", "/a-1", {"aliases": {"a": {}}})
        await succeed(call, "PUT", "/a/_doc/1", {})
        path = "/a/_update/1?require_alias=true&retry_on_conflict=15"
        await asyncio.gather(*(succeed(call, "POST", path, {"doc": {"n": number}}) for number in range(8)))
        assert (await succeed(call, "GET", "/a/_doc/1"))["_version"] == 9

    run_client(steps)


def test_concurrent_writes_can_add_fields():
    async def steps(call):
        await asyncio.gather(*(succeed(call, "POST", "/a/_doc", {f"n{number}": 1}) for number in range(60)))
        assert len((await succeed(call, "GET", "/a/_mapping"))["a"]["mappings"]["properties"]) == 60

    run_client(steps)


def test_the_operations_check_grants():
    async def script(session: Session) -> None:
        for name in ("secret-1", "open-1"):
            await session.http("bob", "PUT", f"/{name}", json.dumps({"aliases": {name[:-2]: {}}}))
        await session.grant_ann(ALL.for_name(b"open-1"), ALL.for_name(b"open"))
        for method, path, body in (
            ("POST", "/secret/_rollover", ""),
            ("POST", "/open/_rollover/secret-2", ""),
            ("POST", "/secret-1/_flush", ""),
            ("POST", "/secret-1/_forcemerge", ""),
            ("PUT", "/secret-1/_block/write", ""),
            ("GET", "/secret/_search_shards", ""),
            ("GET", "/secret/_mapping/field/*", ""),
            ("GET", "/_cat/count/secret", ""),
            ("GET", "/_cat/templates", ""),
            ("GET", "/_cluster/settings", ""),
            ("PUT", "/_cluster/settings", '{"transient": {"*": null}}'),
            ("PUT", "/_component_template/c", '{"template": {}}'),
            ("POST", "/_aliases", '{"actions": [{"remove_index": {"index": "secret-1"}}]}'),
        ):
            assert (await session.http("ann", method, path, body))[0] == 403, path
        listings = ("/_cat/aliases", "/_cat/shards", "/_cluster/state", "/_search_shards")
        for path in (*listings, "/_cluster/health?level=indices"):
            listing = (await session.http("ann", "GET", path))[1]
            assert ("open-1" in listing, "secret" in listing) == (True, False), path
        await session.http("ann", "POST", "/_aliases", '{"actions": [{"remove_index": {"index": "*-1"}}]}')
        assert await session.http("bob", "GET", "/_cat/indices?h=index") == (200, "secret-1\n")
        await session.http("bob", "PUT", "/secret-1/_doc/1?refresh", "{}")
        await session.grant_ann(ALL, DENIAL.for_name(b"secret"))
        for user, count in (("bob", 1), ("ann", 0)):
            response = await session.http(user, "GET", "/secret-1/_count?q=_index:secret")
            assert json.loads(response[1])["count"] == count

    simulate("search", script)


def test_cat_shards_lists_each_shard_with_its_documents():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"number_of_shards": 2}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {})
        rows = await succeed(call, "GET", "/_cat/shards/a?format=json")
        assert [*rows[0]] == ["index", "shard", "prirep", "state", "docs", "store", "ip", "node"]
        assert [[*each.values()][:4] for each in rows] == [["a", number, "p", "STARTED"] for number in "01"]
        assert sorted(each["docs"] for each in rows) == ["0", "1"]
        rows = await succeed(call, "GET", "/_cat/shards/a?format=json&h=s,p,unassigned.reason&s=ur")
        assert rows[0] == {"s": "0", "p": "p", "unassigned.reason": None}

    run_client(steps)
