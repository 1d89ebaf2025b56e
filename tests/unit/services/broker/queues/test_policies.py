"""Group batches, lease updates, expiry, dead-letter queues and move tasks."""

import asyncio
import random

import msgspec
import pytest

from services.broker.queues.envelope import Envelope, decode_envelope, encode_envelope, message_id
from services.broker.queues.queue import Queue
from services.broker.queues.records import (
    LeaseOutcome,
    LeaseUpdate,
    MoveStatus,
    QueueDefinition,
    QueuePolicy,
    QueueRecord,
    QueueSettings,
    SendOptions,
)
from services.broker.wire.records import KafkaRecord
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated
from tests.unit.services.broker.queues.test_service import serving


def new_queue(groups, **settings):
    policy = QueuePolicy(group_batches=True, drop_expired=True)
    queue = Queue(QueueRecord(b"q" * 16, QueueSettings(**{"deliveries_max": 0} | settings), 0, policy=policy))
    queue.send(0, len(groups), [SendOptions(group=each) for each in groups], 1)
    return queue


def numbers(deliveries):
    return [each.number for each in deliveries]


def test_group_is_blocked_until_its_batch_is_deleted():
    queue = new_queue("abaa")
    first, second = queue.receive(2, 1000, 1)
    assert numbers([first, second]) == [0, 2]
    assert queue.update_lease(LeaseUpdate(first.number, first.lease), 2) is LeaseOutcome.DONE
    assert numbers(queue.receive(10, 1000, 2)) == [1]
    assert queue.update_lease(LeaseUpdate(second.number, second.lease), 2) is LeaseOutcome.DONE
    assert numbers(queue.receive(10, 1000, 2)) == [3]


def test_fast_path_for_plain_messages_gives_the_same_state():
    fast, general = (new_queue([], ttl_ms=3000) for _ in range(2))
    general._lease_plain_messages = lambda *_: []
    source = random.Random(1)
    for step in range(300):
        now_ms = 300 * step + 1
        count = source.randrange(8)
        lease_ms = source.choice((0, 500, 60_000, 60_000))
        options = [SendOptions(priority=source.randrange(2)) for _ in range(source.randrange(1, 5))]
        for queue in (fast, general):
            queue.send(10 * step, len(options), options, now_ms)
            queue.tick(now_ms, 1000 * (step % 20 == 0))
        assert fast.receive(count, lease_ms, now_ms) == general.receive(count, lease_ms, now_ms)
        assert (fast.record, fast.statistics(now_ms)) == (general.record, general.statistics(now_ms))
        assert fast.next_deadline() == general.next_deadline()


def test_returned_group_yields_to_waiting_groups():
    queue = new_queue("aab")
    assert numbers(queue.receive(2, 0, 1)) == [0, 1]
    assert numbers(queue.receive(10, 0, 1)) == [2, 0, 1]


def test_ended_lease_can_be_renewed_until_the_next_delivery():
    queue = new_queue([None])
    (first,) = queue.receive(1, 0, 1)
    assert queue.update_lease(LeaseUpdate(0, first.lease, 10), 2) is LeaseOutcome.DONE
    assert not queue.has_ready_message
    queue.tick(12, 10)
    (second,) = queue.receive(1, 10, 12)
    assert (second.deliveries, second.first_received_ms) == (2, 1)
    assert queue.update_lease(LeaseUpdate(0, first.lease, 10), 13) is LeaseOutcome.EXPIRED


