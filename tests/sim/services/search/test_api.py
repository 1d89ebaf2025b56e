"""One simulated search node: requests that must affect only what they name, damaged indexes and full disks."""

import asyncio
import json
import random
from unittest.mock import patch
from urllib.parse import quote

from cluster.pipeline import ClientRequest
from services.search.api import by_query
from services.search.engine.simulated import SimulatedIndexes
from services.search.indexing import feeder
from tests.sim.services.search.test_requests import run_client, run_with_disk

EVERYTHING = {"query": {"match_all": {}}}


async def succeed(call, method, path, *lines):
    status, body = await call(method, path, *lines)
    assert status in (200, 201), body
    return json.loads(body)


async def assert_rejected(call, reason, method, path, *lines):
    status, body = await call(method, path, *lines)
    assert (status, reason in body.decode()) == (400, True), (path, lines, body)


async def count(call, index):
    return (await succeed(call, "GET", f"/{index}/_count"))["count"]


def test_a_key_that_ends_with_a_dot_is_indexed_without_it():
    async def steps(call):
        mappings = {"dynamic": False, "properties": {"dept.id": {"type": "long"}}}
        await succeed(call, "PUT", "/a", {"mappings": mappings})
        for source in ({"dept.": {"id": 5}}, {"dept": {"id.": 5}}, {"dept.id..": 5}, {"other.": 5}):
            await succeed(call, "POST", "/a/_doc?refresh", source)
        query = {"bool": {"must_not": {"term": {"dept.id": 5}}}}
        assert (await succeed(call, "POST", "/a/_delete_by_query", {"query": query}))["deleted"] == 1
        await succeed(call, "POST", "/b/_doc?refresh", {"new.": 5})
        assert (await succeed(call, "GET", "/b/_count?q=new:5"))["count"] == 1

    run_client(steps)


def test_options_that_opensearch_ignores_are_accepted():
    async def steps(call):
        analyzer = {"tokenizer": "standard", "filter": ["lowercase"], "language": "english", "stopwords": ["the"]}
        await succeed(call, "PUT", "/a", {"settings": {"analysis": {"analyzer": {"default": analyzer}}}})
        for text in ("The books", "a book"):
            await succeed(call, "POST", "/a/_doc?refresh", {"text": text})
        assert (await succeed(call, "GET", "/a/_count?q=text:the"))["count"] == 1
        assert (await succeed(call, "POST", "/a/_delete_by_query?q=text:book&_source=other"))["deleted"] == 1

    run_client(steps)


def test_a_query_that_cannot_be_evaluated_deletes_nothing():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"tag": "a", "year": 1})
        path = "/books/_delete_by_query?refresh"
        for query in ({}, [], "", 0, False):
            await assert_rejected(call, "[query]", "POST", path, {"query": query})
        await succeed(call, "PUT", "/books/_alias/novels")
        for query in ({"term": {"_index": "books"}}, {"term": {"_index": "novels"}}, {"exists": {"field": "_seq_no"}}):
            await succeed(call, "POST", path, {"query": {"bool": {"must_not": query}}})
        for name in ("_source", "_nested_path", "_field_names"):
            for query in ({"term": {name: "books"}}, {"exists": {"field": name}}):
                await assert_rejected(call, name, "POST", path, {"query": {"bool": {"must_not": query}}})
        for text in ("tag:a AND year:[x TO y]", "tag:a AND year:x*"):
            await succeed(call, "POST", path, {"query": {"query_string": {"query": text, "lenient": True}}})
        assert await count(call, "books") == 1
        await succeed(call, "GET", "/books/_search?stored_fields=_routing")

    run_client(steps)


def test_a_parameter_applies_to_every_batch_and_every_search():
    async def steps(call):
        await succeed(call, "POST", "/books/_bulk?refresh", *[{"index": {}}, {"year": 1}] * 5)
        search = [{}, {"aggs": {"a": {"max": {"field": "year"}}}}]
        responses = (await succeed(call, "POST", "/books/_msearch?typed_keys", *search * 2))["responses"]
        assert [[*each["aggregations"]] for each in responses] == [["max#a"]] * 2
        await assert_rejected(call, "scroll_size", "POST", "/books/_delete_by_query?scroll_size=0", EVERYTHING)
        deleted = await succeed(call, "POST", "/books/_delete_by_query?refresh&scroll_size=2", EVERYTHING)
        assert deleted["batches"] == 3
        assert await count(call, "books") == 0

    run_client(steps)


