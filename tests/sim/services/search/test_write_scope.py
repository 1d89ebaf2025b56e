"""A write changes only what its index expression, parameters and body select.

The expected effects are those of OpenSearch 3.5. Orrery rejects some of the requests that OpenSearch accepts.
"""

import json

import pytest

from services.search.coordinator.searches import Searches
from tests.sim.services.search.test_api import EVERYTHING, assert_rejected, count, succeed
from tests.sim.services.search.test_requests import run_client

ALIASES = {"z1": ["zall", "zkeep"], "z2": ["zall", "zmix"], "zclosed": ["zmix"]}
FIELD = {"properties": {"new": {"type": "long"}}}
WINDOW = {"max_result_window": 500}


async def reset(call):
    await succeed(call, "DELETE", "/*")
    for index, aliases in ALIASES.items():
        await succeed(call, "PUT", f"/{index}", {"aliases": {alias: {} for alias in aliases}})
        await succeed(call, "PUT", f"/{index}/_doc/1.5?refresh", {"tag": "a"})
    await succeed(call, "POST", "/zclosed/_close")


async def read_state(call):
    """Returns the definition and the documents of each index, and its aliases as `INDEX/ALIAS`."""
    await succeed(call, "POST", "/_refresh")
    hits = (await succeed(call, "GET", "/_search?version"))["hits"]["hits"]
    state = {}
    for name, index in (await succeed(call, "GET", "/_cluster/state/metadata"))["metadata"]["indices"].items():
        state |= {f"{name}/{alias}": True for alias in index.pop("aliases")}
        state[name] = index, [hit for hit in hits if hit["_index"] == name]
    return state


def check_effects(*cases):
    """Each case has the status, the indexes and aliases that change, and the request."""

    async def steps(call):
        before = None
        for status, changed, *request in cases:
            if before is None:
                await reset(call)
                before = await read_state(call)
            found, body = await call(*request)
            after = await read_state(call)
            names = sorted(name for name in before | after if before.get(name) != after.get(name))
            assert (found, " ".join(names)) == (status, changed), (request, body)
            before = None if names else before

    run_client(steps)


def by_query(expression, parameters="", body=EVERYTHING):
    return "POST", f"/{expression}/_delete_by_query?{parameters}", body


def alias_action(kind, **options):
    return "POST", "/_aliases", {"actions": [{kind: options}]}


def test_an_exclusion_protects_what_it_names_or_fails_the_request():
    check_effects(
        (200, "z2", *by_query("z*,-zk*")),
        (200, "z2", "POST", "/z*,-zk*/_update_by_query"),
        (200, "z2", "POST", "/z*,-zk*/_close"),
        (200, "z2 zclosed", "PUT", "/z*,-zk*/_mapping", FIELD),
        (200, "z2", *by_query("z*,-z1,-typo*")),
        (200, "z1 z2", *by_query("z*,-typo", "ignore_unavailable=true")),
        (404, "", *by_query("z*,-typo*", "allow_no_indices=false")),
        *(
            (status, "", *request)
            for status, expression in (
                (400, "z*,-zkeep"),
                (400, "z1,_all"),
                (400, "z*,%3C-z1%3E"),
                (404, "-z1,z*"),
                (404, "z1,z2,-z1"),
                (404, "z*,-typo"),
                (404, "z*,-"),
            )
            for request in (
                by_query(expression),
                ("DELETE", f"/{expression}"),
                ("DELETE", f"/{expression}/_alias/zall"),
                ("POST", f"/{expression}/_close"),
                ("PUT", f"/{expression}/_settings", WINDOW),
            )
        ),
    )


def test_a_search_applies_exclusions():
    async def steps(call):
        await reset(call)
        for expression, expected in (("z*,-zk*", 1), ("z*,-zkeep", 2), ("z*,-typo", 2), ("zall,-z1", 1)):
            assert await count(call, expression) == expected, expression
        assert (await call("GET", "/-z1,z*/_count"))[0] == 404
        assert await succeed(call, "GET", "/z1/_alias/z*,-zkeep") == {"z1": {"aliases": {"zall": {}}}}
        status, text = await call("GET", "/z1/_alias/zall,other,-other,nope")
        assert (status, json.loads(text)["error"], "z1" in json.loads(text)) == (404, "alias [nope] missing", True)

    run_client(steps)


