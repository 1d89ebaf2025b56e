"""Tests that a step which checks no deadline releases its thread or the event loop."""

import asyncio
import time
from contextlib import closing

import pytest

from runtime.real import interrupts
from runtime.real.busy_timer import notify_while_busy
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.work_budget import WorkBudget, WorkThreads


def spin():
    while True:
        pass


async def status_of(step):
    task = asyncio.ensure_future(step)
    while not task.done():  # The pulse needs a main thread that wakes up.
        await asyncio.sleep(0.01)
    with pytest.raises(SearchError) as raised:
        task.result()
    return raised.value.status


async def test_steps_without_checks_time_out(monkeypatch):
    monkeypatch.setattr(interrupts, "GRACE_PULSES", 1)
    monkeypatch.setattr("services.search.work_budget.STEP_S_MAX", 0)
    with notify_while_busy(interrupts.interrupt_overdue_steps), closing(TantivyIndexes(str, 0)) as indexes:
        assert await status_of(WorkBudget(WorkThreads(), time.monotonic).run(spin, [])) == 504
        assert await status_of(indexes.run(spin)) == 504
        with pytest.raises(SearchError, match="time limit"):
            indexes.run_inline(spin)
