"""A large `_bulk` request yields to the event loop in each phase whose work grows with the request."""

import asyncio
import json
from collections import Counter
from types import SimpleNamespace

import pytest

from cluster.pipeline import Caller
from net.rpc.response_budget import ResponseBudget
from services.search.api import documents as document_api
from services.search.api.documents import DocumentApi
from services.search.api.rest import Call
from services.search.catalog.model import Catalog
from services.search.options import Options
from services.search.result_size import NodeMemory
from services.search.store.documents import DocumentStore

ITEMS = 10_000


class StepCounter:
    """Counts the steps of each phase by the event-loop iteration in which they run."""

    def __init__(self):
        self._iteration = 0
        self._steps = {}

    async def run(self):
        while True:
            self._iteration += 1
            await asyncio.sleep(0)

    def counted(self, phase, function):
        """Returns a wrapper that counts each call of `function` as a step."""

        def wrapper(*arguments):
            self._steps.setdefault(phase, Counter())[self._iteration] += 1
            return function(*arguments)

        return wrapper

    def longest_run(self, phase):
        """Returns the most steps of a phase in one iteration, after checking that every item had a step."""
        assert self._steps[phase].total() >= ITEMS
        return max(self._steps[phase].values())


@pytest.fixture
async def steps():
    counter = StepCounter()
    task = asyncio.create_task(counter.run())
    yield counter
    task.cancel()
    await asyncio.wait([task])


async def send_bulk(lines):
    """Returns the response of a cluster without indexes, in which nothing waits and no index is created."""

    async def read_catalog(*_arguments, **_options):
        return Catalog(1, {})

    catalog = SimpleNamespace(read=read_catalog, create=read_catalog, budget=lambda: None)
    api = DocumentApi(
        SimpleNamespace(add_operation=lambda *_: None),
        catalog,
        DocumentStore(catalog, None, None, None, memory=NodeMemory(ResponseBudget())),
    )
    body = "".join(f"{json.dumps(line)}\n" for line in lines).encode()
    return await api.bulk(Call(Caller(), Options("parameters", {}), body, lambda: 0.0, 0.0, lambda: 0.0))


@pytest.mark.slow
@pytest.mark.parametrize(("action", "source"), [("index", [{}]), ("update", [{"doc": {}}]), ("delete", [])])
async def test_bulk_yields_while_it_parses_items_and_builds_results(steps, monkeypatch, action, source):
    monkeypatch.setattr(document_api, "parse_operation", steps.counted("parsing", document_api.parse_operation))
    monkeypatch.setattr(document_api, "_result", steps.counted("results", document_api._result))
    response = await send_bulk([{action: {"_index": "books", "_id": "1"}}, *source] * ITEMS)
    assert len(response["items"]) == ITEMS
    assert steps.longest_run("parsing") <= 1000
    assert steps.longest_run("results") <= 2500


async def test_bulk_yields_while_it_resolves_index_names(steps, monkeypatch):
    monkeypatch.setattr(Catalog, "single", steps.counted("resolution", Catalog.single))
    await send_bulk({"delete": {"_index": f"books-{number}", "_id": "1"}} for number in range(ITEMS))
    assert steps.longest_run("resolution") <= 500