def test_patterns_expand_as_each_operation_defines():
    check_effects(
        (200, "z2/zmix", "DELETE", "/z*/_alias/zmix"),
        (200, "zclosed/zmix", "DELETE", "/zclosed/_alias/zmix"),
        (200, "z1/new z2/new", *alias_action("add", index="z*", alias="new")),
        (200, "z1 z2", *by_query("z*")),
        (200, "z2", *by_query("zmix", "ignore_unavailable=true")),
        (400, "", *by_query("zmix")),
        (400, "", *by_query("z*", "expand_wildcards=all")),
        (200, "", *by_query("z*", "expand_wildcards=open,none")),
        (200, "", *by_query("z*", "expand_wildcards=hidden")),
        (200, "", *by_query("z*", "expand_wildcards=")),
        (400, "", *by_query("z1,typo", "ignore_unavailable=0")),
        (404, "", *by_query("z1,typo", "ignore_unavailable")),
        (400, "", *by_query("z1,typo*", "allow_no_indices=no")),
        (404, "", "PUT", "/z1,typo*/_mapping", FIELD),
        (404, "", "PUT", "/z1,typo*/_settings", WINDOW),
    )


def test_alias_changes_apply_exclusions_and_reject_conflicting_targets():
    check_effects(
        (200, "z1/zall", "DELETE", "/z1/_alias/z*,-zkeep"),
        (200, "z1/zall", "DELETE", "/z1/_alias/_all,-zk*"),
        (200, "z1/zall", "DELETE", "/z1/_alias/zall,zkeep,-zkeep"),
        (200, "z1/zall z1/zkeep", "DELETE", "/z1/_alias/z*,-zk*,zkeep"),
        (200, "z1/zall", *alias_action("remove", index="z1", aliases=["z*", "-zkeep"])),
        (404, "", *alias_action("remove", index="z1", aliases=["z*", "-zkeep"], must_exist=True)),
        (400, "", "POST", "/_aliases", {"actions": [{"remove": {"index": "z1", "alias": "zall"}}], "dry_run": True}),
        (400, "", *alias_action("remove_index", index="z1", must_exist=False)),
        (200, "z1/new", "PUT", "/z1/_alias/new", {"index": "z1", "alias": "new"}),
        *((400, "", "PUT", "/z1/_alias/new", {key: "z2"}) for key in ("index", "indices", "alias", "aliases")),
    )


def test_a_write_rejects_what_it_would_otherwise_ignore():
    check_effects(
        (400, "", "DELETE", "/z*/_alias/zall?expand_wildcards=closed"),
        (400, "", "DELETE", "/z*?local=true"),
        (400, "", "DELETE", "/z1/_doc/1.5?preference=_shards:5"),
        (400, "", "PUT", "/z1/_create/2?op_type=index", {}),
        (400, "", "PUT", "/z1/_settings?preserve_existing=true", WINDOW),
        (400, "", "PUT", "/zall/_mapping?write_index_only=true", FIELD),
        (400, "", "PUT", "/z1/_settings", {"hidden": True}),
        (200, "", "POST", "/z1/_bulk", {"index": {"_id": "1.5", "require_alias": True}}, {}),
        (400, "", "POST", "/_reindex", {"source": {"index": "z1"}, "dest": {"index": "z2"}, "script": "x"}),
        (404, "", "POST", "/z1/_update/2", {"doc": {"tag": "b"}, "upsert": None}),
        (400, "", "POST", "/z1/_delete_by_query", {"query": None}),
        (400, "", "POST", "/z1/_delete_by_query?q=a&df="),
        (400, "", *by_query("z1", "max_docs=2", EVERYTHING | {"max_docs": 1})),
        *((400, "", *by_query("z1", limit, EVERYTHING)) for limit in ("max_docs=1.7", "size=1e1")),
        (400, "", *by_query("z1", body={"query": {"fuzzy": {"tag": {"value": "a", "max_expansions": 0}}}})),
        *(
            (400, "", *alias_action("add", index="z1", alias="new", **{key: "true"}))
            for key in ("routing", "is_hidden")
        ),
        *(
            (400, "", *by_query("z1", body=EVERYTHING | option))
            for option in ({"slice": {"id": 0, "max": 2}}, {"size": 0}, {"min_score": 2}, {"terminate_after": 1})
        ),
        *(
            (400, "", *by_query("z1", parameter))
            for parameter in (
                *("size=-1", "from=1", "sort=tag", "analyzer=keyword", "df=tag", "default_operator=AND", "conflicts=x"),
                *("preference=_shard:5", "preference=_shards:", "preference=_only_nodes:x", "source=%7B%7D"),
                *("routing=", "routing=,"),
            )
        ),
    )


