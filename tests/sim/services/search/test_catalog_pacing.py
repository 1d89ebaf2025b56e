"""Requests for many wide indexes build few mappings on the event loop, and small requests use no thread."""

from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from runtime.sim.loop import SimLoop
from services.search import work_budget
from services.search.catalog import validation
from services.search.mapping import mapping
from tests.sim.services.search.test_api import assert_rejected, succeed
from tests.sim.services.search.test_feeder import run_books
from tests.sim.services.search.test_requests import run_client

INDEXES = 12
FIELDS = 40
WIDE = {"mappings": {"properties": {f"field_{at}": {"type": "keyword"} for at in range(FIELDS)}}}
LARGE = {"mappings": {"properties": {f"field_{at}": {"type": "keyword"} for at in range(10 * FIELDS)}}}
FILTER = {"filter": {"term": {"field_1": "a"}}}
WRITES = [line for at in range(INDEXES) for line in ({"index": {"_index": f"logs-{at}"}}, {})]


@contextmanager
def counted_fields():
    """Yields the numbers of fields that are built on the event loop and in a thread."""
    counts = Counter()
    place = ["loop"]
    build_field = mapping.build_field
    run_in_executor = SimLoop.run_in_executor

    def count(*arguments):
        counts[place[-1]] += 1
        return build_field(*arguments)

    def in_thread(function, *arguments):
        place.append("thread")
        try:
            return function(*arguments)
        finally:
            place.pop()

    with (
        patch.object(mapping, "build_field", count),
        patch.object(
            SimLoop, "run_in_executor", lambda loop, pool, *call: run_in_executor(loop, pool, in_thread, *call)
        ),
    ):
        yield counts


async def create_indexes(call):
    for at in range(INDEXES):
        await succeed(call, "PUT", f"/logs-{at}", WIDE)


@pytest.mark.parametrize(
    "request_",
    [
        ("PUT", "/logs-*/_mapping", {"properties": {"new": {"type": "long"}}}),
        ("PUT", "/logs-*/_settings", {"max_result_window": 5}),
        ("GET", "/logs-*/_count"),
        ("POST", "/_bulk", *WRITES),
        ("PUT", "/large", LARGE),
        ("PUT", "/_template/large", LARGE | {"index_patterns": "large"}),
    ],
    ids=lambda each: each[1],
)
def test_large_definitions_are_processed_in_a_thread(request_, monkeypatch):
    async def steps(call):
        await create_indexes(call)
        with counted_fields() as counts:
            await succeed(call, *request_)
        assert counts["loop"] <= 5 * FIELDS < counts["thread"]

    monkeypatch.setattr(work_budget, "INLINE_BYTES_MAX", 3000)
    run_client(steps)


def test_small_requests_use_no_thread():
    async def steps(call):
        with counted_fields() as counts:
            await succeed(call, "PUT", "/books", WIDE)
            await succeed(call, "PUT", "/books/_mapping", {"properties": {"new": {"type": "long"}}})
            await succeed(call, "PUT", "/books/_alias/a", FILTER)
            await succeed(call, "PUT", "/books/_doc/1?refresh", {"year": 1})
            await succeed(call, "GET", "/a/_count")
        assert [*counts] == ["loop"]

    run_client(steps)


def test_changes_that_need_no_mapping_build_none():
    async def steps(call):
        await create_indexes(call)
        with counted_fields() as counts:
            await succeed(call, "PUT", "/logs-*/_alias/logs")
            await succeed(call, "POST", "/_mget", {"docs": [{"_index": "logs-0", "_id": "1"}]})
            await succeed(call, "POST", "/logs-*/_close")
            await succeed(call, "POST", "/logs-*/_open")
        assert not counts

    run_client(steps)


def test_an_oversized_change_changes_nothing_and_names_the_remedy(monkeypatch):
    async def steps(call):
        await create_indexes(call)
        before = await succeed(call, "GET", "/logs-*")
        await assert_rejected(call, "fewer indexes", "PUT", "/logs-*/_alias/logs")
        await assert_rejected(call, "fewer indexes", "PUT", "/logs-*/_mapping", {"_meta": {"a": 1}})
        await assert_rejected(call, "[logs-0] exceeds 4000 bytes; reduce", "PUT", "/logs-*/_mapping", LARGE["mappings"])
        assert await succeed(call, "GET", "/logs-*") == before
        await succeed(call, "PUT", "/logs-1*/_alias/logs")

    monkeypatch.setattr(validation, "ENTRY_BYTES_MAX", 4000)
    monkeypatch.setattr(validation, "CHANGE_BYTES_MAX", 8000)
    run_client(steps)


def test_the_catalog_cannot_grow_much_while_memory_is_exhausted():
    large = {"mappings": {"_meta": {"text": "x" * 100_000}}}

    async def steps(books):
        assert await books.call("PUT", "/_mapping", large["mappings"]) == {"acknowledged": True}
        with patch.object(books.cluster.services["search-1"].rest.memory, "is_exhausted", return_value=True):
            assert (await books.call("PUT", "-large", large))["status"] == 429
            assert (await books.call("PUT", "-small", {}))["acknowledged"]
            assert (await books.call("PUT", "/_alias/all"))["acknowledged"]
            assert (await books.call("DELETE", ""))["acknowledged"]
        assert (await books.call("PUT", "-large", large))["acknowledged"]

    run_books(steps)