def test_a_change_by_query_takes_smaller_batches_of_large_documents():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"settings": {"number_of_shards": 3}, "mappings": {"dynamic": False}})
        lines = [line for at in range(40) for line in ({"index": {"_id": at}}, {"text": "x" * 100 * at})]
        await succeed(call, "POST", "/books/_bulk?refresh", *lines)
        assert (await call("GET", "/books/_search?size=40"))[0] == 429
        updated = await succeed(call, "POST", "/books/_update_by_query?refresh")
        assert (updated["updated"], updated["batches"] > 1) == (40, True)
        found = await succeed(call, "GET", "/books/_search?size=40&version&_source=false")
        assert [each["_version"] for each in found["hits"]["hits"]] == [2] * 40
        deleted = await succeed(call, "POST", "/books/_delete_by_query?refresh", EVERYTHING | {"size": 4})
        assert deleted["batches"] >= 10
        assert (deleted["deleted"], await count(call, "books")) == (40, 0)

    with (
        patch("services.search.execution.hits.HITS_BYTES_MAX", 10_000),
        patch("services.search.coordinator.cursors.SHARD_PAGE_BYTES_MIN", 1),
        patch.object(by_query, "BATCH_BYTES", 9000),
    ):
        run_client(steps)


def test_unsupported_parameters_and_options_are_rejected_before_any_change():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh&timeout=1m&filter_path=result", {"year": 1})
        await succeed(call, "PUT", "/books/_alias/a")
        await succeed(call, "PUT", "/_template/t?create=true", {"index_patterns": "t*"})
        for reason, *request in (
            ("[q]", "DELETE", "/books?q=year:2"),
            ("_delete_by_query", "DELETE", "/books", {"query": {"term": {"year": 2}}}),
            ("op_type", "POST", "/books/_bulk?op_type=create", {"index": {"_id": "1"}}, {}),
            ("together", "PUT", "/books/_doc/1?version=0&version_type=external&if_seq_no=0&if_primary_term=1", {}),
            ("if_seqno", "PUT", "/books/_doc/1?if_seqno=7", {}),
            ("if_seq_no", "PUT", "/books/_doc/1?if_primary_term=1", {}),
            ("if_primary_term", "PUT", "/books/_doc/1?if_seq_no=0", {}),
            ("pipeline", "POST", "/books/_update_by_query?pipeline=p"),
            ("terminate_after", "POST", "/books/_delete_by_query?terminate_after=1", EVERYTHING),
            ("_id", "POST", "/books/_bulk", {"delete": {"_id": ""}}),
            ("indexes", "POST", "/_msearch", {"indexes": "other"}, {}),
            ("ruting", "POST", "/books/_mget", {"docs": [{"_id": 1, "ruting": "a"}]}),
            ("filter", "POST", "/_aliases", {"actions": [{"remove": {"index": "books", "alias": "a", "filter": {}}}]}),
            ("already exists", "PUT", "/_template/t?create=true", {"index_patterns": "u*"}),
            ("PUT /books/_doc", "PUT", "/books/_doc/", {}),
            ("_recovery", "GET", "/_recovery"),
        ):
            await assert_rejected(call, reason, *request)
        assert [*await succeed(call, "GET", "/_alias")] == ["books"]
        assert (await succeed(call, "GET", "/books/_doc/1"))["_version"] == 1
        assert (await succeed(call, "POST", "/_msearch", {"indices": ["other"]}, {}))["responses"][0]["status"] == 404

    run_client(steps)


def test_an_update_by_query_preserves_the_bytes_of_the_source():
    async def steps(call):
        source = '{"price":1.10,"balance":12345678901234567890.12345}'
        await succeed(call, "PUT", f"/books/_doc/1?refresh&source={quote(source)}")
        assert (await succeed(call, "POST", "/books/_update_by_query?q="))["updated"] == 0
        assert (await succeed(call, "POST", "/books/_update_by_query"))["updated"] == 1
        assert await call("GET", "/books/_source/1") == (200, source.encode())

    run_client(steps)


def test_a_new_index_overrides_only_the_parts_of_a_template_that_it_names():
    def layer(name, kind):
        template = {name: {"match": name, "mapping": {"type": kind}}}
        return {"mappings": {"dynamic_templates": [template], "properties": {"o.c": {"type": kind}}}}

    async def steps(call):
        await succeed(call, "PUT", "/_index_template/t", {"index_patterns": "t", "template": layer("a", "byte")})
        await succeed(call, "PUT", "/t", layer("b", "short"))
        await succeed(call, "PUT", "/t/_doc/1", {"o": {"a": 1, "b": 1}})
        fields = (await succeed(call, "GET", "/t/_mapping"))["t"]["mappings"]["properties"]["o"]["properties"]
        assert [each["type"] for each in fields.values()] == ["byte", "short", "short"]

    run_client(steps)


