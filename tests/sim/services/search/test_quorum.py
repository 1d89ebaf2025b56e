"""A request with many items waits only once for a quorum that is lost. The tests count the waits."""

import asyncio
import json
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from cluster.replica import NoLeader, ReadTimeout
from cluster.replica.state import LocalReplicatedState
from services.search.catalog.store import CatalogStore
from services.search.coordinator.local_searches import LocalSearches
from services.search.store.record_reads import RecordReads
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client

ITEMS = 5
SEARCHES = ("/books-0/_msearch", *[{}, {}] * ITEMS)
UPDATES = ("/books-0/_bulk", *[{"update": {"_id": "1"}}, {"doc": {"a": 2}}] * ITEMS)
READS = ("/books-0/_mget", {"ids": ["1"] * ITEMS})


def writes(prefix, document):
    return "/_bulk", *(line for at in range(ITEMS) for line in ({"index": {"_index": f"{prefix}-{at}"}}, document))


@contextmanager
def failing(owner, name, error):
    """Makes a method wait and fail, except for stale reads. Yields the list of its failures."""
    original = getattr(owner, name)
    failures = []

    async def fail(self, *arguments, **options):
        if options.get("fresh") is False:
            return await original(self, *arguments, **options)
        await asyncio.sleep(0.25)
        failures.append(name)
        raise error("no quorum")

    with patch.object(owner, name, fail):
        yield failures


@pytest.mark.parametrize(
    ("request_", "fault", "status"),
    [
        (SEARCHES, (LocalReplicatedState, "query", ReadTimeout), 503),
        (UPDATES, (CatalogStore, "read", ReadTimeout), 429),
        (UPDATES, (RecordReads, "read_barrier", ReadTimeout), 429),
        (READS, (RecordReads, "read_barrier", ReadTimeout), 503),
        (writes("new", {}), (LocalReplicatedState, "propose", NoLeader), 429),
        (writes("books", {"new": 1}), (LocalReplicatedState, "propose", NoLeader), 429),
    ],
    ids=["searches", "updates-catalog", "updates-documents", "reads", "new-indexes", "new-fields"],
)
def test_the_remaining_items_fail_without_waiting(request_, fault, status):
    async def steps(call):
        await succeed(call, "POST", *writes("books", {"a": 1}))
        with failing(*fault) as failures:
            body = json.loads((await call("POST", *request_))[1])
        items = body.get("responses") or [each for item in body.get("items", ()) for each in item.values()]
        assert [each["status"] for each in items or [body] * ITEMS] == [status] * ITEMS
        assert len(failures) == 1
        await succeed(call, "PUT", "/later")

    run_client(steps)


def test_the_remaining_searches_fail_after_a_shard_without_a_quorum():
    async def steps(call):
        await succeed(call, "PUT", "/books-0")
        with failing(LocalSearches, "required_sequence", ReadTimeout) as failures:
            responses = (await succeed(call, "POST", *SEARCHES))["responses"]
        assert ([each["status"] for each in responses], len(failures)) == ([503] * ITEMS, 1)

    run_client(steps)