def test_expired_messages_are_deleted():
    queue = new_queue([None, "a", "a"], ttl_ms=10)
    queue.tick(5000, 10)
    assert (len(queue.live), queue.record.messages, queue.record.groups) == (0, {}, {})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_random_operations_keep_groups_in_order(seed):
    rng = random.Random(seed)
    queue = new_queue([], deliveries_max=4, ttl_ms=900)
    groups = {}
    held = []
    for now_ms in range(10, 3000, 10):
        restored = Queue(msgspec.msgpack.decode(msgspec.msgpack.encode(queue.record), type=QueueRecord))
        assert restored.statistics(now_ms) == queue.statistics(now_ms)
        queue = restored if rng.random() < 0.2 else queue
        queue.tick(now_ms, 100)
        if rng.random() < 0.5:
            groups[len(groups)] = group = rng.choice("abc")
            queue.send(len(groups) - 1, 1, [SendOptions(group=group, delay_ms=rng.choice((0, 0, 30)))], now_ms)
        waiting = [number for number in queue.live if number not in queue.dead]
        taken = queue.receive(rng.randrange(4), rng.choice((0, 50, 200)), now_ms)
        for group in "abc":
            batch = [number for number in numbers(taken) if groups[number] == group]
            pending = [each for each in waiting if groups[each] == group and (each in queue.live or each in batch)]
            assert batch == pending[: len(batch)]
        held += taken
        if held:
            each = held.pop(rng.randrange(len(held)))
            queue.update_lease(LeaseUpdate(each.number, each.lease, rng.choice((None, None, 0, 100))), now_ms)
        assert sum(queue.statistics(now_ms)[:5]) == len(queue.live)
    for now_ms in range(4000, 9000, 1000):
        queue.tick(now_ms, 1000)
    record = queue.record
    assert record.groups == record.followers == record.predecessors == record.requeued == {}


def test_envelope_encoding_only_appends_to_that_of_release_0_4():
    envelope = Envelope("s", "g", "d", "t", {"n": "Number"}, "q", b"i", 2, 3)
    recorded = b"\x01\x99\xa1s\xa1g\xa1d\xa1t\x81\xa1n\xa6Number\xa1q\xc4\x01i\x02\x03"
    assert (encode_envelope(envelope), decode_envelope(recorded)) == (b"\x01\x9a" + recorded[2:] + b"\xa0", envelope)


@pytest.mark.parametrize("is_created_late", [False, True])
def test_dead_letter_moves_to_its_queue_and_back(is_created_late):
    async def main():
        async with LocalBroker.running() as broker, serving(broker) as queues:
            definition = QueueDefinition(QueueSettings(deliveries_max=1), QueuePolicy(dead_letter_queue="dead"))
            source = await queues.define("source", definition)
            await queues.send("source", [KafkaRecord(None, b"x", 7)], [])
            if not is_created_late:
                await queues.define("dead", QueueDefinition(QueueSettings()))
            await queues.receive_batched("source", 1, 0, 0)
            await asyncio.sleep(5)
            dead = await queues.define("dead", QueueDefinition(QueueSettings()))
            assert len(await queues.receive_batched("source", 1, 0, 0)) == is_created_late
            ((_, record),) = await queues.receive_batched("dead", 10, 0, 5)
            envelope = decode_envelope(record.key)
            assert (record.timestamp, envelope.source_queue, envelope.deliveries) == (7, "source", 1 + is_created_late)
            assert envelope.message_id == message_id(source.record.id, 0)
            task = await queues.start_move("dead", "", 0)
            await asyncio.sleep(5)
            assert (task.status, task.moved, len(dead.live)) == (MoveStatus.COMPLETED, 1, 0)
            assert (source.statistics(0).ready, source.statistics(0).dead) == (1, 0)

    run_simulated(main)


def test_concurrent_sends_share_one_proposal():
    async def main():
        async with LocalBroker.running() as broker, serving(broker) as queues:
            before = broker.crash.proposals
            sends = [queues.send_batched("jobs", [(KafkaRecord(None, b"x", 1), SendOptions())], 1) for _ in range(50)]
            queue = (await queues.get_cached_queue("jobs")).record
            assert await asyncio.gather(*sends) == [(queue, [number]) for number in range(50)]
            assert broker.crash.proposals == before + 1

    run_simulated(main)


def test_receive_attempts_survive_a_checkpoint_and_do_not_accumulate():
    queue = Queue(QueueRecord(b"q" * 16, QueueSettings(), 0))
    queue.send(0, 100, (), 0)
    kept = queue.receive_attempt(1, 1000, "kept", 0)
    for number in range(99):
        (delivery,) = queue.receive_attempt(1, 1000, str(number), 0)
        queue.acknowledge(delivery.number, delivery.lease, 0)
    assert len(queue.record.attempts) <= 3
    restored = Queue(msgspec.msgpack.decode(msgspec.msgpack.encode(queue.record), type=QueueRecord))
    assert restored.receive_attempt(1, 1000, "kept", 0) == kept