def test_an_empty_id_fails_only_its_own_bulk_item():
    async def steps(call):
        lines = [{"index": {"_id": ""}}, {}, {"create": {"_id": ""}}, {}, {"index": {"_id": "1"}}, {}]
        items = (await succeed(call, "POST", "/books/_bulk?refresh", *lines))["items"]
        assert [result["status"] for item in items for result in item.values()] == [400, 400, 201]
        assert await count(call, "books") == 1

    run_client(steps)


def test_patterns_select_only_the_requested_indexes():
    async def steps(call):
        for name in ("foo_foo", "bar_bar", "foo_closed"):
            await succeed(call, "PUT", f"/{name}", {"aliases": {"foo": {}}})
        await succeed(call, "POST", "/foo_closed/_close")
        await succeed(call, "DELETE", "/foo*?expand_wildcards=closed")
        await succeed(call, "DELETE", "/foo*?expand_wildcards=none")
        await assert_rejected(call, "matches an alias", "DELETE", "/foo,foo_*")
        assert (await call("DELETE", "/-foo_foo"))[0] == 404
        assert (await call("GET", "/none*?allow_no_indices=false"))[0] == 404
        # Elasticsearch issues 23960 and 62642.
        remove = {"remove": {"index": "foo*", "alias": "foo", "must_exist": True}}
        await succeed(call, "POST", "/_aliases", {"actions": [remove]})
        add = {"add": {"index": "foo_foo", "alias": "new"}}
        assert (await call("POST", "/_aliases", {"actions": [add, remove]}))[0] == 404
        assert await succeed(call, "GET", "/_alias") == {
            "bar_bar": {"aliases": {"foo": {}}},
            "foo_foo": {"aliases": {}},
        }

    run_client(steps)


def test_source_filters_apply_to_names_with_dots():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1", {"user.password": "x", "username": "ann"})
        assert await succeed(call, "GET", "/books/_source/1?_source_excludes=user") == {"username": "ann"}
        assert await succeed(call, "GET", "/books/_source/1?_source_includes=user") == {"user.password": "x"}

    run_client(steps)


def test_an_update_returns_the_requested_source():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1", {"a": 1})
        updated = await succeed(call, "POST", "/books/_update/1?_source=true", {"doc": {"b": 2}})
        assert updated["get"]["_source"] == {"a": 1, "b": 2}
        bulk = await succeed(call, "POST", "/books/_bulk", {"update": {"_id": 1}}, {"doc": {}, "_source": ["b"]})
        assert bulk["items"][0]["update"]["get"]["_source"] == {"b": 2}

    run_client(steps)


def test_an_aggregation_has_the_type_of_the_index_that_maps_its_field():
    async def steps(call):
        await succeed(call, "PUT", "/logs-1/_doc/1?refresh", {})
        await succeed(call, "PUT", "/logs-2", {"mappings": {"properties": {"client": {"type": "ip"}}}})
        await succeed(call, "PUT", "/logs-2/_doc/1?refresh", {"client": "10.0.0.1"})
        terms = {"terms": {"field": "client"}}
        aggregations = {"a": {"global": {}, "aggs": {"b": terms}}, "c": {"composite": {"sources": [{"d": terms}]}}}
        found = (await succeed(call, "POST", "/logs-*/_search", {"aggs": aggregations}))["aggregations"]
        assert found["a"]["b"]["buckets"] == [{"key": "10.0.0.1", "doc_count": 1}]
        assert found["c"]["buckets"] == [{"key": {"d": "10.0.0.1"}, "doc_count": 1}]

    run_client(steps)


def test_a_scroll_requires_the_permission_for_every_page():
    def deny_books(request, action, index):
        if index == "books":
            raise request.deny("denied", action, index)

    async def steps(call):
        await succeed(call, "POST", "/books/_bulk?refresh", *[{"index": {}}, {}] * 3)
        path = "/_search/scroll/" + (await succeed(call, "GET", "/books/_search?scroll=1d&size=1"))["_scroll_id"]
        assert (await call("GET", path))[0] == 200
        with patch.object(ClientRequest, "require", deny_books):
            assert (await call("GET", path))[0] == 403

    run_client(steps)


