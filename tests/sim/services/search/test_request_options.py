"""One simulated search node: the options that the coordinator applies, and the APIs that are built on searches."""

import asyncio
import json
from unittest.mock import patch

from cluster.pipeline.core import ClientRequest
from services.search.api.response_filter import ResponseFilter
from services.search.coordinator.searches import Searches
from services.search.engine.deadline import timed_out
from services.search.work_budget import WorkBudget
from tests.sim.services.search.test_api import EVERYTHING, assert_rejected, count, succeed
from tests.sim.services.search.test_requests import run_client
from tests.sim.services.test_entry_point_grants import create_index, denial
from tests.sim.services.test_grants import ALL, simulate

MAPPINGS = {"properties": {"n": {"type": "long"}, "tag": {"type": "keyword", "store": True}}}


async def ids(call, path, body):
    return [each["_id"] for each in (await succeed(call, "POST", path, body))["hits"]["hits"]]


async def slow_page(searches, scroll, next_page=Searches.next_page):
    await asyncio.sleep(1)
    return await next_page(searches, scroll)


async def check_searches(call):
    found = await succeed(call, "GET", "/books,notes/_search?sort=n:desc&size=1&rest_total_hits_as_int=true")
    assert (found["hits"]["total"], found["hits"]["hits"][0]["_id"]) == (6, "5")
    assert [each["index"] for each in found["_shards"]["failures"]] == ["notes"]
    await assert_rejected(call, "No mapping", "GET", "/books,notes/_search?sort=n&allow_partial_search_results=false")
    assert await ids(call, "/books,notes/_search", {"indices_boost": [{"no*": 2}], "size": 1}) == ["list"]

    assert (await succeed(call, "GET", "/books,notes/_count?q=_index:notes"))["count"] == 1
    await assert_rejected(call, "other", "POST", "/none*/_search", {"aggs": {"a": {"other": {}}}})
    await succeed(call, "PUT", "/_cluster/settings", {"transient": {"search.max_buckets": 5}})
    status, text = await call("POST", "/books/_search", {"aggs": {"a": {"terms": {"field": "n"}}}})
    assert (status, json.loads(text)["error"]["type"]) == (503, "too_many_buckets_exception")

    counts = [await succeed(call, "GET", f"/books/_count?terminate_after={limit}") for limit in (1, 6)]
    assert [(each["count"], each["terminated_early"]) for each in counts] == [(2, True), (6, False)]
    slices = [await ids(call, "/books/_search?scroll=1m", {"slice": {"id": at, "max": 3}}) for at in range(3)]
    assert (sorted(key for each in slices for key in each), sum(map(bool, slices))) == ([*"012345"], 2)
    await assert_rejected(call, "outside of a scroll", "POST", "/books/_search", {"slice": {"id": 0, "max": 2}})

    collapse = {"field": "parity", "inner_hits": {"name": "all", "sort": "n"}}
    body = {"collapse": collapse, "sort": {"n": "desc"}, "size": 1}
    (group,) = (await succeed(call, "POST", "/books/_search?rest_total_hits_as_int=true", body))["hits"]["hits"]
    inner = group["inner_hits"]["all"]["hits"]
    assert (inner["total"], [each["_id"] for each in inner["hits"]]) == (3, ["1", "3", "5"])
    await assert_rejected(call, "scroll context", "POST", "/books/_search?scroll=1m", body)

    for key, expected in (("list", ["1", "4"]), ("missing", [])):
        query = {"terms": {"n": {"index": "notes", "id": key, "path": "best.n"}}}
        assert await ids(call, "/books/_search", {"query": query, "sort": "n"}) == expected

    point = (await succeed(call, "POST", "/notes/_search/point_in_time?keep_alive=1s"))["pit_id"]
    assert await ids(call, "/_search", {"pit": {"id": point}}) == ["list"]
    await asyncio.sleep(1.1)
    assert (await call("POST", "/_search", {"pit": {"id": point}}))[0] == 404


