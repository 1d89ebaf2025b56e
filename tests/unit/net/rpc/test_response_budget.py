"""The response memory budget: large responses wait in FIFO order, and small ones never wait."""

import asyncio
from unittest.mock import Mock

import pytest

from net.rpc.response_budget import HELD_BYTES_MAX, SMALL_RESPONSE_BYTES, ResponseBudget

MIB = 1024 * 1024


class PendingResponse:
    """A response that holds its share of the budget until `end` is called."""

    def __init__(self, budget: ResponseBudget, size: int) -> None:
        self.begun = False
        self.may_end = asyncio.Event()
        self.task = asyncio.create_task(self._run(budget, size))

    async def _run(self, budget: ResponseBudget, size: int) -> None:
        async with budget.reserve(size):
            self.begun = True
            await self.may_end.wait()

    async def end(self) -> None:
        self.may_end.set()
        await self.task


async def run_iterations() -> None:
    """Yields to the event loop until all ready tasks have run. These tests use no timers."""
    for _ in range(10):
        await asyncio.sleep(0)


async def test_responses_wait_for_budget_in_fifo_order() -> None:
    budget = ResponseBudget(10 * MIB)
    first = PendingResponse(budget, 6 * MIB)
    second = PendingResponse(budget, 6 * MIB)
    third = PendingResponse(budget, MIB)
    await run_iterations()
    assert (first.begun, second.begun, third.begun) == (True, False, False)
    assert (budget.held, budget.waiting_count) == (6 * MIB, 2)
    await first.end()
    await run_iterations()
    assert (second.begun, third.begun) == (True, True)
    await second.end()
    await third.end()
    assert (budget.held, budget.waiting_count) == (0, 0)


async def test_small_responses_never_wait() -> None:
    budget = ResponseBudget(MIB)
    budget.charge(MIB)
    large = PendingResponse(budget, SMALL_RESPONSE_BYTES + 1)
    small = PendingResponse(budget, SMALL_RESPONSE_BYTES)
    await run_iterations()
    assert (large.begun, small.begun) == (False, True)
    budget.release(MIB)
    await large.end()
    await small.end()


async def test_response_larger_than_budget_runs_alone() -> None:
    budget = ResponseBudget(MIB)
    other = PendingResponse(budget, MIB // 2)
    huge = PendingResponse(budget, 5 * MIB)
    after = PendingResponse(budget, MIB // 2)
    await run_iterations()
    assert (huge.begun, after.begun) == (False, False)
    await other.end()
    budget.charge(SMALL_RESPONSE_BYTES)  # A small response is usually in flight, and must not block the huge one.
    await run_iterations()
    assert (huge.begun, after.begun) == (True, False)
    await huge.end()
    await after.end()
    assert budget.held == SMALL_RESPONSE_BYTES


async def test_reservation_is_handed_over_to_server() -> None:
    budget = ResponseBudget(MIB)

    async def answer() -> None:
        async with budget.reserve(MIB // 2):
            pass
        budget.charge(MIB // 2)

    await asyncio.gather(answer(), answer())
    late = PendingResponse(budget, MIB // 2)
    await run_iterations()
    assert not late.begun
    assert budget.held == MIB
    budget.release(MIB // 2)
    await late.end()


@pytest.mark.parametrize("admitted", [False, True])
async def test_cancelled_wait_releases_reservation(admitted: bool) -> None:
    budget = ResponseBudget(MIB)
    budget.charge(MIB)
    gone = PendingResponse(budget, MIB // 2)
    next_one = PendingResponse(budget, MIB // 2)
    await run_iterations()
    if admitted:
        budget.release(MIB)
        await asyncio.sleep(0)  # Its bytes are now reserved, but its task has not run yet.
        assert budget.held == MIB // 2
    gone.task.cancel()
    await run_iterations()
    assert gone.task.cancelled()
    assert not gone.begun
    if not admitted:
        budget.release(MIB)
    await next_one.end()
    assert (budget.held, budget.waiting_count) == (0, 0)


async def test_slow_readers_are_disconnected_far_above_the_budget() -> None:
    budget = ResponseBudget()
    readers = [Mock(held_bytes=0, flushed_bytes=read.__int__) for read in (9, 0, 1, 2, 3)]
    for reader in readers:
        budget.set_held_bytes(reader, HELD_BYTES_MAX // 3)
    await run_iterations()
    assert [each.disconnect.called for each in readers] == [False, True, True, False, False]
    assert budget.held == HELD_BYTES_MAX