def test_an_idle_index_is_verified_and_rebuilt_if_it_is_damaged():
    results = []
    is_intact = SimulatedIndexes.is_intact

    async def damage_once(indexes, directory):
        if not results:
            await indexes.remove(directory)
        results.append(await is_intact(indexes, directory))
        return results[-1]

    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {})
        await asyncio.sleep(20)
        assert results[:2] == [False, True]
        assert await count(call, "books") == 1

    with patch.object(feeder, "SCRUB_INTERVAL_S", 5.0), patch.object(SimulatedIndexes, "is_intact", damage_once):
        run_client(steps)


def test_the_space_of_a_deleted_index_is_reclaimed_on_a_full_disk():
    size = 1 << 19

    async def steps(call, disk):
        await succeed(call, "PUT", "/big", {"mappings": {"dynamic": False}})
        await succeed(call, "PUT", "/big/_doc/1?refresh", {"a": random.Random(1).randbytes(size // 2).hex()})
        disk.capacity_bytes = 10 * disk.used_bytes
        await asyncio.sleep(30)
        assert (await call("PUT", "/big/_doc/2", {}))[0] == 429
        used = disk.used_bytes
        await succeed(call, "DELETE", "/big")
        await asyncio.sleep(30)
        assert used - disk.used_bytes > 1.4 * size  # The index and the records each had a copy of the document.

    run_with_disk(steps, {"search": {"disk.kept_free_share": 0.95}})


def test_deletions_of_documents_leave_space_for_deleting_their_index(monkeypatch):
    monkeypatch.setattr("services.search.store.writes.DOCUMENTS_PER_MESSAGE_MAX", 100)
    ids = [random.Random(number).randbytes(250).hex() for number in range(1900)]

    async def bulk(call, action, *source):
        lines = (line for each in ids for line in ({action: {"_id": each}}, *source))
        response = await succeed(call, "POST", "/big/_bulk?filter_path=items.*.status", *lines)
        return [item[action]["status"] for item in response["items"]]

    async def steps(call, disk):
        await bulk(call, "index", {})
        disk.capacity_bytes = 10 * disk.used_bytes  # A full disk flushes the writes.
        await asyncio.sleep(30)
        disk.capacity_bytes = int(1.45 * disk.used_bytes)
        await asyncio.sleep(15)
        statuses = await bulk(call, "delete")
        assert (statuses[0], set(statuses)) == (200, {200, 429})
        used = disk.used_bytes
        await succeed(call, "DELETE", "/big")
        await asyncio.sleep(60)
        assert used - disk.used_bytes > 2 * sum(map(len, ids))

    run_with_disk(steps, {"search": {"disk.kept_free_share": 0.95}})


def test_a_short_search_waits_for_the_next_loop_iteration_instead_of_a_thread():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"year": 1})
        has_time = iter([False, False, True])
        with (
            patch.object(SimulatedIndexes, "run_inline", lambda _, search: search() if next(has_time) else None),
            patch.object(SimulatedIndexes, "run", side_effect=AssertionError),
        ):
            assert await count(call, "books") == 1

    run_client(steps)


def test_alias_actions_select_from_the_state_before_the_request():
    """The expected statuses and aliases are those of OpenSearch 3.5."""

    def add(index, alias="x"):
        return {"add": {"index": index, "alias": alias}}

    def remove(index, alias="x", **options):
        return {"remove": {"index": index, "alias": alias, **options}}

    async def steps(call):
        for name in ("a1", "a2"):
            await succeed(call, "PUT", f"/{name}")
        for actions, *expected in (
            ([add("a2"), remove("a*")], 200, "y", "x"),
            ([remove("a*"), add("a2")], 200, "y", "x"),
            ([add("a2"), remove("*", "*")], 200, "", "x"),
            ([add("a1"), remove("a1")], 200, "y", ""),
            ([remove("a1"), add("typo*")], 404, "xy", ""),
            ([remove("typo*"), add("a2")], 404, "xy", ""),
            ([remove("a2"), remove("a2", "y")], 404, "xy", ""),
            ([remove("a2", must_exist=False)], 200, "xy", ""),
            ([remove("a*", must_exist=True)], 404, "xy", ""),
            ([remove("a1", "x,y")], 404, "xy", ""),
        ):
            await call("DELETE", "/a*/_alias/*")
            await succeed(call, "POST", "/_aliases", {"actions": [add("a1"), add("a1", "y")]})
            status, _ = await call("POST", "/_aliases", {"actions": actions})
            found = await succeed(call, "GET", "/_alias")
            assert [status, *("".join(sorted(found[name]["aliases"])) for name in ("a1", "a2"))] == expected, actions

    run_client(steps)


def test_many_alias_actions_are_applied_atomically():
    async def steps(call):
        names = [f"tenant-{number}" for number in range(1000)]
        await succeed(call, "PUT", "/books", {"aliases": {name: {} for name in names}})
        removal = {"remove": {"index": "books", "aliases": names}}
        invalid = {"add": {"index": "books", "alias": "_b"}}
        await assert_rejected(call, "_b", "POST", "/_aliases", {"actions": [removal] * 51 + [invalid]})
        assert len((await succeed(call, "GET", "/_alias"))["books"]["aliases"]) == 1000
        patterns = {"remove": {"index": "books", "aliases": [f"{name}*" for name in names[:100]]}}
        await succeed(call, "POST", "/_aliases", {"actions": [patterns]})
        assert await succeed(call, "GET", "/_alias") == {"books": {"aliases": {}}}

    run_client(steps)


def test_added_aliases_count_toward_the_memory_budget():
    async def steps(call):
        await succeed(call, "PUT", "/books")
        await succeed(call, "PUT", "/films")
        names = [f"tenant-{number}" for number in range(1000)]
        large_filter = {"terms": {"tag": ["x" * 1000] * 600}}
        addition = {"add": {"index": "*", "aliases": names, "filter": large_filter}}
        assert (await call("POST", "/_aliases", {"actions": [addition]}))[0] == 429
        assert await succeed(call, "GET", "/_alias") == {"books": {"aliases": {}}, "films": {"aliases": {}}}

    run_client(steps)


def test_the_aliases_of_an_action_share_its_filter():
    async def steps(call):
        names = [f"tenant-{number}" for number in range(20)]
        await succeed(call, "PUT", "/books")
        definition = {"filter": {"ids": {"values": names}}}
        addition = {"index": "books", "aliases": names} | definition
        await succeed(call, "POST", "/_aliases", {"actions": [{"add": addition}]})
        assert (await succeed(call, "GET", "/_alias"))["books"]["aliases"] == dict.fromkeys(names, definition)
        invalid = addition | {"aliases": ["a", "_b"]}
        await assert_rejected(call, "_b", "POST", "/_aliases", {"actions": [{"add": invalid}]})

    run_client(steps)


def test_an_index_expression_can_have_many_patterns():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"aliases": {f"tenant-{number}": {} for number in range(900)}})
        await succeed(call, "GET", f"/{','.join(f'{number}-*' for number in range(1000))}/_count")
        await succeed(call, "GET", f"/{','.join(['*'] * 50)}/_count")

    run_client(steps)