async def check_inspection(call):
    explained = await succeed(call, "POST", "/books/_explain/1", {"query": {"match_all": {"boost": 3}}})
    assert (explained["matched"], explained["explanation"]["value"]) == (True, 3)
    assert not (await succeed(call, "GET", "/books/_explain/1?q=n:2"))["matched"]
    assert (await call("GET", "/books/_explain/9?q=n:2"))[0] == 404
    validated = await succeed(call, "POST", "/books,notes/_validate/query?explain", {"query": {"term": {"n": "x"}}})
    assert (validated["valid"], [each["valid"] for each in validated["explanations"]]) == (False, [False, True])
    fields = (await succeed(call, "GET", "/books,notes/_field_caps?fields=tag,*.n"))["fields"]
    assert [*fields] == ["best", "best.n", "tag"]
    assert fields["tag"]["text"] == {"type": "text", "indices": ["notes"], "searchable": True, "aggregatable": False}


async def check_documents(call):
    found = await succeed(call, "GET", "/books/_doc/1?stored_fields=tag,n&version=1")
    assert (found["fields"], "_source" in found) == ({"tag": ["t1"]}, False)
    assert (await call("GET", "/books/_doc/1?version=2"))[0] == 409
    assert (await call("PUT", "/books/_doc/9?require_alias=true", {}))[0] == 404

    hidden = {"settings": {"refresh_interval": -1}, "mappings": {"_source": {"excludes": ["secret"]}}}
    await succeed(call, "PUT", "/hidden", hidden)
    await succeed(call, "PUT", "/hidden/_doc/1", {"secret": 7, "open": 1})
    assert (await call("GET", "/hidden/_doc/1?realtime=false"))[0] == 404
    assert await succeed(call, "GET", "/hidden/_source/1?realtime=false&refresh=true") == {"open": 1}
    assert (await succeed(call, "POST", "/hidden/_update_by_query?refresh"))["updated"] == 1
    updated = await succeed(call, "POST", "/hidden/_update/1?refresh&_source=true", {"doc": {"open": 2}})
    assert (updated["get"]["_source"], updated["forced_refresh"]) == ({"open": 2}, True)
    assert (await succeed(call, "GET", "/hidden/_count?q=secret:7"))["count"] == 1


async def check_reindex(call):
    source = {"index": "books", "query": {"range": {"n": {"lt": 5}}}, "_source": ["n"], "sort": {"n": "desc"}}
    body = {"source": source, "dest": {"index": "copy", "routing": "=r", "version_type": "external"}, "max_docs": 2}
    assert (await succeed(call, "POST", "/_reindex?refresh", body))["created"] == 2
    hits = (await succeed(call, "GET", "/copy/_search?sort=n"))["hits"]["hits"]
    assert [(each["_source"], each["_routing"]) for each in hits] == [({"n": 3}, "r"), ({"n": 4}, "r")]
    status, text = await call("POST", "/_reindex", body)
    assert (status, json.loads(text)["version_conflicts"]) == (409, 2)
    for size, conflicts in ((1, 2), (9, 3)):  # Each copy skips the documents of the earlier ones.
        resumed = {"source": source | {"size": size}, "max_docs": 1, "conflicts": "proceed"}
        response = await succeed(call, "POST", "/_reindex", body | resumed)
        assert (response["created"], response["version_conflicts"]) == (1, conflicts)
    await assert_rejected(call, "[max_docs]", "POST", "/_reindex", body | {"max_docs": 0})
    query = {"bool": {"must_not": {"terms": {"n": {"index": "notes", "id": "", "path": "best.n"}}}}}
    await assert_rejected(call, "[id]", "POST", "/books/_update_by_query", {"query": query})
    await assert_rejected(call, "[id]", "POST", "/books/_delete_by_query", {"query": query})
    await succeed(call, "POST", "/_reindex", {"source": {"index": "hidden"}, "dest": {"index": "whole"}})
    assert await succeed(call, "GET", "/whole/_source/1") == {"secret": 7, "open": 2}
    await assert_rejected(call, "reading from", "POST", "/_reindex", body | {"dest": {"index": "books"}})
    await assert_rejected(call, "[script]", "POST", "/_reindex", body | {"script": "x"})
    await assert_rejected(call, "[remote]", "POST", "/_reindex", body | {"source": source | {"remote": {}}})

    with patch.object(Searches, "next_page", slow_page):
        path = "/books/_delete_by_query?refresh&scroll_size=2&wait_for_completion=false"
        task = (await succeed(call, "POST", path, EVERYTHING))["task"]
        assert (await call("GET", f"/_tasks/{task}?wait_for_completion=true&timeout=500ms"))[0] == 408
        await succeed(call, "POST", f"/_tasks/{task}/_cancel?wait_for_completion=true")
    response = (await succeed(call, "GET", f"/_tasks/{task}"))["response"]
    assert (response["deleted"], response["canceled"], await count(call, "books")) == (2, "by user request", 4)


