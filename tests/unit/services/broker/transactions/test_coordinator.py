"""Tests that a transaction ends with the same outcome on all shards when the coordinator crashes at any step."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

import pytest

from cluster.replica.local import LocalReplica
from runtime.tasks import TaskScope
from services.broker.errors import ErrorCode
from services.broker.groups.offsets import CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.shard.machine import ShardSectionId, StructStateSection
from services.broker.shard.shard import PROPOSE_TIMEOUT_S
from services.broker.transactions.coordinator import COMPLETION_WAIT_S, SWEEP_INTERVAL_S, TransactionCoordinator
from services.broker.transactions.records import (
    AbortTransaction,
    ProducerEpoch,
    TransactionCommandResult,
    TransactionTable,
)
from tests.unit.services.broker.local_broker import SHARDS, LocalBroker, run_simulated, running_transaction_coordinator

PARTITIONS = {(b"t" * 16, number): number for number in range(SHARDS)}
TIMEOUT_MS = 60_000


async def init(coordinator: TransactionCoordinator, expected: ProducerEpoch | None = None) -> ProducerEpoch:
    answer = await coordinator.init_producer("x", TIMEOUT_MS, expected)
    assert answer.error is ErrorCode.NONE
    return answer.producer


async def transact(broker: LocalBroker, coordinator: TransactionCoordinator, producer: ProducerEpoch) -> None:
    """Writes a record to each partition, and commits offsets of a group."""
    assert (await coordinator.add_partitions("x", producer, PARTITIONS)).error is ErrorCode.NONE
    for number in range(SHARDS):
        assert (await broker.write(number, producer, 0)).error is ErrorCode.NONE
    assert (await coordinator.add_group("x", producer, "g")).error is ErrorCode.NONE
    offsets = {"t": TopicOffsets(b"t" * 16, {0: Offset(7, -1, "", 0, 0)})}
    assert await broker.node.shard_for_key("g").propose(CommitOffsets("g", -1, offsets, *producer)) is ErrorCode.NONE


def markers(broker: LocalBroker) -> set[tuple[bool, int]]:
    """Returns the distinct (committed, log end offset) pairs of all partitions."""
    found = set()
    for number in range(SHARDS):
        partition = broker.partition(number)
        assert partition.last_stable_offset == partition.log.end
        found.add((not partition.producers.aborts, partition.log.end))
    return found


def are_offsets_committed(broker: LocalBroker) -> bool:
    state = broker.node.shard_for_key("g").groups
    assert not state.transactions
    return "g" in state.groups


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize("next_epoch", [True, False])
def test_transaction_ends_on_all_shards_before_response(committed: bool, next_epoch: bool) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            producer = await init(coordinator)
            await transact(broker, coordinator, producer)
            answer = await coordinator.end_transaction("x", producer, committed=committed, next_epoch=next_epoch)
            assert answer == TransactionCommandResult(ErrorCode.NONE, producer._replace(epoch=int(next_epoch)))
            assert markers(broker) == {(committed, 2)}
            assert are_offsets_committed(broker) == committed
            again = await coordinator.end_transaction("x", producer, committed=committed, next_epoch=next_epoch)
            assert again == answer
            assert not coordinator.unfinished_transactions()

    run_simulated(main)


def test_hold_delays_transaction_decisions() -> None:
    """A transaction that ended between two shard snapshots would be complete in only one of them."""

    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            producer = await init(coordinator)
            await transact(broker, coordinator, producer)
            await coordinator.hold_for_backup(60)
            ending = asyncio.create_task(coordinator.end_transaction("x", producer, committed=True, next_epoch=False))
            await asyncio.sleep(30)
            assert {broker.partition(number).log.end for number in range(SHARDS)} == {1}
            await coordinator.hold_for_backup(0)
            assert (await ending).error is ErrorCode.NONE
            assert markers(broker) == {(True, 2)}

    run_simulated(main)


async def run_until_crash(broker: LocalBroker, work: Callable[[TransactionCoordinator], Awaitable[object]]) -> None:
    """Runs `work` on a coordinator until it finishes or the broker crashes."""
    async with running_transaction_coordinator(broker) as coordinator, TaskScope("work") as scope:
        done = scope.spawn(_wait_for(work(coordinator)), name="work")
        await asyncio.wait(
            {done, scope.spawn(broker.crash.happened.wait(), name="crash")}, return_when="FIRST_COMPLETED"
        )
        scope.cancel()


async def _wait_for(work: Awaitable[object]) -> None:
    await work


END_TXN_STEPS = 1 + SHARDS + 1 + 1
"""The decision, one command per partition shard, one for the group's shard, and the completion."""


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize("step", range(END_TXN_STEPS))
@pytest.mark.parametrize("applied", [True, False])
@pytest.mark.parametrize("repeats", [True, False])
def test_after_a_crash_at_any_step_the_transaction_ends_as_decided(
    committed: bool, step: int, applied: bool, repeats: bool
) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            async with running_transaction_coordinator(broker) as coordinator:
                producer = await init(coordinator)
                await transact(broker, coordinator, producer)
            broker.crash.at = broker.crash.proposals + step
            broker.crash.applied = applied
            await run_until_crash(
                broker, lambda each: each.end_transaction("x", producer, committed=committed, next_epoch=False)
            )
            assert broker.crash.happened.is_set()
            was_decided = step > 0 or applied
            async with running_transaction_coordinator(broker) as coordinator:
                if repeats:
                    answer = await coordinator.end_transaction("x", producer, committed=committed, next_epoch=False)
                    assert answer == TransactionCommandResult(ErrorCode.NONE, producer)
                else:
                    # The producer has also failed. An undecided transaction is aborted on timeout.
                    await asyncio.sleep(2 if was_decided else TIMEOUT_MS / 1000 + 2)
                is_committed = committed and (was_decided or repeats)
                assert markers(broker) == {(is_committed, 2)}
                assert are_offsets_committed(broker) == is_committed
                assert not coordinator.unfinished_transactions()

    run_simulated(main)