def test_a_definition_can_change_from_one_to_true():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": {"properties": {"tag": {"type": "keyword"}}}})
        for value in (1, True):
            await succeed(call, "PUT", "/books/_alias/a", {"filter": {"term": {"tag": value}}})
            await succeed(call, "PUT", "/books/_mapping", {"_meta": {"flag": value}})
            stored = (await succeed(call, "GET", "/books"))["books"]
            assert stored["aliases"]["a"]["filter"]["term"]["tag"] is value
            assert stored["mappings"]["_meta"]["flag"] is value

    run_client(steps)


def test_the_source_parameter_overrides_stored_fields():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"tag": "a"})
        response = await succeed(call, "POST", "/books/_search?_source=true", {"stored_fields": "tag"})
        assert response["hits"]["hits"][0]["_source"] == {"tag": "a"}

    run_client(steps)


def test_segments_lists_every_shard():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"number_of_shards": 2}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {})
        copies = [copy for (copy,) in (await succeed(call, "GET", "/a/_segments"))["indices"]["a"]["shards"].values()]
        assert sorted(each["num_search_segments"] for each in copies) == [0, 1]
        assert [segment["num_docs"] for each in copies for segment in each["segments"].values()] == [1]
        required = {"attributes", "compound", "generation", "memory_in_bytes", "size_in_bytes", "version"}
        assert all(required <= segment.keys() for each in copies for segment in each["segments"].values())

    run_client(steps)


def test_requests_of_the_java_client_for_elasticsearch():
    async def steps(call, _):
        await succeed(call, "PUT", "/a/_doc/1?refresh", {})
        assert (await succeed(call, "POST", "/_cat/count/a?format=json"))[0]["count"] == "1"
        assert b"/_cat/count/{index}\n" in (await call("GET", "/_cat"))[1]
        (node,) = (await succeed(call, "GET", "/_search_shards"))["nodes"].values()
        assert node["external_id"] == node["name"]

    run_with_disk(steps, {"search": {"search.elasticsearch_clients": "true"}})
