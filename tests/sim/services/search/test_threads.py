"""Large requests, and small ones with a step that cannot be interrupted, run in a thread."""

import asyncio
import inspect
from unittest.mock import patch

import pytest

from services.search.catalog import definitions
from services.search.coordinator import merging, searches
from services.search.engine.simulated import SimulatedIndexes
from services.search.store import validation
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client

FILTERS = ["lowercase"] * 30
INDEX = {
    "settings": {"analysis": {"normalizer": {"long": {"filter": FILTERS}}}},
    "mappings": {"properties": {"code": {"type": "keyword", "normalizer": "long"}, "year": {"type": "long"}}},
}
SYNONYMS = {
    "filter": {"own": {"type": "synonym", "synonyms": ["a, b"] * 5000}},
    "analyzer": {"own": {"tokenizer": "standard", "filter": [*FILTERS, "own"]}},
}
LOOKUP = {"terms": {"year": {"index": "a", "id": "1", "path": "year"}}}
HISTOGRAM = {"years": {"histogram": {"field": "year", "interval": 1000}}}
TERMS = {"years": {"terms": {"field": "year"}}}
COMPILE = (searches, "compile_cursors")
MERGE = (merging, "merge_results")
VALIDATE = (validation, "validate_documents")
BUILD = (definitions, "build_index")


@pytest.mark.parametrize(
    ("step", "request_", "uses_thread"),
    [
        (COMPILE, ("POST", "/a/_search", {"query": {"term": {"code": "a"}}}), False),
        (COMPILE, ("POST", "/a/_search", {"query": {"terms": {"code": ["a"] * 5000}}}), True),
        (COMPILE, ("GET", "/a/_search?q=code:/a.b/"), True),
        (COMPILE, ("POST", "/a,b/_validate/query", {"query": LOOKUP}), True),
        (COMPILE, ("POST", "/a,b/_field_caps?fields=year", {"index_filter": LOOKUP}), True),
        (MERGE, ("POST", "/a/_search", {"aggs": TERMS}), False),
        (MERGE, ("POST", "/a/_search", {"aggs": {"s": {"stats": {"field": "year", "format": "0.0"}}}}), True),
        (MERGE, ("POST", "/a/_search", {"aggs": {"all": {"global": {}, "aggs": HISTOGRAM}}}), True),
        (
            MERGE,
            ("POST", "/a/_search", {"aggs": TERMS | {"a": {"max_bucket": {"buckets_path": "years>_count"}}}}),
            True,
        ),
        (VALIDATE, ("PUT", "/a/_doc/2", {"code": "a"}), False),
        (VALIDATE, ("PUT", "/a/_doc/2", {"code": ["a"] * 5000}), True),
        (BUILD, ("PUT", "/c", INDEX), False),
        (BUILD, ("PUT", "/c", INDEX | {"aliases": {"d": {"filter": {"regexp": {"code": "a.b"}}}}}), True),
        (BUILD, ("PUT", "/c", {"settings": {"analysis": SYNONYMS}}), True),
    ],
)
def test_only_costly_steps_use_a_thread(step, request_, uses_thread):
    original = getattr(*step)
    places = set()

    def record(*arguments, **options):
        result = original(*arguments, **options)
        callers = [each.frame.f_code for each in inspect.stack(0)]
        has_executor = any(each.co_name == "run_in_executor" for each in callers)
        has_coroutine = any(each.co_flags & inspect.CO_COROUTINE for each in callers)
        places.add(SimulatedIndexes.run.__code__ in callers or has_executor or not has_coroutine)
        return result

    async def steps(call):
        for name in "ab":
            await succeed(call, "PUT", f"/{name}", INDEX)
        await succeed(call, "PUT", "/a/_doc/1?refresh", {"year": [2000] * 4000})
        with patch.object(*step, record):
            await succeed(call, *request_)
        assert places == {uses_thread}

    run_client(steps)


def test_an_alias_keeps_a_filter_that_is_compiled_again_in_a_thread():
    async def steps(call):
        alias = {"filter": {"regexp": {"code": "a.b"}}}
        await succeed(call, "PUT", "/a", INDEX | {"aliases": {"b": alias}})
        await succeed(call, "PUT", "/a/_alias/c", alias)
        assert await succeed(call, "GET", "/_alias") == {"a": {"aliases": {"b": alias, "c": alias}}}

    run_client(steps)


def test_a_scroll_that_is_merged_in_a_thread_returns_each_hit_once(monkeypatch):
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"number_of_shards": 3}})
        for year in range(10):
            await succeed(call, "PUT", f"/a/_doc/{year}?refresh", {"year": year})
        page = await succeed(call, "POST", "/a/_search?scroll=1m", {"size": 3, "sort": "year"})
        years = []
        while hits := page["hits"]["hits"]:
            years += [each["_source"]["year"] for each in hits]
            page = await succeed(call, "POST", "/_search/scroll", {"scroll_id": page["_scroll_id"]})
        assert years == [*range(10)]

    monkeypatch.setattr(merging, "INLINE_MERGE_BYTES_MAX", 0)
    run_client(steps)


def test_a_search_fails_at_its_deadline_while_its_thread_is_still_busy(monkeypatch):
    async def run_for_an_hour(*_):
        await asyncio.sleep(3600)

    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1?refresh", {"n": 1})
        monkeypatch.setattr("services.search.coordinator.local_searches.INLINE_COST_MAX", -1)
        monkeypatch.setattr("services.search.engine.simulated.SimulatedIndexes.run", run_for_an_hour)
        status, _ = await call("GET", "/books/_search")
        assert status == 504

    run_client(steps)
