"""A search whose index gets a new field, or is deleted, while the search waits for it."""

import asyncio

import pytest

from services.search.coordinator.searches import Searches
from services.search.engine.simulated import SimulatedIndex
from services.search.indexing import feeder
from services.search.store import collector
from tests.sim.services.search.test_feeder import run_books

UNLESS_KEPT = {"query": {"bool": {"must_not": {"term": {"keep": True}}}}}
NESTED_LINES = {"dynamic_templates": [{"lines": {"match": "lines", "mapping": {"type": "nested"}}}]}
KEPT = {"keep": True, "lines": [{"sku": "a"}, {"sku": "b"}]}


@pytest.mark.parametrize("path", ["/_delete_by_query", "/_update_by_query", "/_search"])
@pytest.mark.parametrize("properties", [{}, {"keep": {"type": "boolean"}}], ids=["new field", "new nested field"])
def test_a_concurrent_write_of_a_new_field_does_not_match(monkeypatch, path, properties):
    monkeypatch.setattr(feeder, "BATCH_CHANGES_MAX", 1)
    write = SimulatedIndex.write
    first_page = Searches.first_page
    allows_partial = []

    def record_attempt(*arguments, **options):
        allows_partial.append(options["partial_results"])
        return first_page(*arguments, **options)

    async def write_slowly(index, changes):
        await asyncio.sleep(0.1)
        await write(index, changes)

    async def steps(books):
        await books.call("PUT", "/_mapping", {"dynamic": True, "properties": properties, **NESTED_LINES})
        await books.add(1, "?refresh")
        assert await books.count() == 1
        monkeypatch.setattr(SimulatedIndex, "write", write_slowly)
        monkeypatch.setattr(Searches, "first_page", record_attempt)
        await books.add(2, "?refresh")
        operation = asyncio.ensure_future(books.call("POST", path, UNLESS_KEPT))
        await asyncio.sleep(0.05)
        assert (await books.call("PUT", "/_doc/kept", KEPT))["result"] == "created"
        response = await operation
        assert (response["hits"]["total"]["value"] if "hits" in response else response["total"]) == 3
        assert (await books.call("GET", "/_doc/kept"))["_source"] == KEPT
        assert allows_partial == [path == "/_search"] * 2

    run_books(steps)


def test_a_search_stops_waiting_for_a_deleted_index(monkeypatch):
    monkeypatch.setattr(feeder, "BATCH_CHANGES_MAX", 1)
    write = SimulatedIndex.write

    async def write_slowly(index, changes):
        await asyncio.sleep(0.1)
        await write(index, changes)

    async def steps(books):
        monkeypatch.setattr(SimulatedIndex, "write", write_slowly)
        await books.add(100, "?refresh")
        search = asyncio.ensure_future(books.call("POST", "/_search", {}))
        await asyncio.sleep(0.05)
        await books.call("DELETE", "")
        assert (await asyncio.wait_for(search, collector.COLLECT_INTERVAL_S + 5))["status"] == 503

    run_books(steps)
