"""Tests queue bodies, long polling and timeouts on an in-process broker in virtual time."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import cast
from unittest.mock import patch

import pytest

from cluster.replica import Command, CommandRefused, LocalReplica, ProposalTimeout, ReplicaError
from cluster.replica.replica import COMMAND_BYTES_MAX
from runtime.sim import SimDisk
from runtime.tasks import TaskScope
from services.broker.cleaning.cleaner import Cleaner
from services.broker.queues import maintenance
from services.broker.queues.commands import (
    AcknowledgeMessages,
    DeleteQueue,
    QueueCommand,
    Queues,
    ReceiptHandle,
    ReleaseMessages,
    RelocateMessageBodies,
    SendMessages,
)
from services.broker.queues.records import QueueDefinition, QueueSettings, SendOptions
from services.broker.queues.service import DeliveredMessage, QueueService
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.machine import ShardMachine, ShardSectionId
from services.broker.shard.partitions import Partitions
from services.broker.shard.shard import DataShard
from services.broker.wire.records import KafkaRecord
from storage.log import LogStore
from tests.unit.services.broker.conftest import no_pending_copies
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated

SETTINGS = QueueSettings(lease_ms=10_000)


@asynccontextmanager
async def serving(broker: LocalBroker) -> AsyncIterator[QueueService]:
    """Runs the broker's queue service and creates the queue `jobs`."""
    queues = QueueService(broker.node)
    async with TaskScope("test") as scope:
        scope.spawn(queues.run(), name="queues")
        await queues.define("jobs", QueueDefinition(SETTINGS))
        yield queues
        scope.cancel()


def with_queues(test: Callable[[LocalBroker, QueueService], Awaitable[None]]) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, serving(broker) as queues:
            await test(broker, queues)

    run_simulated(main)


def replica_of(broker: LocalBroker, name: str = "jobs") -> LocalReplica[object]:
    return cast("LocalReplica[object]", broker.node.shard_for_key(name).replica)


async def send(queues: QueueService, *bodies: bytes, options: SendOptions | None = None) -> list[int]:
    records = [KafkaRecord(None, body, 1, [("kind", b"test")]) for body in bodies]
    return await queues.send("jobs", records, [options] * len(bodies) if options is not None else [])


async def acknowledge_all(broker: LocalBroker, queues: QueueService, messages: list[DeliveredMessage]) -> list[bool]:
    receipts = [ReceiptHandle(each.delivery.number, each.delivery.lease) for each in messages]
    return await queues.propose(AcknowledgeMessages("jobs", receipts, broker.node.now_ms()))


def bodies_of(messages: list[DeliveredMessage]) -> list[bytes | None]:
    return [message.record.value for message in messages]


def test_a_message_is_delivered_until_it_is_acknowledged() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, b"one", b"two")
        first = await queues.receive("jobs", 10)
        assert bodies_of(first) == [b"one", b"two"]
        assert first[0].record.headers == [("kind", b"test")]
        assert await queues.receive("jobs", 10) == []
        assert await acknowledge_all(broker, queues, first[:1]) == [True]
        # The other message is redelivered when its lease expires, and no earlier.
        asked_s = asyncio.get_running_loop().time()
        again = await queues.receive("jobs", 10, wait_s=60)
        assert bodies_of(again) == [b"two"]
        assert again[0].delivery.deliveries == 2
        assert 9 < asyncio.get_running_loop().time() - asked_s < 10.5
        assert await acknowledge_all(broker, queues, first[1:]) == [False]
        assert await acknowledge_all(broker, queues, again) == [True]

    with_queues(test)


def test_one_message_wakes_one_waiting_receiver() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        waiting = [asyncio.create_task(queues.receive("jobs", 1, lease_ms=90_000, wait_s=30)) for _ in range(5)]
        await asyncio.sleep(1)
        before = broker.crash.proposals
        await send(queues, b"a")
        await asyncio.sleep(1)
        assert [bodies_of(task.result()) for task in waiting if task.done()] == [[b"a"]]
        assert broker.crash.proposals - before == 2
        await send(queues, b"later", options=SendOptions(delay_ms=5000))
        await asyncio.sleep(4)
        assert sum(task.done() for task in waiting) == 1
        results = await asyncio.gather(*waiting)
        assert sorted(bodies_of(each) for each in results) == [[], [], [], [b"a"], [b"later"]]

    with_queues(test)


def test_long_poll_survives_an_election_and_fails_without_a_quorum() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        replica = replica_of(broker)
        waiting = asyncio.create_task(queues.receive("jobs", 1, wait_s=300))
        await asyncio.sleep(1)
        replica.set_leader(0)
        replica.set_leader(replica.member_id)
        await asyncio.sleep(1)
        assert not waiting.done()
        replica.set_leader(0)
        with pytest.raises(ReplicaError):
            await waiting

    with_queues(test)


def test_at_most_once() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, b"once")
        assert bodies_of(await queues.receive("jobs", 1, acknowledge=True)) == [b"once"]
        assert await queues.receive("jobs", 1, wait_s=100) == []

    with_queues(test)


