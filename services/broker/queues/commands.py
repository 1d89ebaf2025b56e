"""The QUEUES section of a shard: its queues and the commands that modify them.

Commands raise CommandRefused with the queue's name. One command writes both a message's body and its state, so neither
exists without the other.
"""

from collections.abc import Callable

import msgspec

from cluster.replica.commands import Command, CommandRefused, ResultT_co, StateCodec
from services.broker.queues.queue import Queue
from services.broker.queues.records import (
    MOVE_DEDUP_PREFIX,
    Delivery,
    LeaseOutcome,
    LeaseUpdate,
    MoveStatus,
    MoveTask,
    QueueDefinition,
    QueueRecord,
    QueueSettings,
    SendOptions,
)
from services.broker.shard.machine import ShardSectionId
from services.broker.shard.partitions import QUEUE_LOG, Partitions
from storage.log import Log
from structures.deadline_heap import DeadlineHeap

TICK_QUEUES_MAX = 10
TICK_MESSAGES_MAX = 1000
"""The maximum numbers of queues, and of messages per queue, that one tick command processes."""
PURGE_INTERVAL_MS = 60_000
MOVE_TASKS_MAX = 10
"""The number of move tasks that a queue remembers."""


class ReceiptHandle(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies one delivery of a message."""

    number: int
    lease: int


class _QueuesSnapshot(msgspec.Struct):
    queues: dict[str, QueueRecord] = {}


class Queues:
    """The replicated state of all queues in one shard."""

    def __init__(self, partitions: Partitions) -> None:
        self.partitions = partitions
        """The partitions of the same shard, which store the message bodies."""
        self.queues: dict[str, Queue] = {}
        self.deadlines: DeadlineHeap[str] = DeadlineHeap()
        """The next timer deadline of each queue."""
        self.changed: Callable[[str], None] = lambda name: None
        """A local callback that receives the name of each changed queue. It must not modify the state."""
        self.transfers = 0
        """A local counter for `TransferMarker`. It rises whenever moved messages may have left their source queue."""
        self._codec = StateCodec(Queues)

    def apply(self, command: memoryview) -> object:
        return self._codec.apply(command, self)

    def save(self) -> bytes:
        return msgspec.msgpack.encode(_QueuesSnapshot({name: queue.record for name, queue in self.queues.items()}))

    def load(self, saved: bytes) -> None:
        """Replaces all queues with the output of `save`. Raises msgspec.MsgspecError."""
        records = msgspec.msgpack.decode(saved, type=_QueuesSnapshot).queues
        self.transfers += 1
        deleted = self.queues.keys() - records.keys()
        self.queues = {name: Queue(record) for name, record in records.items()}
        self.deadlines.clear()
        for name in (*self.queues, *sorted(deleted)):
            self.on_queue_changed(name)

    def body_log(self, queue: Queue) -> Log | None:
        """Returns the log of message bodies, or None if the queue never had any or was deleted."""
        partition = self.partitions.get(queue.record.id, QUEUE_LOG)
        return partition.log if partition is not None else None

    def append_bodies(self, queue: Queue, batch: memoryview, now_ms: int) -> int:
        """Appends message bodies and returns the offset of the first."""
        partition = self.partitions.get_or_create(queue.record.id, QUEUE_LOG)
        return self.partitions.append_batch(partition, batch, epoch=0, now_ms=now_ms).base_offset

    def on_queue_changed(self, name: str) -> None:
        queue = self.queues.get(name)
        deadline = queue.next_deadline() if queue is not None else None
        if deadline is None:
            self.deadlines.remove(name)
        elif deadline != self.deadlines.get(name):
            self.deadlines.set(name, deadline)
        log = self.body_log(queue) if queue is not None else None
        if queue is not None and log is not None:
            # Never trim to the end, which would start a new file whenever the queue becomes empty.
            oldest = queue.live.smallest()
            first_needed = log.end - 1 if oldest is None else oldest
            log.advance_start(max(log.start, first_needed))
        self.changed(name)


class QueuesCommand(Command[Queues, ResultT_co]):
    """A replicated command that modifies the queues of a shard."""

    prefix = bytes((ShardSectionId.QUEUES,))


class CreateQueue(QueuesCommand[None], tag="CreateQueue"):
    """A command of stored logs and of release 0.6. Raises CommandRefused (EXISTS) for a queue with other settings."""

    name: str
    id: bytes
    """The queue's unique ID: 16 random bytes."""
    settings: QueueSettings
    now_ms: int

    def apply(self, state: Queues) -> None:
        existing = state.queues.get(self.name)
        if existing is None:
            state.queues[self.name] = Queue(QueueRecord(self.id, self.settings, self.now_ms))
            state.on_queue_changed(self.name)
        elif existing.record.settings != self.settings:
            raise CommandRefused("EXISTS", self.name)


class QueueCommand(QueuesCommand[ResultT_co]):
    """A command for one queue. Raises CommandRefused (NOT_FOUND) if the queue does not exist."""

    name: str

    def apply(self, state: Queues) -> ResultT_co:
        queue = state.queues.get(self.name)
        if queue is None:
            raise CommandRefused("NOT_FOUND", self.name)
        try:
            return self.apply_to_queue(queue, state)
        finally:
            state.on_queue_changed(self.name)

    def apply_to_queue(self, queue: Queue, state: Queues) -> ResultT_co:
        raise NotImplementedError


class DeleteQueue(QueueCommand[None], tag="DeleteQueue"):
    """Deletes a queue and its messages."""

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        del state.queues[self.name]
        partition = state.partitions.get(queue.record.id, QUEUE_LOG)
        if partition is not None:
            state.partitions.drop(partition)


class ConfigureQueue(QueueCommand[None], tag="ConfigureQueue"):
    """A command that replaces all of a queue's settings. Changed durations are not retroactive."""

    settings: QueueSettings

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        queue.record.settings = self.settings


class PurgeQueue(QueueCommand[int], tag="PurgeQueue"):
    """Deletes either all dead letters of a queue or all its other messages, and returns their count."""

    dead: bool

    def apply_to_queue(self, queue: Queue, state: Queues) -> int:
        return queue.purge(dead=self.dead)


class SendMessages(QueueCommand[list[int]], tag="Send"):
    """Enqueues messages and returns their message numbers. Raises CommandRefused (FULL) if the queue is full."""

    batch: memoryview
    """The Kafka record batch that holds the message bodies."""
    count: int
    options: list[SendOptions]
    """The options of each message, or empty if all use the defaults."""
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[int]:
        if not queue.has_capacity(self.count, self.options, self.now_ms):
            raise CommandRefused("FULL", self.name)
        first_offset = state.append_bodies(queue, self.batch, self.now_ms)
        return queue.send(first_offset, self.count, self.options, self.now_ms)


class LeaseMessages(QueueCommand[list[Delivery]], tag="Acquire"):
    """Leases up to `count` messages. A `lease_ms` of 0 selects the queue's default."""

    count: int
    lease_ms: int
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[Delivery]:
        return queue.lease_messages(self.count, self.lease_ms, self.now_ms)


class AcknowledgeMessages(QueueCommand[list[bool]], tag="Acknowledge"):
    """Acknowledges messages. Returns one flag per receipt, False if the lease was lost."""

    receipts: list[ReceiptHandle]
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[bool]:
        return [queue.acknowledge(receipt.number, receipt.lease, self.now_ms) for receipt in self.receipts]


class ReleaseMessages(QueueCommand[list[bool]], tag="Release"):
    """Returns leased messages to the queue. The result has one success flag per receipt."""

    receipts: list[ReceiptHandle]
    delay_ms: int
    unseen: bool
    """Whether to exclude this delivery from the delivery count."""
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[bool]:
        return [
            queue.release(receipt.number, receipt.lease, self.delay_ms, self.now_ms, unseen=self.unseen)
            for receipt in self.receipts
        ]


class RejectMessages(QueueCommand[list[bool]], tag="Reject"):
    """Dead-letters leased messages. Returns one success flag per receipt."""

    receipts: list[ReceiptHandle]
    reason: str
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[bool]:
        return [queue.reject(receipt.number, receipt.lease, self.reason, self.now_ms) for receipt in self.receipts]


class RenewLeases(QueueCommand[list[bool]], tag="Renew"):
    """Extends leases. Returns one success flag per receipt."""

    receipts: list[ReceiptHandle]
    lease_ms: int
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[bool]:
        return [queue.renew(receipt.number, receipt.lease, self.lease_ms, self.now_ms) for receipt in self.receipts]


class RedriveDeadLetters(QueueCommand[int], tag="Redrive"):
    """Requeues dead letters and returns their count."""

    numbers: list[int]
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> int:
        return queue.redrive(self.numbers, self.now_ms)


class RelocateMessageBodies(QueueCommand[None], tag="CopyBodies"):
    """Rewrites message bodies at the end of the log, so that older segments can be deleted."""

    batch: memoryview
    numbers: list[int]
    """The sequence number of the message that each record in `batch` belongs to."""
    now_ms: int
    queue_id: bytes = b""
    """The ID of the queue from which the bodies were read."""

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        if self.queue_id not in (b"", queue.record.id):
            raise CommandRefused("NOT_FOUND", self.name)
        first = state.append_bodies(queue, self.batch, self.now_ms)
        queue.update_body_offsets((number, first + position) for position, number in enumerate(self.numbers))


class ProcessQueueTimers(QueuesCommand[None], tag="Tick"):
    """Processes the due timers of all queues. The shard's leader proposes it, so all replicas use one clock."""

    now_ms: int

    def apply(self, state: Queues) -> None:
        for name in state.deadlines.pop_due(self.now_ms, TICK_QUEUES_MAX):
            state.queues[name].tick(self.now_ms, TICK_MESSAGES_MAX)
            state.on_queue_changed(name)


class DefineQueue(QueuesCommand[None], tag="DefineQueue"):
    """Creates a queue unless one of that name exists."""

    name: str
    id: bytes
    definition: QueueDefinition
    now_ms: int

    def apply(self, state: Queues) -> None:
        if self.name not in state.queues:
            record = QueueRecord(self.id, self.definition.settings, self.now_ms)
            _set_definition(record, self.definition, self.now_ms)
            state.queues[self.name] = Queue(record)
            state.on_queue_changed(self.name)


class RedefineQueue(QueueCommand[bool], tag="RedefineQueue"):
    """Replaces a queue's definition if it equals `expected`. Returns whether it did."""

    expected: QueueDefinition
    definition: QueueDefinition
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> bool:
        if queue.record.definition != self.expected:
            return False
        if queue.record.policy.drop_expired:
            queue.extend_retention(self.definition.settings.ttl_ms)
        _set_definition(queue.record, self.definition, self.now_ms)
        return True


def _set_definition(record: QueueRecord, definition: QueueDefinition, now_ms: int) -> None:
    record.settings = definition.settings
    record.policy = definition.policy
    record.modified_ms = now_ms
    record.attributes = definition.attributes
    record.tags = definition.tags


class ResetQueue(QueueCommand[None], tag="ResetQueue"):
    """Purges a queue and clears its deduplication IDs. Raises CommandRefused (PURGED_RECENTLY) if repeated too soon."""

    now_ms: int
    ignores_interval: bool = False
    """Whether the purge may follow another one at once."""

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        is_recent = queue.record.purged_ms and self.now_ms < queue.record.purged_ms + PURGE_INTERVAL_MS
        if is_recent and not self.ignores_interval:
            raise CommandRefused("PURGED_RECENTLY", self.name)
        queue.record.purged_ms = self.now_ms
        queue.record.dedups = {}
        queue.purge(dead=False)


class ReceiveMessages(QueueCommand[list[list[Delivery]]], tag="Receive"):
    """Leases messages for several consumers. Returns the deliveries of each."""

    requests: list[tuple[int, int]]
    """The message count and the lease duration in milliseconds, which may be 0, of each consumer."""
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[list[Delivery]]:
        return [queue.receive(count, lease_ms, self.now_ms) for count, lease_ms in self.requests]


class ReceiveAttempts(QueueCommand[list[list[Delivery]]], tag="ReceiveAttempts"):
    """`ReceiveMessages` with an attempt ID, which may be empty, in each request. It requires `RECEIVE_ATTEMPTS`."""

    requests: list[tuple[int, int, str]]
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[list[Delivery]]:
        return [queue.receive_attempt(*request, self.now_ms) for request in self.requests]


class QueueInstanceCommand(QueueCommand[ResultT_co]):
    """A command that names messages by number. Raises CommandRefused (NOT_FOUND) if the queue has been recreated."""

    id: bytes

    def apply(self, state: Queues) -> ResultT_co:
        queue = state.queues.get(self.name)
        if queue is not None and queue.record.id != self.id:
            raise CommandRefused("NOT_FOUND", self.name)
        return super().apply(state)


class UpdateLeases(QueueInstanceCommand[list[LeaseOutcome]], tag="UpdateLeases"):
    """Deletes delivered messages or changes their leases. Returns one outcome per update."""

    updates: list[LeaseUpdate]
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> list[LeaseOutcome]:
        return [queue.update_lease(update, self.now_ms) for update in self.updates]


class RemoveDeadLetters(QueueInstanceCommand[None], tag="RemoveDeadLetters"):
    """Deletes dead letters that have been copied to the dead-letter queue."""

    numbers: list[int]

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        state.transfers += 1
        queue.remove_dead_letters(self.numbers)


class StartMove(QueueCommand[MoveTask], tag="StartMove"):
    """Starts a move task and returns it. Raises CommandRefused (MOVE_RUNNING) if the queue has a running one."""

    task_id: bytes
    destination: str
    rate: int
    now_ms: int
    allowed_sources: list[str] | None = None
    """The value of `MoveTask.allowed_sources`."""

    def apply_to_queue(self, queue: Queue, state: Queues) -> MoveTask:
        if queue.record.running_move is not None:
            raise CommandRefused("MOVE_RUNNING", self.name)
        total = len(queue.live) - len(queue.dead)
        task = MoveTask(self.task_id, self.destination, self.rate, self.now_ms, total)
        task.allowed_sources = self.allowed_sources
        queue.record.move_tasks = [task, *queue.record.move_tasks[: MOVE_TASKS_MAX - 1]]
        return task


class UpdateMove(QueueCommand[MoveTask], tag="UpdateMove"):
    """Deletes the messages that a move task has copied, and sets the task's status if it is still running.

    Returns the task. Raises CommandRefused (NO_MOVE) if the queue has no such task.
    """

    task_id: bytes
    copied: list[ReceiptHandle]
    status: MoveStatus
    failure: str
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> MoveTask:
        task = next((task for task in queue.record.move_tasks if task.id == self.task_id), None)
        if task is None:
            raise CommandRefused("NO_MOVE", self.name)
        if self.copied:
            state.transfers += 1
        for receipt in self.copied:
            if queue.acknowledge(receipt.number, receipt.lease, self.now_ms):
                task.moved += 1
        if task.status is MoveStatus.RUNNING:
            task.status = MoveStatus.COMPLETED if task.moved >= task.total else self.status
            task.failure = self.failure
        return task


class RestoreDeadLetters(QueueInstanceCommand[None], tag="RestoreDeadLetters"):
    """Makes messages that reached `deliveries_max` receivable again, because the dead-letter queue does not exist."""

    numbers: list[int]
    now_ms: int

    def apply_to_queue(self, queue: Queue, state: Queues) -> None:
        queue.restore_dead_letters(self.numbers, self.now_ms)


class ForgetMovedMessages(QueuesCommand[None], tag="ForgetMovedMessages"):
    """Deletes the deduplication IDs of moved messages, whose numbers a source can reuse after `orrery recover`."""

    def apply(self, state: Queues) -> None:
        for queue in state.queues.values():
            queue.delete_deduplication_ids(MOVE_DEDUP_PREFIX)
