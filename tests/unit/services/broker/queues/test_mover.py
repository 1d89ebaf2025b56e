"""Dead letters and move tasks with large messages, with messages that cannot be copied, and with deleted queues."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from cluster.replica import ReplicaError
from services.broker.api.sqs.attributes import with_attributes
from services.broker.queues import service
from services.broker.queues.commands import DeleteQueue, ReceiptHandle, RejectMessages
from services.broker.queues.queue import Queue
from services.broker.queues.records import MoveStatus, QueueDefinition, QueuePolicy, QueueSettings, SendOptions
from services.broker.queues.service import RESPONSE_BYTES_MAX
from services.broker.wire.records import KafkaRecord
from tests.unit.cluster.test_jobs import install_monitor
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated
from tests.unit.services.broker.queues.test_service import serving, with_queues

SMALL = KafkaRecord(None, b"x", 1)
LARGE = KafkaRecord(None, b"x", 1, [("payload", bytes(1_000_000))])


async def create_pair(queues, **settings):
    policy = QueuePolicy(dead_letter_queue="dead", group_batches=True, drop_expired=True)
    definition = QueueDefinition(QueueSettings(deliveries_max=1, **settings), policy)
    return await queues.define("source", definition), await queues.define("dead", QueueDefinition(QueueSettings()))


@pytest.mark.slow
def test_large_attributes_are_moved_in_commands_within_the_limit():
    async def test(broker, queues):
        source, dead = await create_pair(queues)
        for _ in range(20):
            await queues.send("source", [LARGE], [])
        # The many small messages hide the large ones in the mean size.
        await queues.send("source", [SMALL] * 2000, [])
        sizes = []
        send = queues.send

        async def measure(name, records, options):
            sizes.append(sum(len(value) for each in records for _, value in each.headers))
            return await send(name, records, options)

        queues.send = measure
        while delivered := await queues.receive("source", 1000, lease_ms=60_000):
            assert sum(len(value) for each in delivered for _, value in each.record.headers) <= RESPONSE_BYTES_MAX
        await asyncio.sleep(100)
        assert (len(source.live), len(dead.live)) == (0, 2020)
        task = await queues.start_move("dead", "", 0)
        await asyncio.sleep(100)
        assert (task.status, len(source.live), len(dead.live)) == (MoveStatus.COMPLETED, 2020, 0)
        assert max(sizes) == 1_000_000

    with_queues(test)


def test_message_that_cannot_be_copied_is_set_aside(monkeypatch):
    monkeypatch.setattr("services.broker.queues.mover.COPY_BYTES_MAX", 500_000)

    async def main():
        monitor = install_monitor()
        async with LocalBroker.running() as broker, serving(broker) as queues:
            source, dead = await create_pair(queues)
            await queues.send("source", [LARGE, SMALL, SMALL], [])
            await queues.receive_batched("source", 10, 0, 0)
            await asyncio.sleep(1000)
            assert (list(source.dead), len(dead.live)) == ([0], 2)
            assert "message mover" in monitor.notices()[0]
            await queues.send("jobs", [LARGE, SMALL, SMALL], [])
            task = await queues.start_move("jobs", "dead", 0)
            await asyncio.sleep(5)
            assert (task.moved, len(dead.live), len((await queues.get_queue("jobs")).live)) == (2, 4, 1)

    run_simulated(main)


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("is_in_transit", [False, True])
def test_message_stays_receivable_without_its_dead_letter_queue(group, is_in_transit):
    async def test(broker, queues):
        source, _ = await create_pair(queues, ttl_ms=100_000)
        await queues.send("source", [SMALL] * 2, [SendOptions(group=group)] * 2)
        send = queues.send

        async def delete_then_send(*arguments):
            await queues.propose(DeleteQueue("dead"))
            return await send(*arguments)

        if is_in_transit:
            queues.send = delete_then_send
        else:
            await queues.propose(DeleteQueue("dead"))
        for deliveries in (1, 2, 3):
            received = await queues.receive_batched("source", 10, 1000, 0)
            assert [(each.number, each.deliveries) for each, _ in received] == [(0, deliveries), (1, deliveries)]
            await asyncio.sleep(5)
        await asyncio.sleep(100)
        assert (len(source.live), source.record.groups) == (0, {}), "the retention period still applies"

    with_queues(test)


@pytest.mark.parametrize("group", [None, "g"])
def test_waiting_dead_letters_return_when_the_redrive_policy_is_removed(group):
    async def test(broker, queues):
        source, dead = await create_pair(queues)
        await queues.send("source", [SMALL] * 2, [SendOptions(group=group)] * 2)
        await broker.node.backup_hold.hold(10)
        await queues.receive_batched("source", 10, 0, 0)
        await queues.redefine("source", lambda definition: with_attributes(definition, {"RedrivePolicy": ""}))
        assert len(source.dead) == 2
        await asyncio.sleep(20)
        received = await queues.receive_batched("source", 10, 1000, 0)
        assert ([each.number for each, _ in received], len(dead.live)) == ([0, 1], 0)

    with_queues(test)


def test_rejected_message_is_not_restored():
    async def test(broker, queues):
        source, _ = await create_pair(queues)
        await queues.propose(DeleteQueue("dead"))
        queues.restore_dead_letters = AsyncMock(side_effect=ReplicaError("no leader"))
        await queues.send("source", [SMALL] * 2, [])
        (first, _), _ = await queues.receive("source", 2, lease_ms=1000)
        await queues.propose(RejectMessages("source", [ReceiptHandle(0, first.lease)], "bad", broker.node.now_ms()))
        await asyncio.sleep(5)
        assert list(source.dead) == [0, 1]
        assert list(Queue(source.record).exhausted) == [1], "a checkpoint restores the index"
        del queues.restore_dead_letters
        await asyncio.sleep(5)
        assert (list(source.dead), source.ready_count) == ([0], 1)

    with_queues(test)


def test_dead_letters_are_not_scanned_while_the_dead_letter_queue_is_missing():
    async def test(broker, queues):
        source, _ = await create_pair(queues)
        await queues.propose(DeleteQueue("dead"))
        await queues.send("source", [SMALL] * 100, [])
        receipts = [ReceiptHandle(each.number, each.lease) for each, _ in await queues.receive("source", 100)]
        await queues.propose(RejectMessages("source", receipts, "bad", broker.node.now_ms()))
        source.record.messages = messages = MagicMock(wraps=source.record.messages)
        await asyncio.sleep(10)
        assert (len(source.dead), messages.mock_calls) == (100, [])

    with_queues(test)


def test_move_to_deleted_queue_fails_and_keeps_the_messages():
    async def test(broker, queues):
        source, _ = await create_pair(queues)
        await queues.send("source", [SMALL] * 3, [])
        send = queues.send

        async def delete_then_send(*arguments):
            await queues.propose(DeleteQueue("jobs"))
            return await send(*arguments)

        queues.send = delete_then_send
        task = await queues.start_move("source", "jobs", 0)
        await asyncio.sleep(5)
        assert (task.status, task.moved, source.ready_count) == (MoveStatus.FAILED, 0, 3)

    with_queues(test)


def test_move_task_takes_no_messages_of_a_recreated_queue():
    async def test(broker, queues):
        destination = await queues.define("other", QueueDefinition(QueueSettings()))
        receive = queues.receive

        async def recreate_then_receive(*arguments, **options):
            queues.receive = receive
            await queues.propose(DeleteQueue("jobs"))
            await queues.define("jobs", QueueDefinition(QueueSettings()))
            await queues.send("jobs", [SMALL], [])
            return await receive(*arguments, **options)

        queues.receive = recreate_then_receive
        await queues.send("jobs", [SMALL], [])
        await queues.start_move("jobs", "other", 0)
        await asyncio.sleep(5)
        assert len(destination.live) == 0
        assert [each.deliveries for each, _ in await queues.receive("jobs", 10)] == [1]

    with_queues(test)


def test_a_receive_reads_only_the_bodies_that_its_response_needs(monkeypatch):
    read = service.read_records
    counts = []

    async def count_records(*arguments):
        counts.append(len(found := await read(*arguments)))
        return found

    async def test(broker, queues):
        await queues.define("source", QueueDefinition(QueueSettings()))
        for _ in range(20):
            await queues.send("source", [LARGE], [])
        monkeypatch.setattr(service, "READ_AHEAD_BYTES", 1)
        monkeypatch.setattr(service, "read_records", count_records)
        assert len(await queues.receive("source", 1000, lease_ms=60_000)) == 3
        assert sum(counts) < 10
        received = 3
        while delivered := await queues.receive("source", 1000, lease_ms=60_000):
            received += len(delivered)
        assert received == 20

    with_queues(test)