def test_not_found_and_full_errors() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        for attempt in (queues.receive("none", 1, wait_s=9), queues.send("none", [KafkaRecord(None, b"")], [])):
            with pytest.raises(CommandRefused) as refused:
                await attempt
            assert refused.value.code == "NOT_FOUND"
        waiting = asyncio.create_task(queues.receive("jobs", 1, wait_s=30))
        await asyncio.sleep(1)
        await queues.propose(DeleteQueue("jobs"))
        with pytest.raises(CommandRefused, match="NOT_FOUND"):
            await waiting
        # A new queue with the same name inherits no state.
        await queues.define("jobs", QueueDefinition(QueueSettings(messages_max=1)))
        assert await send(queues, b"new", options=SendOptions(dedup="n")) == [0]
        assert await send(queues, b"new", options=SendOptions(dedup="n")) == [0]
        with patch.object(queues, "propose") as propose, pytest.raises(CommandRefused, match="FULL"):
            await send(queues, b"too many")
        propose.assert_not_called()
        with pytest.raises(CommandRefused, match="FULL"):  # Concurrent senders all pass the first check.
            await queues.propose(SendMessages("jobs", memoryview(b""), 1, [], 0))

    with_queues(test)


def test_topic_cleaner_ignores_queues() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, b"kept")
        await Cleaner(broker.node, no_pending_copies).clean_shard(broker.node.shard_for_key("jobs"))
        assert bodies_of(await queues.receive("jobs", 1)) == [b"kept"]

    with_queues(test)


def test_response_size_is_bounded() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, *[bytes(1 << 20)] * 5)
        first = await queues.receive("jobs", 5)
        rest = await queues.receive("jobs", 5)
        assert [each.delivery.number for each in first + rest] == [0, 1, 2, 3, 4]
        assert {each.delivery.deliveries for each in first + rest} == {1}

    with_queues(test)


def test_few_old_messages_do_not_block_log_truncation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "SPARSE_BYTES_MIN", 1000)

    async def test(broker: LocalBroker, queues: QueueService) -> None:
        old = await send(queues, b"old", b"older", options=SendOptions(delay_ms=50_000))
        for number in range(200):
            await send(queues, b"%d" % number)
        queue = await queues.get_queue("jobs")
        log = broker.node.shard_for_key("jobs").queues.body_log(queue)
        assert log is not None
        assert log.start == 0
        await acknowledge_all(broker, queues, await queues.receive("jobs", 200))
        await asyncio.sleep(12)
        assert log.end - log.start <= 3
        messages = await queues.receive("jobs", 2, wait_s=60)
        assert bodies_of(messages) == [b"old", b"older"]
        assert [each.delivery.number for each in messages] == old
        assert await acknowledge_all(broker, queues, messages) == [True, True]
        assert not queue.live

    with_queues(test)


@pytest.mark.slow
def test_compaction_copies_more_bytes_than_one_command_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "SPARSE_BYTES_MIN", 1000)
    propose = DataShard.propose_encoded

    async def propose_within_limit(shard: DataShard, command: bytes, *, timeout_s: float) -> object:
        size = len(command)
        assert size <= COMMAND_BYTES_MAX, "a Raft replica rejects this command, although LocalReplica accepts it"
        return await propose(shard, command, timeout_s=timeout_s)

    monkeypatch.setattr(DataShard, "propose_encoded", propose_within_limit)

    async def test(broker: LocalBroker, queues: QueueService) -> None:
        bodies = [bytes([number]) * 1_000_000 for number in range(18)]
        for body in bodies:
            await send(queues, body, options=SendOptions(delay_ms=50_000))
        await send(queues, *[b"small"] * 100)
        await acknowledge_all(broker, queues, await queues.receive("jobs", 100))
        received = [each for _ in bodies for each in await queues.receive("jobs", 1, wait_s=60)]
        assert bodies_of(received) == bodies
        assert all(each.delivery.offset > each.delivery.number for each in received)

    with_queues(test)


def test_compaction_copies_no_bodies_into_a_recreated_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "SPARSE_BYTES_MIN", 1000)
    propose = DataShard.propose

    async def test(broker: LocalBroker, queues: QueueService) -> None:
        async def recreate_then_propose(shard: DataShard, command: Command[Queues, object]) -> object:
            if isinstance(command, RelocateMessageBodies):
                monkeypatch.undo()
                await queues.propose(DeleteQueue("jobs"))
                await queues.define("jobs", QueueDefinition(SETTINGS))
                await send(queues, b"new")
            return await propose(shard, command)

        monkeypatch.setattr(DataShard, "propose", recreate_then_propose)
        await send(queues, b"old", options=SendOptions(delay_ms=500_000))
        await send(queues, *[bytes(100)] * 100)
        await acknowledge_all(broker, queues, await queues.receive("jobs", 100))
        await asyncio.sleep(2 * maintenance.SPARSE_CHECK_INTERVAL_S)
        assert bodies_of(await queues.receive("jobs", 10)) == [b"new"]

    with_queues(test)