def test_writes_accept_the_tuning_parameters_of_clients():
    common = "timeout=1m&error_trace=true&human&filter_path=took&wait_for_active_shards=1"
    expansion = "ignore_unavailable=false&expand_wildcards=open&allow_no_indices=true&ignore_throttled=false"
    tuning = "slices=auto&requests_per_second=-1&scroll=5m&scroll_size=100&request_cache=false&preference=_local"
    body = EVERYTHING | {"max_docs": 5}
    check_effects(
        (200, "z1", *by_query("z1", f"{common}&{expansion}&{tuning}&wait_for_completion=true&max_docs=5", body)),
        (200, "z1", "POST", "/z1/_delete_by_query?q=a&df=tag&default_operator=AND&lenient=false"),
        (200, "z1", "POST", f"/z1/_bulk?{common}&require_alias=false&pipeline=_none", {"delete": {"_id": "1.5"}}),
        (200, "z1 z1/zall z1/zkeep", "DELETE", f"/z1?{common}&{expansion}&master_timeout=30s"),
        (200, "z1/zall", "DELETE", "/z1/_alias/zall?cluster_manager_timeout=30s"),
    )


def test_a_preference_selects_shards():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"settings": {"number_of_shards": 3}})
        lines = [line for number in range(30) for line in ({"index": {"_id": number}}, {})]
        await succeed(call, "POST", "/books/_bulk?refresh", *lines)

        async def sizes():
            counts = [await succeed(call, "GET", f"/books/_count?preference=_shards:{each}") for each in range(4)]
            return [each["count"] for each in counts]

        before = await sizes()
        assert (sum(before), all(before[:3])) == (30, True)
        await succeed(call, *by_query("books", "refresh&preference=_shards:5"))
        await succeed(call, *by_query("books", "refresh&preference=_shards:0,2%7C_local"))
        assert await sizes() == [0, before[1], 0, 0]

    run_client(steps)


def test_a_deletion_by_a_missing_object_keeps_the_documents_that_have_it():
    async def steps(call):
        documents = {"named": {"user": {"name": "Ann"}}, "deep": {"user": {"home": {"city": "Oslo"}}}, "none": {"a": 1}}
        for name, document in documents.items():
            await succeed(call, "PUT", f"/books/_doc/{name}?refresh", document)
        query = {"query": {"query_string": {"query": "NOT user:*"}}}
        assert (await succeed(call, *by_query("books", "refresh", query)))["deleted"] == 1
        hits = (await succeed(call, "GET", "/books/_search"))["hits"]["hits"]
        assert {hit["_id"] for hit in hits} == {"named", "deep"}

    run_client(steps)


def test_duplicate_keys_are_rejected():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"tag": "a"})
        for key, path, *lines in (
            ("must", "_delete_by_query", b'{"query":{"bool":{"must":{"term":{"tag":"b"}},"must":{"match_all":{}}}}}'),
            ("query", "_update_by_query", b'{"query":{"match_none":{}},"query":{"match_all":{}}}'),
            ("_id", "_bulk", b'{"index":{"_id":"2","_id":"1"}}', {}),
            ("if_seq_no", "_bulk", b'{"delete":{"_id":"1","if_seq_no":9,"if_seq_no":0,"if_primary_term":1}}'),
            ("filter", "_alias/a", b'{"filter":{"match_none":{}},"filter":{"match_all":{}}}'),
        ):
            await assert_rejected(call, f"duplicate key [{key}]", "POST", f"/books/{path}", *lines)
        assert (await succeed(call, "GET", "/books/_doc/1"))["_version"] == 1

    run_client(steps)


def test_an_update_keeps_the_routing_value():
    async def steps(call):
        for number in (1, 2, 3):
            await succeed(call, "PUT", f"/books/_doc/{number}?routing=r", {"n": 0})
        await succeed(call, "POST", "/books/_update/1", {"doc": {"n": 1}})
        await succeed(call, "POST", "/books/_bulk", {"update": {"_id": 2}}, {"doc": {"n": 2}})
        await succeed(call, "POST", "/books/_update/3?routing=x&refresh", {"doc": {"n": 3}})
        hits = (await succeed(call, "POST", "//_search", {"sort": "n"}))["hits"]["hits"]
        assert [(hit["_source"]["n"], hit["_routing"]) for hit in hits] == [(1, "r"), (2, "r"), (3, "x")]

    run_client(steps)


def test_a_deletion_with_an_external_version_creates_the_index_for_its_tombstone():
    async def steps(call):
        assert b"index_not_found_exception" in (await call("DELETE", "/books/_doc/1"))[1]
        assert b'"not_found"' in (await call("DELETE", "/books/_doc/1?version=9&version_type=external"))[1]
        assert (await call("PUT", "/books/_doc/1?version=8&version_type=external", {}))[0] == 409

    run_client(steps)


def test_a_deletion_creates_no_index_in_place_of_a_required_alias():
    deletion = {"delete": {"_id": 2, "version": 9, "version_type": "external"}}
    check_effects((200, "", "POST", "/znew/_bulk?require_alias=true", {"index": {"_id": 1}}, {}, deletion))
    check_effects((200, "", "POST", "/znew/_bulk?require_alias=true", {"update": {"_id": 1}}, {"doc": {}}, deletion))


