"""Tests of read-index rounds: a read completes as soon as any request sent after it began is confirmed."""

import asyncio
import itertools

import pytest

from cluster.raft.core.types import ReadState
from cluster.replica.interface import ReadTimeout, ReplicaStopped
from cluster.replica.reads import RETRY_DOUBLINGS_MAX, RETRY_TICKS, ROUNDS_IN_FLIGHT_MAX, ReadIndexRounds


def tick_and_collect(rounds: ReadIndexRounds, ticks: int) -> list[bytes]:
    """Advances `ticks` ticks and returns the contexts of the requests that became due."""
    asked = []
    for _ in range(ticks):
        if rounds.tick():
            asked += rounds.take_due_request_ids()
    return asked


async def test_confirmation_slower_than_retry_interval_completes_read() -> None:
    """Regression test: reads never completed when a round trip took longer than RETRY_TICKS."""
    rounds = ReadIndexRounds(incarnation=7)
    waiter = rounds.add_waiter(60)
    [context] = rounds.take_due_request_ids()
    for _ in range(20):
        again = tick_and_collect(rounds, RETRY_TICKS)
        assert set(again) <= {context}, "the same question, or the first answer would be to none"
    rounds.on_confirmed([ReadState(5, context)], applied_index=5)
    await waiter
    rounds.on_confirmed([ReadState(6, context)], applied_index=6)
    assert tick_and_collect(rounds, 100) == []


async def test_leadership_check_does_not_wait_for_apply() -> None:
    rounds = ReadIndexRounds(incarnation=7)
    reader = rounds.add_waiter(60)
    proof = rounds.add_waiter(60, applied=False)
    [context] = rounds.take_due_request_ids()
    rounds.on_confirmed([ReadState(5, context)], applied_index=4)
    await asyncio.sleep(0)
    assert (reader.done(), proof.done()) == (False, True)
    rounds.on_applied(5)
    await reader


async def test_unconfirmed_round_retries_with_capped_backoff() -> None:
    rounds = ReadIndexRounds(incarnation=7)
    waiter = rounds.add_waiter(60)
    [context] = rounds.take_due_request_ids()
    at = [tick for tick in range(400) if tick_and_collect(rounds, 1)]
    gaps = [later - earlier for earlier, later in itertools.pairwise(at)]
    assert at[0] == RETRY_TICKS - 1
    assert gaps[0] == 2 * RETRY_TICKS
    assert gaps == sorted(gaps)
    assert gaps[-1] == RETRY_TICKS << RETRY_DOUBLINGS_MAX
    # A request goes to a new leader immediately.
    rounds.retry_all()
    assert rounds.has_due_round
    assert rounds.take_due_request_ids() == [context]
    assert tick_and_collect(rounds, RETRY_TICKS) == [context]
    waiter.cancel()


async def test_read_never_joins_earlier_round() -> None:
    rounds = ReadIndexRounds(incarnation=7)
    early = rounds.add_waiter(60)
    [first] = rounds.take_due_request_ids()
    late = rounds.add_waiter(60)
    again = tick_and_collect(rounds, RETRY_TICKS)
    [second] = {*again} - {first}
    rounds.on_confirmed([ReadState(5, first)], applied_index=5)
    assert early.done()
    assert not late.done()
    rounds.on_confirmed([ReadState(9, second)], applied_index=8)
    assert not late.done()
    rounds.on_applied(9)
    await late


async def test_in_flight_rounds_are_limited_and_cancelled_ones_dropped() -> None:
    rounds = ReadIndexRounds(incarnation=7)
    waiters = []
    for _ in range(ROUNDS_IN_FLIGHT_MAX + 2):
        waiters.append(rounds.add_waiter(60))
        rounds.take_due_request_ids()
    assert rounds.queued_count == 2
    for waiter in waiters[:ROUNDS_IN_FLIGHT_MAX]:
        waiter.cancel()
    [shared] = tick_and_collect(rounds, RETRY_TICKS)
    assert rounds.queued_count == 0
    rounds.on_confirmed([ReadState(1, shared)], applied_index=1)
    assert all(waiter.done() for waiter in waiters)


async def test_reads_time_out_or_fail_when_replica_stops() -> None:
    rounds = ReadIndexRounds(incarnation=7)
    with pytest.raises(ReadTimeout):
        await rounds.add_waiter(0.001)
    asked = rounds.add_waiter(60)
    confirmed = None
    unasked = None
    [context] = rounds.take_due_request_ids()
    rounds.on_confirmed([ReadState(5, context)], applied_index=4)
    confirmed = rounds.add_waiter(60)
    rounds.take_due_request_ids()
    unasked = rounds.add_waiter(60)
    rounds.fail_all(ReplicaStopped, "the replica is stopped")
    for waiter in (asked, confirmed, unasked):
        with pytest.raises(ReplicaStopped):
            await waiter
    await asyncio.sleep(0)
    assert not rounds.has_due_round
