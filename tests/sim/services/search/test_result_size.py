"""A request that repeats a large value in its buckets, fields, shards or updates uses limited memory."""

import asyncio
import gc
import json
import tracemalloc
from base64 import b64encode
from contextlib import nullcontext
from functools import partial
from itertools import count
from unittest.mock import patch

import pytest

import services.search.main  # Its modules must copy the limits before a test changes them.
from net.rpc.response_budget import ResponseBudget
from runtime.real import resident_memory
from runtime.real.resident_memory import ResidentMemory
from services.search import result_size
from services.search.aggregations import reduction
from services.search.coordinator.searches import Searches
from services.search.errors import SearchError
from services.search.execution import hits, returned_fields
from services.search.execution import search as shard_search
from services.search.mapping.mapping import Mapping
from services.search.store import documents
from services.search.store.documents import DocumentStore
from services.search.store.records import Write
from services.search.store.validation import validate_documents
from services.search.store.writes import Operation
from tests.sim.services.search.test_api import assert_rejected, succeed
from tests.sim.services.search.test_requests import run_client

TAGS = {"terms": {"field": "tags", "size": 100}}
EMPTY_BUCKETS = {"histogram": {"field": "n", "interval": 1, "extended_bounds": {"min": 0, "max": 99}}}
MAPPINGS = {
    "properties": {
        "n": {"type": "long"},
        "tags": {"type": "keyword"},
        "long": {"type": "keyword"},
        "text": {"type": "text", "fields": {f"copy{at}": {"type": "text"} for at in range(50)}},
    }
}
DOCUMENT = {"n": 1, "tags": [*map(str, range(100))], "long": "x" * 1000, "text": "a " * 500}
TAGGED = {"pre_tags": ["<" * 200], "fields": {"text": {}}}


def index_lines(sources):
    """Returns the lines of a bulk request that indexes the sources with their positions as IDs."""
    lines = []
    for number, source in enumerate(sources):
        lines += [{"index": {"_id": number}}, source]
    return lines


def under(parent, child, name="child"):
    return {"size": 0, "aggs": {"parent": parent | {"aggs": {name: child}}}}


def composite(*sources):
    terms = [{name: {"terms": {"field": field}}} for name, field in sources]
    return {"size": 0, "aggs": {"pages": {"composite": {"size": 100, "sources": terms}}}}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(hits, "HITS_BYTES_MAX", 20_000)
    monkeypatch.setattr(reduction, "AGGREGATIONS_BYTES_MAX", 30_000)
    monkeypatch.setattr(result_size, "REQUEST_BYTES_MAX", 60_000)


@pytest.mark.parametrize(
    ("body", "subject"),
    [
        (under(TAGS, {"top_hits": {"size": 1}}), "hits"),
        ({"fields": ["text.*"]}, "hits"),
        ({"query": {"match": {"text": "a"}}, "highlight": TAGGED}, "hits"),
        (under(TAGS, {"terms": {"field": "long"}}), "results of the shards"),
        (under(TAGS, {"cardinality": {"field": "tags"}}), "results of the shards"),
        (under(EMPTY_BUCKETS, {"max": {"field": "n"}}, name="x" * 1000), "aggregations"),
        (under(EMPTY_BUCKETS, {"max": {"field": "n"}, "meta": {"note": "x" * 1000}}), "aggregations"),
        (under(EMPTY_BUCKETS, {"percentiles": {"field": "n", "percents": [*range(100)]}}), "aggregations"),
        (under(EMPTY_BUCKETS, {"filters": {"filters": {"x" * 1000: {"match_all": {}}}}}), "aggregations"),
        (composite(("x" * 1000, "tags")), "aggregations"),
        (composite(("first", "long"), ("second", "tags")), "aggregations"),
    ],
)
def test_repeated_values_count_towards_a_limit(body, subject):
    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": MAPPINGS})
        await succeed(call, "PUT", "/books/_doc/1?refresh", DOCUMENT)
        await succeed(call, "POST", "/books/_search", under(TAGS, {"max": {"field": "n"}}) | {"size": 1})
        status, text = await call("POST", "/books/_search", body)
        assert (status, f"the {subject} exceed" in text.decode()) == (429, True), text[:500]

    run_client(steps)


def test_formatted_values_count_before_all_are_built(monkeypatch):
    calls = count()
    format_number = returned_fields.format_number

    def count_call(value, pattern):
        next(calls)
        return format_number(value, pattern)

    monkeypatch.setattr(returned_fields, "format_number", count_call)

    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"n": [*range(2000)]})
        body = {"_source": False, "docvalue_fields": [{"field": "n", "format": "0" + "x" * 99}]}
        assert (await call("POST", "/books/_search", body))[0] == 429
        assert next(calls) < 500

    run_client(steps)