def test_an_alias_accepts_only_the_default_of_is_hidden():
    check_effects(
        (200, "z1/znew", *alias_action("add", index="z1", alias="znew", is_hidden=False)),
        (400, "", *alias_action("add", index="z1", alias="znew", is_hidden=True)),
    )


def test_a_numeric_id_keeps_its_digits():
    async def steps(call):
        await succeed(call, "POST", "/books/_bulk", b'{"index":{"_id":1.5}}', {}, b'{"index":{"_id":1.50}}', {})
        await succeed(call, "POST", "/books/_bulk", b'{"delete":{"_id":1.500}}')
        found = (await succeed(call, "POST", "/books/_mget", b'{"ids":[1.5,1.50]}'))["docs"]
        assert [(each["_id"], each["_version"]) for each in found] == [("1.5", 1), ("1.50", 1)]

    run_client(steps)


def test_the_metadata_and_statistics_that_curator_reads():
    async def steps(call):
        await reset(call)
        await succeed(call, "PUT", "/z2/_doc/unrefreshed", {})
        index = (await succeed(call, "GET", "/_cluster/state/metadata/z1"))["metadata"]["indices"]["z1"]
        assert (index["state"], index["aliases"]) == ("open", ALIASES["z1"])
        assert {"creation_date", "number_of_replicas", "number_of_shards"} <= {*index["settings"]["index"]}
        stats = await succeed(call, "GET", "/z*/_stats/store,docs")
        assert {name: each["total"]["docs"]["count"] for name, each in stats["indices"].items()} == {"z1": 1, "z2": 2}
        assert stats["indices"]["z1"]["primaries"]["store"]["size_in_bytes"] > 0
        assert (await succeed(call, "GET", "/_stats/docs,%20get"))["_all"]["primaries"] == {
            "docs": {"count": 3, "deleted": 0}
        }
        assert [*(await succeed(call, "GET", "/z1/_stats/merge,docs"))["_all"]["total"]] == ["docs", "merges"]
        await assert_rejected(call, "[typo]", "GET", "/z1/_stats/typo")

    run_client(steps)


async def load(call, index, tag):
    lines = [line for at in range(4) for line in ({"index": {"_id": at}}, {"tag": tag})]
    assert not (await succeed(call, "POST", f"/{index}/_bulk?refresh", *lines))["errors"]


@pytest.mark.parametrize("endpoint", ["_delete_by_query", "_update_by_query"])
@pytest.mark.parametrize("successor", [None, "books", "books-2"])
def test_a_change_by_query_ends_when_its_index_is_deleted(monkeypatch, endpoint, successor):
    async def steps(call):
        next_page = Searches.next_page

        async def replace_index(searches, scroll):
            monkeypatch.undo()
            await succeed(call, "DELETE", "/books")
            if successor:
                await load(call, successor, "new")
            if successor == "books-2":
                await succeed(call, "PUT", "/books-2/_alias/books")
            return await next_page(searches, scroll)

        await load(call, "books", "old")
        monkeypatch.setattr(Searches, "next_page", replace_index)
        status, body = await call("POST", f"/books/{endpoint}?scroll_size=2&conflicts=proceed&refresh", EVERYTHING)
        result = json.loads(body)
        assert (status, result["deleted"] + result["updated"]) == (404, 2)
        assert [each["cause"]["type"] for each in result["failures"]] == ["index_not_found_exception"] * 2
        assert [*await succeed(call, "GET", "/_alias")] == ([successor] if successor else [])
        hits = (await succeed(call, "GET", "/_search"))["hits"]["hits"]
        assert [hit["_source"]["tag"] for hit in hits] == (["new"] * 4 if successor else [])

    run_client(steps)


def test_resolve_lists_the_indexes_and_aliases_whose_own_names_match():
    async def steps(call):
        await succeed(call, "PUT", "/a1", {"aliases": {"all": {}, "b": {}}})
        await succeed(call, "PUT", "/c1", {"aliases": {"all": {}}})
        assert await succeed(call, "GET", "/_resolve/index/a*,missing") == {
            "indices": [{"name": "a1", "aliases": ["all", "b"], "attributes": ["open"]}],
            "aliases": [{"name": "all", "indices": ["a1", "c1"]}],
            "data_streams": [],
        }
        await succeed(call, "POST", "/c1/_close")
        found = await succeed(call, "GET", "/_resolve/index/*,-b*")
        assert [each["name"] for each in found["indices"]] == ["a1"]
        assert found["aliases"] == [{"name": "all", "indices": ["a1", "c1"]}]

    run_client(steps)


def test_an_empty_list_of_filters_keeps_the_named_analyzer():
    async def steps(call):
        found = await succeed(call, "POST", "/_analyze", {"filter": [], "analyzer": "standard", "text": ["A b"]})
        assert [each["token"] for each in found["tokens"]] == ["a", "b"]

    run_client(steps)