def test_receive_returns_no_bodies_of_a_recreated_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        async def propose_then_recreate(command: QueueCommand[object]) -> object:
            monkeypatch.undo()
            result = await queues.propose(command)
            await queues.propose(DeleteQueue("jobs"))
            await queues.define("jobs", QueueDefinition(SETTINGS))
            await send(queues, b"new")
            return result

        for receive in (partial(queues.receive, "jobs", 1), partial(queues.receive_batched, "jobs", 1, 1000, 0)):
            await send(queues, b"old")
            monkeypatch.setattr(queues, "propose", propose_then_recreate)
            assert bodies_of([*await receive(), *await receive()]) == [b"new"]
            await queues.propose(DeleteQueue("jobs"))
            await queues.define("jobs", QueueDefinition(SETTINGS))

    with_queues(test)


def test_leases_expire_while_compaction_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_maintainer: object) -> bool:
        raise CommandRefused("DISK_FULL")

    monkeypatch.setattr(maintenance.QueueMaintainer, "_compact_sparse_log", fail)

    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, b"job")
        await queues.receive("jobs", 1, lease_ms=1000)
        assert bodies_of(await queues.receive("jobs", 1, wait_s=60)) == [b"job"]

    with_queues(test)


def test_dead_letters_have_reasons_and_can_be_redriven() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        await send(queues, b"poison", b"fine")
        for _ in range(SETTINGS.deliveries_max):
            (poison,) = await queues.receive("jobs", 1)
            receipt = ReceiptHandle(poison.delivery.number, poison.delivery.lease)
            await queues.propose(ReleaseMessages("jobs", [receipt], 0, unseen=False, now_ms=broker.node.now_ms()))
        (dead,) = await queues.dead_letters("jobs", 0, 10)
        assert (dead.record.value, dead.delivery.reason) == (b"poison", "delivered 10 times")
        assert await queues.redrive("jobs", []) == 1
        assert bodies_of(await queues.receive("jobs", 2)) == [b"poison", b"fine"]

    with_queues(test)


@pytest.mark.parametrize("applied", [False, True])
def test_no_message_is_lost_on_crash_or_leader_loss(applied: bool) -> None:
    """A consumer survives a failure at any step, and an acknowledged message is never redelivered."""

    async def test(broker: LocalBroker, queues: QueueService) -> None:
        chance = random.Random(applied)
        replica = replica_of(broker)
        acknowledged = set[int]()
        seen = set[int]()

        def fail_sometimes() -> None:
            if chance.random() < 0.3:
                replica.fail_next(ProposalTimeout("lost"), applied=applied)
            elif chance.random() < 0.1:
                replica.set_leader(0)
                asyncio.get_running_loop().call_later(15, replica.set_leader, replica.member_id)

        sent = set(await send(queues, *[b"%d" % number for number in range(40)]))
        while len(acknowledged) < len(sent):
            try:
                fail_sometimes()
                messages = await queues.receive("jobs", 3, wait_s=30)
                numbers = {each.delivery.number for each in messages}
                assert not numbers & acknowledged
                assert bodies_of(messages) == [b"%d" % each.delivery.number for each in messages]
                seen |= numbers
                fail_sometimes()
                results = await acknowledge_all(broker, queues, messages)
                acknowledged |= {each.delivery.number for each, ok in zip(messages, results, strict=True) if ok}
            except ReplicaError:
                # The acknowledgement was applied but its response was lost, so no redelivery follows.
                if applied and not any((await queues.get_queue("jobs")).statistics(0)[:5]):
                    break
        assert seen == sent
        assert not (await queues.get_queue("jobs")).live

    with_queues(test)


def test_replicas_reach_same_state() -> None:
    async def test(broker: LocalBroker, queues: QueueService) -> None:
        chance = random.Random(5)
        for _ in range(30):
            group = chance.choice([None, "a"])
            await send(queues, b"x", b"y", options=SendOptions(chance.randrange(3), chance.choice([0, 2000]), 0, group))
            messages = await queues.receive("jobs", 2)
            await acknowledge_all(broker, queues, messages[:1])
            await asyncio.sleep(1)
        partitions = Partitions(await LogStore.open(SimDisk(random.Random(2)), "twin", RecordBatchFraming(), {}), [])
        twin = Queues(partitions)
        machine = ShardMachine({ShardSectionId.PARTITIONS: partitions, ShardSectionId.QUEUES: twin})
        machine.apply(replica_of(broker).log)
        state = broker.node.shard_for_key("jobs").queues
        assert twin.save() == state.save()
        queue = twin.queues["jobs"]
        logs = twin.body_log(queue), state.body_log(queue)
        assert len({None if log is None else log.capture_state() for log in logs} - {None}) == 1
        machine.load(machine.save())
        assert twin.save() == state.save()

    with_queues(test)