def test_request_options_give_the_documented_results():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"settings": {"number_of_shards": 2}, "mappings": MAPPINGS})
        lines = [
            line for at in range(6) for line in ({"index": {"_id": at}}, {"n": at, "tag": f"t{at}", "parity": at % 2})
        ]
        await succeed(call, "POST", "/books/_bulk?refresh", *lines)
        await succeed(call, "PUT", "/notes/_doc/list?refresh", {"best": [{"n": 1}, {"n": [4, None]}], "tag": "a"})
        for check in (check_searches, check_inspection, check_documents, check_reindex):
            await check(call)

    run_client(steps)


def test_requests_that_name_an_index_in_their_body_need_its_grants():
    async def script(session):
        async def call(user, method, path, body=None):
            status, text = await session.http(user, method, path, json.dumps(body) if body else "")
            return status, json.loads(text)

        def copy(source, destination):
            return {"source": {"index": source}, "dest": {"index": destination}}

        await create_index(session)
        await call("bob", "PUT", "/open/_doc/1?refresh", {"a": 1})
        point = {"pit": {"id": (await call("ann", "POST", "/current/_pit?keep_alive=1m"))[1]["id"]}}
        task = (await call("ann", "POST", "/_reindex?wait_for_completion=false", copy("open", "copy")))[1]["task"]
        assert [(await call(user, "POST", "/_search", point))[0] for user in ("ann", "bob")] == [200, 404]
        assert [(await call(user, "GET", f"/_tasks/{task}"))[0] for user in ("ann", "bob")] == [200, 404]
        assert (await call("bob", "POST", f"/_tasks/{task}/_cancel"))[0] == 404
        assert (await call("bob", "DELETE", "/_pit", point["pit"]))[0] == 404

        await call("bob", "PUT", "/open/_doc/2?refresh", {"a": 2})
        for name in ("open", "copy"):  # A denial stops a running task before its next batch.
            await session.grant_ann(ALL)
            with patch.object(Searches, "next_page", slow_page):
                body = {"source": {"index": "open", "size": 1}, "dest": {"index": "copy"}}
                task = (await call("ann", "POST", "/_reindex?wait_for_completion=false", body))[1]["task"]
                await asyncio.sleep(0.5)
                assert (await call("bob", "GET", "/_tasks"))[1] == {"nodes": {}}
                await session.grant_ann(ALL, denial("*", name.encode()))
                response = (await call("ann", "GET", f"/_tasks/{task}?wait_for_completion=true"))[1]["response"]
            assert (response["updated"], [each["status"] for each in response["failures"]]) == (1, [403])
            assert ("id" in response["failures"][0]) == (name == "copy")

        for name in ("pay-1", "current"):
            await session.grant_ann(ALL, denial("*", name.encode()))
            for path, body in (
                ("/_search", point),
                ("/_reindex", copy(name, "copy")),
                ("/_reindex", copy("open", name)),
                ("/open/_search", {"query": {"terms": {"a": {"index": name, "id": "1", "path": "salary"}}}}),
                ("/open/_search", {"query": {"more_like_this": {"like": {"_index": name, "_id": "1"}}}}),
                ("/open/_search", {"indices_boost": {name: 2}}),
            ):
                assert (await call("ann", "POST", path, body))[0] == 403, body

    simulate("search", script)


def test_unmapped_fields_are_listed_and_task_descriptions_are_truncated():
    async def steps(call):
        for name in "abc":
            await succeed(call, "PUT", f"/{name}/_doc/1", {name: 1})
        await succeed(call, "GET", "/_field_caps?fields=*")
        await succeed(call, "GET", "/_field_caps?fields=a&include_unmapped")
        fields = (await succeed(call, "GET", "/_field_caps?fields=*&include_unmapped"))["fields"]
        assert fields["a"]["unmapped"]["indices"] == ["b", "c"]
        body = {"source": {"index": "z" * 10_000 + "*"}, "dest": {"index": "a"}}
        task = (await succeed(call, "POST", "/_reindex?wait_for_completion=false", body))["task"]
        assert len((await succeed(call, "GET", f"/_tasks/{task}"))["task"]["description"]) == 10_000

    run_client(steps)


