"""Compares a queue with a naive model that scans every message on every operation.

Acknowledged messages are never redelivered, no other message is lost, groups keep their order, and limits and deadlines
hold. The queue may be serialized and reloaded at any point, as in a restart or snapshot.
"""

from dataclasses import dataclass

import msgspec
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from services.broker.queues.message_states import SEND_TIME_RESOLUTION_MS
from services.broker.queues.queue import Queue
from services.broker.queues.records import QueueRecord, QueueSettings, SendOptions

DELIVERIES_MAX = 3
DEAD_TTL_MS = 5_000
DEDUP_MS = 300
SETTINGS = QueueSettings(
    lease_ms=100, deliveries_max=DELIVERIES_MAX, dead_ttl_ms=DEAD_TTL_MS, dedup_ms=DEDUP_MS, messages_max=0
)
START_MS = 1_000_000

OPTIONS = st.builds(
    SendOptions,
    priority=st.sampled_from([0, 0, 0, 5, 9]),
    delay_ms=st.sampled_from([0, 0, 0, 50, 500]),
    ttl_ms=st.sampled_from([0, 0, 0, 80, 400]),
    group=st.sampled_from([None, None, "a", "b"]),
    dedup=st.sampled_from([None, None, None, "x", "y"]),
)


@dataclass(eq=False)
class ModelMessage:
    """A message of the model."""

    number: int
    priority: int
    group: str | None
    due_ms: int
    expires_ms: int
    state: str = "waiting"
    deliveries: int = 0
    lease: int = 0
    until_ms: int = 0


class Model:
    """A reference queue that stores its messages in a list."""

    def __init__(self) -> None:
        self.now_ms = START_MS
        self.all: list[ModelMessage] = []
        self.groups: dict[str | None, list[ModelMessage]] = {"a": [], "b": []}
        self.dedups: dict[str, tuple[int, int]] = {}
        self.leases = 0

    def in_state(self, *states: str) -> list[ModelMessage]:
        return [message for message in self.all if message.state in states]

    def is_group_head(self, message: ModelMessage) -> bool:
        return message.group is None or self.groups[message.group][0] is message

    def send(self, number: int, options: SendOptions) -> int:
        if options.dedup is not None:
            earlier, until_ms = self.dedups.get(options.dedup, (0, 0))
            if until_ms > self.now_ms:
                return earlier
            self.dedups[options.dedup] = number, self.now_ms + DEDUP_MS
        expires_ms = self.now_ms + options.ttl_ms if options.ttl_ms else 0
        message = ModelMessage(number, options.priority, options.group, self.now_ms + options.delay_ms, expires_ms)
        self.all.append(message)
        if message.group is not None:
            self.groups[message.group].append(message)
        return number

    def move_to_state(self, message: ModelMessage, state: str) -> None:
        if message.state in ("waiting", "leased") and message.group is not None:
            self.groups[message.group].remove(message)
        message.state = state
        message.until_ms = self.now_ms + DEAD_TTL_MS

    def release(self, message: ModelMessage, delay_ms: int) -> None:
        if message.deliveries >= DELIVERIES_MAX:
            self.move_to_state(message, "dead")
        else:
            message.state = "waiting"
            message.due_ms = self.now_ms + delay_ms

    def ready(self) -> list[ModelMessage]:
        found = [each for each in self.in_state("waiting") if self.is_group_head(each) and each.due_ms <= self.now_ms]
        return sorted(found, key=lambda each: (-each.priority, each.number))

    def expire(self) -> None:
        """Expires leases, dead letters and messages up to the current time."""
        for message in self.in_state("leased"):
            if message.until_ms <= self.now_ms:
                self.release(message, 0)
        for message in self.in_state("dead"):
            if message.until_ms <= self.now_ms:
                message.state = "gone"
        while expired := [each for each in self.ready() if 0 < each.expires_ms <= self.now_ms]:
            for message in expired:
                self.move_to_state(message, "dead")