def test_the_shards_of_a_page_share_a_limit():
    async def steps(call):
        await succeed(call, "PUT", "/books", {"settings": {"number_of_shards": 8}, "mappings": {"dynamic": False}})
        lines = index_lines([{"text": "x" * 900}] * 100)
        await succeed(call, "POST", "/books/_bulk?refresh", *lines)
        status, text = await call("GET", "/books/_search?size=100&allow_partial_search_results=false")
        assert (status, b"the results of the shards exceed" in text) == (429, True)
        page = await succeed(call, "GET", "/books/_search?size=5&scroll=1m")
        returned = 0
        while page["hits"]["hits"]:
            returned += len(page["hits"]["hits"])
            page = json.loads((await call("GET", f"/_search/scroll/{page['_scroll_id']}"))[1])
        assert returned == 100

    run_client(steps)


def updates(ids, **options):
    lines = []
    for document_id in ids:
        lines += [{"update": {"_id": document_id}}, {"doc": {"n": 2}, **options}]
    return lines


async def update_items(call, ids, **options):
    response = await succeed(call, "POST", "/books/_bulk", *updates(ids, **options))
    return [item["update"] for item in response["items"]]


def test_a_bulk_request_holds_few_updated_documents(monkeypatch):
    held_bytes = []
    execute = DocumentStore.execute
    write = DocumentStore._write_shard
    operations = []

    async def record_operations(store, requested, *arguments, **options):
        operations[:] = requested
        await execute(store, requested, *arguments, **options)

    async def record_size(*arguments):
        held_bytes.append(sum(len(operation.source) for operation in operations if operation.update))
        await write(*arguments)

    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": {"dynamic": False}})
        await succeed(call, "POST", "/books/_bulk", *index_lines([{"text": "x" * 1000}] * 20))
        items = await update_items(call, [*range(20), *[0] * 20], detect_noop=False)
        assert [item["_version"] for item in items] == [2] * 20 + [*range(3, 23)]
        assert 3000 < max(held_bytes) < 4000
        items = await update_items(call, [1] * 8, detect_noop=False, _source=True)
        assert [item["get"]["_source"] for item in items] == [{"text": "x" * 1000, "n": 2}] * 8

    monkeypatch.setattr(documents, "MERGED_BYTES_MAX", 3000)
    monkeypatch.setattr(DocumentStore, "execute", record_operations)
    monkeypatch.setattr(DocumentStore, "_write_shard", record_size)
    run_client(steps)


def test_the_later_parts_of_a_bulk_update_fail_if_its_index_is_deleted(monkeypatch):
    async def steps(call):
        write = DocumentStore._write_prepared

        async def write_then_recreate(*arguments):
            monkeypatch.setattr(DocumentStore, "_write_prepared", write)
            index = await write(*arguments)
            await succeed(call, "DELETE", "/books")
            await succeed(call, "PUT", "/books")
            return index

        await succeed(call, "PUT", "/books")
        monkeypatch.setattr(DocumentStore, "_write_prepared", write_then_recreate)
        items = await update_items(call, range(3), doc_as_upsert=True)
        assert [item["status"] for item in items] == [201, 404, 404]

    monkeypatch.setattr(documents, "MERGED_BYTES_MAX", 1)
    run_client(steps)


@pytest.mark.parametrize("ending", [b'"n": "bad"}', b'"n": {"a": 1}}', b'"n": '])
def test_rejected_documents_do_not_keep_their_parsed_values(ending):
    mapping = Mapping({}, MAPPINGS)
    source = b'{"long": "%b", %b' % (b"x" * 30_000, ending)
    operations = [Operation("index", "a", Write("1", source), source=source)] * 30
    gc.collect()
    tracemalloc.start()
    try:
        _, rejected = validate_documents(mapping, operations)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(rejected) == len(operations)
    assert kept_bytes < 10 * len(source)


def test_a_bulk_response_does_not_repeat_a_long_index_name():
    async def steps(call):
        (item,) = (await succeed(call, "POST", f"/{'a' * 4000}/_bulk", {"index": {}}, {}))["items"]
        assert (item["index"]["status"], len(item["index"]["_index"])) == (400, 256)

    run_client(steps)


LARGE_READS = [
    ("GET", "/books/_doc/1"),
    ("GET", "/books/_search"),
    ("GET", "/books/_search?scroll=1m"),
    ("POST", "/books/_mget", {"ids": ["1"]}),
    ("POST", "/books/_msearch", {}, {}),
    ("POST", "/books/_update/1?_source=true", {"doc": {"n": 2}}),
]