def test_any_value_of_refresh_is_accepted_as_in_earlier_releases():
    async def steps(call):
        assert (await succeed(call, "PUT", "/a/_doc/1?refresh=1", {}))["forced_refresh"]
        await succeed(call, "POST", "/a/_bulk?refresh=yes", {"index": {}}, {})
        assert await count(call, "a") == 2

    run_client(steps)


def test_the_analysis_of_a_short_text_leaves_the_event_loop():
    async def steps(call):
        with patch.object(WorkBudget, "run_in_thread", autospec=True, side_effect=WorkBudget.run_in_thread) as run:
            (token,) = (await succeed(call, "POST", "/_analyze", {"text": "A"}))["tokens"]
        assert (token["token"], run.call_count) == ("a", 1)

    run_client(steps)


def test_sorts_and_aggregations_read_the_name_of_the_index():
    async def steps(call):
        for index, number in (("b", 1), ("a", 2), ("b", 3), ("c", 4)):
            await succeed(call, "PUT", f"/{index}/_doc/{number}?refresh", {"n": number})

        async def sort_values(**body):
            return [hit["sort"] for hit in (await succeed(call, "POST", "/_search", body))["hits"]["hits"]]

        assert await sort_values(sort=["_index", "n"]) == [["a", 2], ["b", 1], ["b", 3], ["c", 4]]
        assert await sort_values(sort=[{"_index": "desc"}, "n"], search_after=["b", 1]) == [["b", 3], ["a", 2]]
        assert await sort_values(sort="_index", search_after=["b"]) == [["c"]]
        terms = {"terms": {"field": "_index"}}
        aggregations = {"terms": terms, "pages": {"composite": {"sources": [{"i": terms}], "after": {"i": "a"}}}}
        found = (await succeed(call, "POST", "/_search", {"aggs": aggregations}))["aggregations"]
        assert [(each["key"], each["doc_count"]) for each in found["terms"]["buckets"]] == [
            ("b", 2),
            ("a", 1),
            ("c", 1),
        ]
        assert [each["key"]["i"] for each in found["pages"]["buckets"]] == ["b", "c"]

    run_client(steps)


def test_a_get_returns_stored_ranges():
    async def steps(call):
        mappings = {"properties": {"pages": {"type": "integer_range", "store": True}}}
        await succeed(call, "PUT", "/books", {"mappings": mappings})
        await succeed(call, "PUT", "/books/_doc/1", {"pages": {"gte": 1, "lte": 5}})
        document = await succeed(call, "GET", "/books/_doc/1?stored_fields=pages")
        assert document["fields"] == {"pages": [{"gte": 1, "lte": 5}]}

    run_client(steps)


def test_only_a_repeatable_request_fails_if_filter_path_times_out():
    async def steps(call):
        with patch.object(ResponseFilter, "apply", side_effect=timed_out()):
            written = await succeed(call, "PUT", "/books/_doc/1?refresh&filter_path=result", {"n": 1})
            assert written["result"] == "created"
            assert written["_id"] == "1"
            page = await succeed(call, "POST", "/books/_search?scroll=1m&filter_path=took")
            assert len(page["hits"]["hits"]) == 1
            page = await succeed(call, "POST", "/_search/scroll?filter_path=took", {"scroll_id": page["_scroll_id"]})
            assert page["hits"]["hits"] == []
            status, _ = await call("GET", "/books/_doc/1?filter_path=found")
            assert status == 504

    run_client(steps)


def test_the_grants_of_many_alias_actions_are_not_checked_in_a_thread():
    checks_by_step = []
    run_in_thread = WorkBudget.run_in_thread

    async def steps(call):
        async def count_checks(*arguments, **options):
            earlier_checks = require.call_count
            result = await run_in_thread(*arguments, **options)
            checks_by_step.append(require.call_count - earlier_checks)
            return result

        await succeed(call, "PUT", "/books")
        actions = [{"add": {"index": "books", "alias": f"tenant-{number}"}} for number in range(500)]
        with (
            patch.object(ClientRequest, "require", autospec=True, side_effect=ClientRequest.require) as require,
            patch.object(WorkBudget, "run_in_thread", count_checks),
        ):
            await succeed(call, "POST", "/_aliases", {"actions": actions})
        assert require.call_count >= len(actions)
        assert checks_by_step == [0]

    run_client(steps)