class QueueMachine(RuleBasedStateMachine):
    """Applies each operation to a queue, a twin that is occasionally serialized and reloaded, and the model."""

    def __init__(self) -> None:
        super().__init__()
        self.queue = Queue(QueueRecord(b"q" * 16, SETTINGS, START_MS))
        self.twin = Queue(QueueRecord(b"q" * 16, SETTINGS, START_MS))
        self.model = Model()
        self.end = 0
        self.receipts: list[tuple[ModelMessage, int]] = []

    @property
    def queues(self) -> tuple[Queue, Queue]:
        return self.queue, self.twin

    @rule(options=st.lists(OPTIONS, min_size=1, max_size=5))
    def send(self, options: list[SendOptions]) -> None:
        expected = [self.model.send(self.end + position, each) for position, each in enumerate(options)]
        for queue in self.queues:
            assert queue.send(self.end, len(options), options, self.model.now_ms) == expected
        self.end += len(options)
        self.model.expire()

    @rule(count=st.integers(1, 5))
    def send_plain(self, count: int) -> None:
        expected = [self.model.send(self.end + position, SendOptions()) for position in range(count)]
        for queue in self.queues:
            assert queue.send(self.end, count, [], self.model.now_ms) == expected
        self.end += count

    @rule(count=st.integers(1, 4), lease_ms=st.sampled_from([0, 20, 1000]))
    def acquire(self, count: int, lease_ms: int) -> None:
        self.model.leases += 1
        expected = self.model.ready()[:count]
        for message in expected:
            message.state = "leased"
            message.lease = self.model.leases
            message.deliveries += 1
            message.until_ms = self.model.now_ms + (lease_ms or SETTINGS.lease_ms)
            self.receipts.append((message, message.lease))
        for queue in self.queues:
            deliveries = queue.lease_messages(count, lease_ms, self.model.now_ms)
            assert [each.number for each in deliveries] == [each.number for each in expected]
            assert [each.deliveries for each in deliveries] == [each.deliveries for each in expected]
            assert all(each.offset in queue.live for each in deliveries)

    @precondition(lambda self: self.receipts)
    @rule(data=st.data(), how=st.sampled_from(["acknowledge", "acknowledge", "release", "unseen", "reject", "renew"]))
    def resolve_lease(self, data: st.DataObject, how: str) -> None:
        message, lease = data.draw(st.sampled_from(self.receipts))
        number = message.number
        now_ms = self.model.now_ms
        is_held = message.state == "leased" and message.lease == lease
        unseen = how == "unseen"
        delay_ms = data.draw(st.sampled_from([0, 0, 70]))
        if how == "acknowledge":
            # A late acknowledgement is accepted unless the message has been leased again.
            is_held = message.state not in ("done", "gone") and message.lease == lease
            results = [queue.acknowledge(number, lease, now_ms) for queue in self.queues]
        elif how == "reject":
            results = [queue.reject(number, lease, "no", now_ms) for queue in self.queues]
        elif how == "renew":
            results = [queue.renew(number, lease, 500, now_ms) for queue in self.queues]
        else:
            results = [queue.release(number, lease, delay_ms, now_ms, unseen=unseen) for queue in self.queues]
        assert results == [is_held] * 2
        if not is_held:
            return
        if how == "renew":
            message.until_ms = now_ms + 500
            return
        if how == "acknowledge":
            self.model.move_to_state(message, "done")
        elif how == "reject":
            self.model.move_to_state(message, "dead")
        else:
            message.deliveries -= unseen
            self.model.release(message, delay_ms)
        message.lease = 0
        self.model.expire()

    @rule(ms=st.sampled_from([1, 20, 100, 400, 3000]))
    def pass_time(self, ms: int) -> None:
        # Advance in small steps, as the service does: expiry depends on when a message becomes ready.
        for _ in range(10):
            self.model.now_ms += max(1, ms // 10)
            self.model.expire()
            for queue in self.queues:
                while (deadline := queue.next_deadline()) is not None and deadline <= self.model.now_ms:
                    queue.tick(self.model.now_ms, 1000)

    @precondition(lambda self: self.model.in_state("dead"))
    @rule(data=st.data())
    def redrive(self, data: st.DataObject) -> None:
        dead = data.draw(st.lists(st.sampled_from(self.model.in_state("dead")), min_size=1, unique=True))
        for message in dead:
            message.state = "waiting"
            message.deliveries = 0
            message.lease = 0
            message.due_ms = self.model.now_ms
            message.expires_ms = 0
            if message.group is not None:
                self.model.groups[message.group].append(message)
        for queue in self.queues:
            assert queue.redrive([message.number for message in dead], self.model.now_ms) == len(dead)

    @rule(dead=st.booleans())
    def purge(self, dead: bool) -> None:
        gone = self.model.in_state("dead") if dead else self.model.in_state("waiting", "leased")
        for queue in self.queues:
            assert queue.purge(dead=dead) == len(gone)
        for message in gone:
            self.model.move_to_state(message, "gone")

    @precondition(lambda self: self.model.in_state("waiting", "leased", "dead"))
    @rule(data=st.data())
    def copy_bodies(self, data: st.DataObject) -> None:
        kept = data.draw(st.lists(st.sampled_from(self.model.all), min_size=1, unique=True))
        for queue in self.queues:
            queue.update_body_offsets((message.number, self.end + position) for position, message in enumerate(kept))
        self.end += len(kept)

    @rule()
    def reload_twin(self) -> None:
        saved = msgspec.msgpack.encode(self.twin.record)
        self.twin = Queue(msgspec.msgpack.decode(saved, type=QueueRecord))

    @invariant()
    def queues_match_model(self) -> None:
        assert self.queue.record == self.twin.record
        waiting = self.model.in_state("waiting")
        ready = self.model.ready()
        firsts = [message for message in waiting if self.model.is_group_head(message)]
        delayed_followers = sum(each.due_ms > self.model.now_ms for each in waiting if each not in firsts)
        for queue in self.queues:
            now = queue.statistics(self.model.now_ms)
            assert (now.ready, now.delayed, now.behind) == (
                len(ready),
                len(firsts) - len(ready) + delayed_followers,
                len(waiting) - len(firsts) - delayed_followers,
            )
            assert (now.leased, now.dead) == (len(self.model.in_state("leased")), len(self.model.in_state("dead")))
            # Exactly the bodies of live messages are retained.
            assert len(queue.live) == len(self.model.in_state("waiting", "leased", "dead"))


TestQueue = QueueMachine.TestCase
TestQueue.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)


