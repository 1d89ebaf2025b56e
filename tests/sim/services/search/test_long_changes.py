"""A costly change of the catalog, or a costly step of a request, does not delay the small requests of others."""

import asyncio
from collections import Counter

import pytest

from runtime.sim.loop import SimLoop
from services.search import work_budget
from services.search.catalog import edit as catalog_edit
from services.search.mapping import mapping
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client

STEP_S = 10
"""The simulated time that a thread needs for a step that builds the field `slow`."""
SLOW = {"properties": {"slow": {"type": "keyword"}}}
NAMES = [f"logs-{at}" for at in range(4)]


@pytest.fixture
def slow_steps(monkeypatch):
    """Runs all steps in threads. Returns the number of slow steps that have `started`, and that are `running`."""
    counts = Counter()
    built = []
    build_field = mapping.build_field
    run_in_executor = SimLoop.run_in_executor

    def record(name, *arguments):
        built.append(name)
        return build_field(name, *arguments)

    async def delay(loop, pool, step):
        def run():
            built.clear()
            return step(), "slow" in built

        result, is_slow = await run_in_executor(loop, pool, run)
        if is_slow:
            counts.update(started=1, running=1)
            await asyncio.sleep(STEP_S)
            counts.subtract(running=1)
        return result

    monkeypatch.setattr(mapping, "build_field", record)
    monkeypatch.setattr(SimLoop, "run_in_executor", lambda loop, *call: loop.create_task(delay(loop, *call)))
    monkeypatch.setattr(work_budget, "INLINE_BYTES_MAX", 0)
    return counts


async def write_new_fields_until(call, tasks):
    """Writes to another index, with new fields and through new indexes. Each write must take at most 2 seconds."""
    number = 0
    while not all(each.done() for each in tasks):
        await asyncio.sleep(1)
        number += 1
        for path in ("/other/_doc", f"/other-{number % 20}/_doc"):
            async with asyncio.timeout(2):
                await succeed(call, "POST", path, {f"field_{number}": 1})
    await asyncio.gather(*tasks)


async def create_indexes(call):
    for name in NAMES:
        await succeed(call, "PUT", f"/{name}")


async def fields(call):
    found = await succeed(call, "GET", "/logs-*/_mapping")
    return {name: {*each["mappings"].get("properties", ())} for name, each in found.items()}


def test_a_change_of_many_mappings_is_atomic_and_edits_each_index_once(slow_steps):
    async def steps(call):
        await create_indexes(call)
        change = asyncio.create_task(succeed(call, "PUT", "/logs-*/_mapping", SLOW))
        writes = asyncio.create_task(write_new_fields_until(call, [change]))
        await asyncio.sleep(2.5 * STEP_S)
        assert await fields(call) == {name: set() for name in NAMES}
        await writes
        assert await fields(call) == {name: {"slow"} for name in NAMES}
        assert slow_steps["started"] == len(NAMES)

    run_client(steps)


def test_a_long_change_applies_to_the_indexes_that_exist_when_it_commits(slow_steps):
    async def steps(call):
        await create_indexes(call)
        change = asyncio.create_task(succeed(call, "PUT", "/logs-*/_mapping", SLOW))
        await asyncio.sleep(2.5 * STEP_S)
        await succeed(call, "PUT", "/logs-0/_mapping", {"properties": {"small": {"type": "long"}}})
        await succeed(call, "DELETE", "/logs-1")
        await succeed(call, "PUT", "/logs-4")
        await change
        assert await fields(call) == {"logs-0": {"slow", "small"}} | {f"logs-{at}": {"slow"} for at in (2, 3, 4)}
        assert slow_steps["started"] == len(NAMES) + 2

    run_client(steps)


def test_small_changes_of_its_own_indexes_do_not_starve_a_long_change(slow_steps):
    async def add_aliases(call, change):
        number = 0
        while not change.done():
            await asyncio.sleep(1)
            await succeed(call, "PUT", f"/logs-*/_alias/alias-{(number := number + 1)}")
        assert len((await succeed(call, "GET", "/logs-0/_alias"))["logs-0"]["aliases"]) == number

    async def steps(call):
        await create_indexes(call)
        change = asyncio.create_task(succeed(call, "PUT", "/logs-*/_mapping", SLOW))
        await write_new_fields_until(call, [change, asyncio.create_task(add_aliases(call, change))])
        assert await fields(call) == {name: {"slow"} for name in NAMES}
        assert slow_steps["started"] == 2 * len(NAMES)

    run_client(steps)