@pytest.mark.parametrize("step", range(SHARDS + 1))
@pytest.mark.parametrize("applied", [True, False])
def test_crash_during_add_partitions_does_not_block_retry(step: int, applied: bool) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            async with running_transaction_coordinator(broker) as coordinator:
                producer = await init(coordinator)
            broker.crash.at = broker.crash.proposals + step
            broker.crash.applied = applied
            await run_until_crash(broker, lambda each: each.add_partitions("x", producer, PARTITIONS))
            async with running_transaction_coordinator(broker) as coordinator:
                # The client retries, and the crash has no visible effect.
                await transact(broker, coordinator, producer)
                await coordinator.end_transaction("x", producer, committed=True, next_epoch=False)
                assert markers(broker) == {(True, 2)}

    run_simulated(main)


def test_concurrent_add_does_not_reopen_aborted_transaction() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            producer = await init(coordinator)
            await coordinator.add_partitions("x", producer, {(b"t" * 16, 0): 0})
            adding = asyncio.create_task(coordinator.add_partitions("x", producer, PARTITIONS))
            abort = AbortTransaction("x", 1, broker.node.now_ms())
            assert await broker.node.shard_for_key("x").propose(abort) is ErrorCode.NONE
            assert (await adding).error is not ErrorCode.NONE
            await asyncio.sleep(2 * SWEEP_INTERVAL_S)
            assert markers(broker) == {(True, 0)}

    run_simulated(main)


def test_transaction_timeout_fences_producer() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            producer = await init(coordinator)
            await transact(broker, coordinator, producer)
            await asyncio.sleep(TIMEOUT_MS / 1000 - 2)
            (unfinished,) = coordinator.unfinished_transactions()
            assert unfinished.transactional_id == "x"
            assert unfinished.age_ms == pytest.approx(TIMEOUT_MS - 2000, abs=100)
            await asyncio.sleep(4)
            assert markers(broker) == {(False, 2)}
            assert (await coordinator.end_transaction("x", producer, committed=True, next_epoch=False)).error is (
                ErrorCode.PRODUCER_FENCED
            )
            for number in range(SHARDS):
                assert (await broker.write(number, producer, 1)).error is ErrorCode.INVALID_PRODUCER_EPOCH

    run_simulated(main)


def test_a_timeout_does_not_depend_on_the_clock_of_an_earlier_coordinator() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            await transact(broker, coordinator, await init(coordinator))
            for shard in broker.node.shards:
                for name in shard.transactions.unfinished:
                    shard.transactions.unfinished[name] += 3_600_000
            await asyncio.sleep(TIMEOUT_MS / 1000 + 2)
            assert markers(broker) == {(False, 2)}

    run_simulated(main)


def test_a_zombie_is_fenced_by_its_successor() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            zombie = await init(coordinator)
            await transact(broker, coordinator, zombie)
            successor = await init(coordinator)
            assert markers(broker) == {(False, 2)}
            assert (await broker.write(0, zombie, 1)).error is ErrorCode.INVALID_PRODUCER_EPOCH
            assert (await coordinator.add_partitions("x", zombie, PARTITIONS)).error is ErrorCode.PRODUCER_FENCED
            assert (await coordinator.add_group("x", zombie, "g")).error is ErrorCode.PRODUCER_FENCED
            await transact(broker, coordinator, successor)
            await coordinator.end_transaction("x", successor, committed=True, next_epoch=False)
            assert are_offsets_committed(broker)

    run_simulated(main)


def test_coordinator_retries_markers_until_shards_respond() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            producer = await init(coordinator)
            await transact(broker, coordinator, producer)
            number = next(
                number for number in range(SHARDS) if broker.node.shards[number] is not broker.node.shard_for_key("x")
            )
            replica = cast("LocalReplica[object]", broker.node.shards[number].replica)
            replica.block_requests()
            # The outcome is decided, so the producer does not wait indefinitely for the markers.
            assert (
                await coordinator.end_transaction("x", producer, committed=True, next_epoch=False)
            ).error is ErrorCode.NONE
            assert broker.partition(number).last_stable_offset == 0
            # If it were opened now, the next transaction would overwrite this one.
            adding = asyncio.create_task(coordinator.add_partitions("x", producer, {(b"t" * 16, number): number}))
            await asyncio.sleep(PROPOSE_TIMEOUT_S - COMPLETION_WAIT_S + 1)
            assert (await adding).error is ErrorCode.CONCURRENT_TRANSACTIONS
            replica.unblock_requests()
            await asyncio.sleep(2)
            assert markers(broker) == {(True, 2)}

    run_simulated(main)


def test_producer_ids_are_unique() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            found = []
            for _ in range(2):
                async with running_transaction_coordinator(broker) as coordinator:
                    found += [(await coordinator.init_producer(None, 0, None)).producer.id for _ in range(1001)]
            assert len(set(found)) == 2002

    run_simulated(main)


def test_replicas_reach_same_state() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            for committed in (True, False):
                producer = await init(coordinator)
                await transact(broker, coordinator, producer)
                await coordinator.end_transaction("x", producer, committed=committed, next_epoch=True)
            for shard in broker.node.shards:
                another = StructStateSection(TransactionTable())
                for _, command in cast("LocalReplica[object]", shard.replica).log:
                    if command[0] == ShardSectionId.TRANSACTIONS:
                        another.apply(memoryview(command)[1:])
                restored = StructStateSection(TransactionTable())
                restored.load(another.save())
                assert restored.state == another.state == shard.transactions

    run_simulated(main)