@pytest.fixture
def set_node_limit(monkeypatch):
    monkeypatch.undo()
    monkeypatch.setattr(result_size, "NODE_CHECK_BYTES", 70_000)
    return partial(monkeypatch.setattr, result_size, "NODE_BYTES_MAX")


async def create_large_documents(call):
    await succeed(call, "PUT", "/books", {"settings": {"number_of_shards": 2}, "mappings": {"dynamic": False}})
    for name in range(8):
        await succeed(call, "PUT", f"/books/_doc/{name}?refresh", {"text": "x" * 100_000})


def test_large_requests_are_rejected_while_the_node_has_no_memory_for_them(set_node_limit):
    async def steps(call):
        await create_large_documents(call)
        scroll = "/_search/scroll/" + (await succeed(call, "GET", "/books/_search?size=4&scroll=1m"))["_scroll_id"]
        requests = [*LARGE_READS, ("GET", scroll), ("PUT", "/books/_doc/8", {"text": "x" * 100_000})]
        set_node_limit(0)
        for request in requests:
            assert b"use too much memory" in (await call(*request))[1], request[:2]
        assert (await succeed(call, "GET", "/books/_doc/1?_source=false"))["_version"] == 1
        await succeed(call, "PUT", "/books/_doc/9", {})
        set_node_limit(1 << 30)
        assert len((await succeed(call, "GET", scroll))["hits"]["hits"]) == 4
        for request in LARGE_READS:
            assert len((await call(*request))[1]) > 100_000

    run_client(steps)


@pytest.mark.parametrize("path", ["/books/_search", "/books/_search?scroll=1m"])
def test_a_shard_without_memory_fails_the_whole_search(set_node_limit, monkeypatch, path):
    async def steps(call):
        await create_large_documents(call)
        set_node_limit(700_000)
        status, text = await call("GET", path)
        assert (status, json.loads(text)["error"]["type"]) == (429, "circuit_breaking_exception")

    monkeypatch.setattr(result_size.NodeMemory, "require_room_for_context", lambda *_: None)
    run_client(steps)


@pytest.mark.parametrize(("failures", "status", "updated"), [(3, 200, 8), (100, 429, 2)])
def test_an_update_by_query_waits_for_memory(set_node_limit, monkeypatch, failures, status, updated):
    next_page = Searches.next_page
    attempts = count()

    def limit_first_attempts(searches, scroll):
        set_node_limit(0 if next(attempts) < failures else 1 << 30)
        return next_page(searches, scroll)

    async def steps(call):
        await create_large_documents(call)
        own_status, text = await call("POST", "/books/_update_by_query?scroll_size=2")
        result = json.loads(text)
        assert (own_status, result["updated"], result["retries"]["search"]) == (status, updated, min(failures, 60))

    monkeypatch.setattr(Searches, "next_page", limit_first_attempts)
    monkeypatch.setattr("services.search.api.scrolled_change.RETRY_DELAY_S", 0.01)
    run_client(steps)


def test_decoded_values_count_toward_the_memory_of_a_request(set_node_limit):
    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": {"dynamic": False}})
        set_node_limit(1_000_000)
        for value, status in (("x" * 40_000, 200), ([{}] * 10_000, 429)):
            lines = {"update": {"_id": 1}}, {"doc": {"a": value}, "doc_as_upsert": True}
            assert (await call("POST", "/books/_bulk", *lines))[0] == status

    run_client(steps)


def test_results_that_are_built_at_the_same_time_share_the_limit_of_the_node():
    memory = result_size.NodeMemory(ResponseBudget())
    first, second = (result_size.ResultSize("hits", 1 << 30) for _ in range(2))
    with second.counted_in(memory):
        with first.counted_in(memory):
            first.add(600 << 20)
            second.add(400 << 20)
            with pytest.raises(SearchError, match="too much memory"):
                second.add(100 << 20)
        second.add(100 << 20)


def test_a_query_counts_for_each_index_that_compiles_it_differently(set_node_limit):
    async def steps(call):
        for at in range(8):
            for name, field in ((f"same{at}", f"f{at % 2}"), (f"mixed{at}", f"f{at}")):
                properties = {"n": {"type": "long"}, field: {"type": "long"}}
                await succeed(call, "PUT", f"/{name}", {"mappings": {"properties": properties}})
        set_node_limit(1_200_000)
        body = {"query": {"terms": {"n": [*range(9000)]}}, "fields": ["f*"]}
        assert [(await call("POST", f"/{each}*/_search", body))[0] for each in ("same", "mixed")] == [200, 429]

    run_client(steps)


