"""A costly change of the catalog is atomic, and does not delay requests that need no change."""

import asyncio
from collections import Counter

import pytest

from runtime.sim.loop import SimLoop
from services.search import work_budget
from services.search.mapping import mapping
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client

STEP_S = 10
"""The simulated time that a thread needs for a step that builds the field `slow`."""
SLOW = {"properties": {"slow": {"type": "keyword"}}}
NAMES = [f"logs-{at}" for at in range(4)]


@pytest.fixture
def slow_steps(monkeypatch):
    """Runs all steps in threads. Returns the number of slow steps that have `started`."""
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
            counts.update(started=1)
            await asyncio.sleep(STEP_S)
        return result

    monkeypatch.setattr(mapping, "build_field", record)
    monkeypatch.setattr(SimLoop, "run_in_executor", lambda loop, *call: loop.create_task(delay(loop, *call)))
    monkeypatch.setattr(work_budget, "INLINE_BYTES_MAX", 0)
    return counts


async def write_until(call, tasks):
    """Writes documents without new fields to the index `other`. Each write must take at most 2 seconds."""
    while not all(task.done() for task in tasks):
        await asyncio.sleep(1)
        async with asyncio.timeout(2):
            await succeed(call, "POST", "/other/_doc", {})
    await asyncio.gather(*tasks)


async def create_indexes(call):
    for name in NAMES:
        await succeed(call, "PUT", f"/{name}")
    await succeed(call, "POST", "/other/_doc", {})


async def fields(call):
    found = await succeed(call, "GET", "/logs-*/_mapping")
    return {name: {*each["mappings"].get("properties", ())} for name, each in found.items()}


def test_a_change_of_many_mappings_is_atomic_and_edits_each_index_once(slow_steps):
    async def steps(call):
        await create_indexes(call)
        change = asyncio.create_task(succeed(call, "PUT", "/logs-*/_mapping", SLOW))
        writes = asyncio.create_task(write_until(call, [change]))
        await asyncio.sleep(2.5 * STEP_S)
        assert await fields(call) == {name: set() for name in NAMES}
        await writes
        assert await fields(call) == {name: {"slow"} for name in NAMES}
        assert slow_steps["started"] == len(NAMES)

    run_client(steps)


def test_changes_that_arrive_during_a_long_change_follow_it(slow_steps):
    async def steps(call):
        await create_indexes(call)
        change = asyncio.create_task(succeed(call, "PUT", "/logs-*/_mapping", SLOW))
        await asyncio.sleep(3.5 * STEP_S)
        await succeed(call, "DELETE", "/logs-1")
        await succeed(call, "PUT", "/logs-0/_mapping", {"properties": {"small": {"type": "long"}}})
        await succeed(call, "PUT", "/logs-4")
        await change
        expected = {"logs-0": {"slow", "small"}, "logs-2": {"slow"}, "logs-3": {"slow"}, "logs-4": set()}
        assert await fields(call) == expected

    run_client(steps)


def test_a_component_of_many_templates_is_applied_once_to_each(slow_steps):
    async def steps(call):
        await succeed(call, "PUT", "/other")
        await succeed(call, "PUT", "/_component_template/part", {"template": {}})
        for name in NAMES:
            await succeed(call, "PUT", f"/_index_template/{name}", {"index_patterns": name, "composed_of": ["part"]})
        change = succeed(call, "PUT", "/_component_template/part", {"template": {"mappings": SLOW}})
        await write_until(call, [asyncio.create_task(change)])
        assert slow_steps["started"] == len(NAMES)
        await create_indexes(call)
        assert await fields(call) == {name: {"slow"} for name in NAMES}

    run_client(steps)


def test_concurrent_first_writes_create_a_costly_index_once(slow_steps):
    async def steps(call):
        await succeed(call, "PUT", "/_template/logs", {"index_patterns": "logs-*", "mappings": SLOW})
        await asyncio.gather(*(succeed(call, "POST", "/logs-0/_doc?refresh", {}) for _ in range(5)))
        assert (await succeed(call, "GET", "/logs-0/_count"))["count"] == 5

    run_client(steps)