def test_a_component_of_many_templates_is_applied_once_to_each(slow_steps):
    async def steps(call):
        await succeed(call, "PUT", "/_component_template/part", {"template": {}})
        for name in NAMES:
            await succeed(call, "PUT", f"/_index_template/{name}", {"index_patterns": name, "composed_of": ["part"]})
        change = succeed(call, "PUT", "/_component_template/part", {"template": {"mappings": SLOW}})
        await write_new_fields_until(call, [asyncio.create_task(change)])
        assert slow_steps["started"] == len(NAMES)
        await create_indexes(call)
        assert await fields(call) == {name: {"slow"} for name in NAMES}

    run_client(steps)


def test_the_first_writes_to_a_costly_index_build_it_and_its_mapping_once(slow_steps):
    async def steps(call):
        await succeed(call, "PUT", "/_template/logs", {"index_patterns": "logs-*", "mappings": SLOW})
        slow_steps.clear()
        await write_new_fields_until(
            call, [asyncio.create_task(succeed(call, "POST", "/logs-0/_doc", {})) for _ in range(5)]
        )
        assert slow_steps["started"] <= 3  # A waiting request can start before the cache has the mapping.

    run_client(steps)


def test_further_long_changes_wait_for_a_slot(slow_steps, monkeypatch):
    async def steps(call):
        await create_indexes(call)
        changes = [
            asyncio.create_task(succeed(call, "PUT", f"/logs-{2 * at},logs-{2 * at + 1}/_mapping", SLOW))
            for at in (0, 1)
        ]
        await asyncio.sleep(1.5 * STEP_S)
        assert slow_steps["running"] == 1
        await write_new_fields_until(call, changes)
        assert await fields(call) == {name: {"slow"} for name in NAMES}

    monkeypatch.setattr(catalog_edit, "LONG_EDITS_MAX", 1)
    run_client(steps)


@pytest.mark.parametrize("is_one_request", [True, False])
def test_the_documents_of_one_request_or_one_index_are_parsed_in_one_thread(slow_steps, is_one_request):
    async def steps(call):
        await create_indexes(call)
        items = [({"index": {"_index": name if is_one_request else "logs-0"}}, {"slow": 1}) for name in NAMES]
        bodies = [[line for item in items for line in item]] if is_one_request else items
        bulks = [asyncio.create_task(succeed(call, "POST", "/_bulk", *body)) for body in bodies]
        await asyncio.sleep(STEP_S / 2)
        assert slow_steps["running"] == 1
        await write_new_fields_until(call, bulks)

    run_client(steps)


def test_three_long_changes_delay_neither_documents_nor_small_changes(slow_steps, monkeypatch):
    monkeypatch.setattr(work_budget, "INLINE_BYTES_MAX", 10_000)
    padding = {"_meta": {"text": "x" * 10_000}}

    async def steps(call):
        await create_indexes(call)
        await succeed(call, "PUT", "/wide", {"mappings": padding | {"properties": {"a": {"type": "text"}}}})
        requests = (succeed(call, "PUT", f"/{name}/_mapping", SLOW | padding) for name in NAMES[:3])
        changes = asyncio.gather(*requests)
        await asyncio.sleep(1.5)
        assert slow_steps["running"] == 3
        async with asyncio.timeout(2):
            await succeed(call, "POST", "/wide/_doc", {"a": "x " * 200_000})
            await succeed(call, "PUT", "/wide/_alias/a")
            await succeed(call, "PUT", "/tiny")
        await changes

    run_client(steps)


def test_an_unrelated_template_does_not_repeat_a_long_creation(slow_steps):
    async def steps(call):
        await succeed(call, "PUT", "/_template/t", {"index_patterns": "big*", "mappings": SLOW})
        slow_steps.clear()
        creation = asyncio.create_task(succeed(call, "PUT", "/big"))
        await asyncio.sleep(STEP_S / 2)
        await succeed(call, "PUT", "/_template/u", {"index_patterns": "other"})
        async with asyncio.timeout(STEP_S):
            await creation

    run_client(steps)