async def read_scroll(call):
    """Opens a scroll of all books and reads it to its end. Returns their values of `n`."""
    page = await succeed(call, "GET", "/books/_search?size=4&scroll=1m&sort=n")
    numbers = []
    while page["hits"]["hits"]:
        numbers += [hit["_source"]["n"] for hit in page["hits"]["hits"]]
        page = await succeed(call, "GET", f"/_search/scroll/{page['_scroll_id']}")
    return numbers


def test_a_scroll_keeps_its_ranking_unless_other_scrolls_fill_the_budget(monkeypatch):
    async def count_rankings(call):
        with patch.object(shard_search, "rank_page", wraps=hits.rank_page) as rank_page:
            assert await read_scroll(call) == [*range(30)]
        return rank_page.call_count

    async def steps(call):
        lines = index_lines({"n": number} for number in range(30))
        await succeed(call, "POST", "/books/_bulk?refresh", *lines)
        rankings_alone = await count_rankings(call)
        assert await count_rankings(call) > 2 * rankings_alone
        await succeed(call, "DELETE", "/_search/scroll/_all")
        assert await count_rankings(call) == rankings_alone
        await asyncio.sleep(60 + services.search.main.EXPIRY_INTERVAL_S + 1)
        assert await count_rankings(call) == rankings_alone

    monkeypatch.setattr(shard_search, "MATCH_BYTES", 1 << 30)
    run_client(steps)


def test_the_ranking_of_a_scroll_does_not_cause_a_rejection(set_node_limit, monkeypatch):
    async def steps(call):
        await create_large_documents(call)
        scroll = "/_search/scroll/" + (await succeed(call, "GET", "/books/_search?size=1&scroll=1m"))["_scroll_id"]
        set_node_limit(10 << 20)
        await succeed(call, "GET", scroll)
        await succeed(call, "GET", "/books/_search?size=1&scroll=1m")

    monkeypatch.setattr(shard_search, "MATCH_BYTES", 10 << 20)
    run_client(steps)


def test_open_scrolls_count_toward_the_memory_of_the_node(set_node_limit):
    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": MAPPINGS})
        set_node_limit(2_000_000)
        request = "POST", "/books/_search?scroll=1m", {"query": {"terms": {"n": [*range(3000)]}}}
        statuses = [(await call(*request))[0] for _ in range(10)]
        assert (statuses[0], statuses[-1]) == (200, 429)
        await succeed(call, "DELETE", "/_search/scroll/_all")
        await succeed(call, *request)

    run_client(steps)


def test_the_mapping_of_a_deleted_index_is_freed():
    async def steps(call):
        def is_kept():
            gc.collect()
            return any(type(each) is Mapping and "only_here" in each.fields for each in gc.get_objects())

        await succeed(call, "PUT", "/books/_doc/1?refresh", {"only_here": 1})
        await succeed(call, "GET", "/books/_count")
        assert is_kept()
        await succeed(call, "DELETE", "/books")
        await asyncio.sleep(10)
        assert not is_kept()

    run_client(steps)


def test_an_operation_without_a_body_rejects_a_large_one():
    run_client(lambda call: assert_rejected(call, "having a body", "GET", "/_cluster/health", b" " * 100_000))


def test_the_plan_of_a_wrapped_query_is_counted(set_node_limit):
    async def steps(call):
        await succeed(call, "PUT", "/books", {"mappings": MAPPINGS})
        query = {"terms": {"n": [*range(3000)]}}
        wrapper = {"wrapper": {"query": b64encode(json.dumps(query).encode()).decode()}}
        set_node_limit(150_000)
        assert (await call("POST", "/books/_search", {"query": wrapper}))[0] == 429

    run_client(steps)


def test_the_resident_memory_of_the_process_is_limited():
    for bytes_max, has_room in ((1 << 20, False), (1 << 40, True)):
        memory = result_size.NodeMemory(is_exhausted=ResidentMemory(bytes_max).is_exhausted)
        assert (memory.has_room(100 << 20), memory.has_room(200 << 20)) == (True, has_room)
        memory.require_room_for_context(3)
        with nullcontext() if has_room else pytest.raises(SearchError, match="memory_bytes_max"):
            memory.require_room_for_context(4)


def test_the_process_is_collected_before_it_counts_as_full(monkeypatch):
    used_bytes = [2]
    monkeypatch.setattr(resident_memory, "_private_bytes", lambda: used_bytes[-1])
    monkeypatch.setattr(resident_memory.gc, "collect", partial(used_bytes.append, 1))
    assert not ResidentMemory(1).is_exhausted()