def queue_of(**settings: int) -> Queue:
    return Queue(QueueRecord(b"q" * 16, QueueSettings(**settings), 0))


@pytest.mark.parametrize("count", [1, 100])
def test_message_past_queue_ttl_is_dead_lettered(count: int) -> None:
    queue = queue_of(ttl_ms=10_000)
    queue.send(0, count, [], 1000)
    queue.send(count, 1, [], 5000)
    queue.tick(11_000, 1000)
    assert queue.statistics(0).ready == count + 1
    queue.tick(11_000 + SEND_TIME_RESOLUTION_MS, 1000)
    assert queue.statistics(0).ready == 1
    assert {each.reason for each in queue.dead_letters(0, 1000)} == {"expired"}


def test_only_lease_holder_can_acknowledge() -> None:
    queue = queue_of()
    queue.send(0, 1, [], 1000)
    (given,) = queue.lease_messages(1, 0, 1000)
    assert queue.release(0, given.lease, 0, 1000)
    assert not queue.acknowledge(0, given.lease, 1000)
    assert not queue.acknowledge(0, 0, 1000)
    assert queue.statistics(0).ready == 1


def test_statistics_report_oldest_waiting_message() -> None:
    queue = queue_of()
    for second in range(10):
        queue.send(second, 1, [], 1000 * second + 1000)
    assert queue.statistics(0).oldest_ms == 1000
    queue.lease_messages(4, 0, 20_000)
    assert queue.statistics(0).oldest_ms == 5000


def test_large_expired_group_is_drained_without_recursion() -> None:
    queue = queue_of()
    count = 5000
    queue.send(0, count, [SendOptions(group="g", ttl_ms=10)] * count, 1000)
    (first,) = queue.lease_messages(10, 1000, 1000)
    assert queue.acknowledge(first.number, first.lease, 1500)
    assert queue.statistics(0).dead == count - 1


def test_delayed_message_after_expired_one_keeps_its_delay() -> None:
    queue = queue_of()
    queue.send(0, 2, [SendOptions(group="g", ttl_ms=80), SendOptions(group="g", ttl_ms=80, delay_ms=500)], 1000)
    queue.tick(1100, 10)
    assert (queue.statistics(0).dead, queue.statistics(0).delayed) == (1, 1)
    queue.tick(1500, 10)
    assert (queue.statistics(0).dead, queue.statistics(0).delayed) == (2, 0)


def test_million_waiting_messages_encode_compactly() -> None:
    queue = queue_of()
    for first in range(0, 1_000_000, 1000):
        queue.send(first, 1000, [], first)
    assert len(msgspec.msgpack.encode(queue.record)) < 1_000_000
    assert [each.number for each in queue.lease_messages(3, 0, 2_000_000)] == [0, 1, 2]
    assert queue.statistics(0).ready == 999_997
