"""Moves messages between queues: dead letters to their dead-letter queue, and the messages of move tasks.

The two queues can be in different shards, so a move has two steps. The leader of the source's shard first copies the
messages under deduplication IDs, and then removes them from the source. After a failure between the steps, the next
leader repeats the copy and the destination drops it. A message is never lost. It is duplicated only if the repetition
comes later than the destination's deduplication window.

While a dead-letter queue does not exist, the messages that reached the delivery limit return to their own queue. So do
those that are still waiting when an SQS queue's redrive policy is removed. A message that cannot be copied stays in its
queue and is reported, and the others continue.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from cluster.aws.regions import Regions
from cluster.jobs import job_item, run_job
from cluster.replica import ReplicaError
from cluster.replica.batching import BATCH_BYTES_MAX, encoded_size, first_batch
from cluster.replica.commands import CommandRefused, ResultT
from cluster.replica.replica import COMMAND_BYTES_MAX
from runtime.tasks import TaskScope, wait_for_event
from services.broker.node import BrokerNode
from services.broker.queues.commands import QueueCommand, ReceiptHandle, ReleaseMessages, RemoveDeadLetters, UpdateMove
from services.broker.queues.envelope import decode_envelope, encode_envelope, message_id
from services.broker.queues.queue import Queue
from services.broker.queues.records import (
    MOVE_DEDUP_PREFIX,
    QUEUE_ARN,
    DeliveredMessage,
    Delivery,
    MoveStatus,
    QueueRecord,
    SendOptions,
)
from services.broker.wire.records import KafkaRecord
from storage.log import LogCorrupted

MOVE_MESSAGES_MAX = 100
RESTORE_MESSAGES_MAX = 1000
MOVE_LEASE_MS = 30_000
RETRY_S = 1.0
"""The seconds before a failed step is repeated, and between checks of whether this broker has become a leader."""
SET_ASIDE_S = 60.0
"""The seconds between attempts to forward the dead letters that could not be copied."""
COPY_BYTES_MAX = COMMAND_BYTES_MAX - 4096
"""The maximum size of one copy, which leaves room for the other fields of its command."""
JOB = "message mover"
NO_DESTINATION = "NonExistentQueue"
NO_SOURCE = "CouldNotDetermineMessageSource"
DENIED = "AccessDenied"
"""The reasons for which a move task fails."""

_log = logging.getLogger(__name__)

Step = Callable[[str, Queue], Awaitable[None]]


class _Copy(NamedTuple):
    """A message in the form in which it is sent to another queue."""

    delivery: Delivery
    destination: str
    record: KafkaRecord
    options: SendOptions

    @property
    def size(self) -> int:
        return encoded_size((self.record, self.options))


class QueueAccess(Protocol):
    """The methods of `QueueService` that the mover calls."""

    regions: Regions

    async def get_queue(self, name: str) -> Queue: ...

    async def propose(self, command: QueueCommand[ResultT]) -> ResultT: ...

    async def send(self, name: str, records: Sequence[KafkaRecord], options: Sequence[SendOptions]) -> list[int]: ...

    async def receive(self, name: str, count: int, *, lease_ms: int, wait_s: float) -> list[DeliveredMessage]: ...

    async def dead_letters(self, name: str, first: int, count: int) -> list[DeliveredMessage]: ...

    async def restore_dead_letters(self, name: str, queue_id: bytes, numbers: list[int]) -> None: ...

    def mean_message_bytes(self, name: str, queue: Queue) -> int: ...


class MessageMover:
    """Runs one worker for each queue of a locally led shard that has dead letters to forward or a move task."""

    def __init__(self, node: BrokerNode, queues: QueueAccess) -> None:
        self._node = node
        self._queues = queues
        self._candidates: dict[str, None] = {}
        """The queues that had messages to move when they last changed, in all shards."""
        self._workers: set[tuple[str, Step]] = set()
        self._set_aside: dict[str, dict[int, float]] = {}
        """For each queue, the dead letters that could not be copied, with the time of the next attempt."""
        self._changed = asyncio.Event()

    def on_queue_changed(self, name: str, queue: Queue | None) -> None:
        if queue is not None and (_has_dead_letters_to_forward(queue) or _has_running_move(queue)):
            self._candidates[name] = None
            self._changed.set()
        else:
            self._candidates.pop(name, None)
            self._set_aside.pop(name, None)

    @property
    def is_forwarding(self) -> bool:
        """Whether a queue has dead letters for a queue with free slots, both in shards that this broker leads."""
        for name in self._candidates:
            queue = self._led_queue(name)
            if queue is None or not queue.dead:
                continue
            target = self._led_queue(queue.record.policy.dead_letter_queue)
            if target is not None and _free_slots(target):
                return True
        return False

    async def run(self) -> None:
        """Starts workers until cancelled."""
        steps = ((self._forward_dead_letters, _has_dead_letters_to_forward), (self._advance_move, _has_running_move))
        async with TaskScope("mover") as scope:
            while True:
                self._changed.clear()
                for name in self._candidates:
                    for step, is_needed in steps:
                        queue = self._led_queue(name)
                        if queue is not None and is_needed(queue) and (name, step) not in self._workers:
                            self._workers.add((name, step))
                            scope.spawn(self._work(name, step, is_needed), name=name)
                await wait_for_event(self._changed, RETRY_S if self._candidates else None)

    def _led_queue(self, name: str) -> Queue | None:
        shard = self._node.shard_for_key(name)
        return shard.queues.queues.get(name) if shard.is_active_leader else None

    async def _work(self, name: str, step: Step, is_needed: Callable[[Queue], bool]) -> None:
        try:
            await run_job(JOB, partial(self._repeat, name, step, is_needed), name)
        finally:
            self._workers.discard((name, step))

    async def _repeat(self, name: str, step: Step, is_needed: Callable[[Queue], bool]) -> None:
        while True:
            queue = self._led_queue(name)
            if queue is None or not is_needed(queue):
                return
            try:
                async with self._node.backup_hold.transfer():
                    if self._led_queue(name) is queue and is_needed(queue):
                        await step(name, queue)
            except (ReplicaError, CommandRefused, LogCorrupted) as error:
                _log.debug("moving messages failed; retrying", extra={"queue": name, "why": str(error)})
                await asyncio.sleep(RETRY_S)

    def _read_count(self, name: str, queue: Queue) -> int:
        """Returns the number of messages to read at once, so that few are read that do not fit into the batch."""
        message_bytes = max(1, self._queues.mean_message_bytes(name, queue))
        return max(1, min(MOVE_MESSAGES_MAX, BATCH_BYTES_MAX // message_bytes))

    async def _find_queue(self, name: str) -> Queue | None:
        try:
            return await self._queues.get_queue(name)
        except CommandRefused:
            return None

    async def _forward_dead_letters(self, name: str, queue: Queue) -> None:
        record = queue.record
        destination = record.policy.dead_letter_queue
        target = await self._find_queue(destination) if destination else None
        # After the target's deletion, another region can store its own queue under that name.
        if target is None or not self._queues.regions.lists(record.region, target.record.region):
            await self._restore_dead_letters(name, queue)
            return
        count = min(_free_slots(target), self._read_count(name, queue))
        letters = await self._next_dead_letters(name, queue, count)
        if not letters or self._led_queue(name) is not queue:
            await asyncio.sleep(RETRY_S)
            return
        copies = _make_copies(name, letters, partial(_as_dead_letter, name, record, destination))
        letter_numbers = {letter.delivery.number for letter in letters}
        copy_numbers = {copy.delivery.number for copy in copies}
        for number in letter_numbers - copy_numbers:
            set_aside = self._set_aside.setdefault(name, {})
            set_aside[number] = self._node.clock.monotonic_s() + SET_ASIDE_S
        batch = first_batch(copies, size=lambda copy: copy.size)
        if not batch:
            return
        records = [copy.record for copy in batch]
        options = [copy.options for copy in batch]
        removal = RemoveDeadLetters(name, record.id, [copy.delivery.number for copy in batch])
        await self._copy_then_remove(destination, records, options, removal)

    async def _next_dead_letters(self, name: str, queue: Queue, count: int) -> list[DeliveredMessage]:
        """Returns up to `count` of the oldest dead letters that are not set aside."""
        now_s = self._node.clock.monotonic_s()
        skipped = {number for number, retry_s in self._set_aside.get(name, {}).items() if retry_s > now_s}
        first = next((number for number in queue.dead if number not in skipped), None)
        if first is None:
            return []
        letters = await self._queues.dead_letters(name, first, count)
        return [letter for letter in letters if letter.delivery.number not in skipped]

    async def _restore_dead_letters(self, name: str, queue: Queue) -> None:
        """Requeues the messages that reached the delivery limit. Rejected and expired ones remain dead letters."""
        if batch := first_batch(queue.exhausted, items_max=RESTORE_MESSAGES_MAX):
            await self._queues.restore_dead_letters(name, queue.record.id, batch)
        else:
            await asyncio.sleep(RETRY_S)

    async def _copy_then_remove(
        self, destination: str, copies: list[KafkaRecord], options: list[SendOptions], removal: RemoveDeadLetters
    ) -> None:
        await self._queues.send(destination, copies, options)
        await self._queues.propose(removal)

    async def _advance_move(self, name: str, queue: Queue) -> None:
        """Moves one batch of a task's messages, and then waits as long as the task's rate limit requires."""
        task = queue.record.running_move
        now_ms = self._node.now_ms
        assert task is not None
        has_only_dead_letters = len(queue.live) == len(queue.dead)
        if task.moved >= task.total or has_only_dead_letters:
            await self._queues.propose(UpdateMove(name, task.id, [], MoveStatus.COMPLETED, "", now_ms()))
            return
        count = min(task.rate or MOVE_MESSAGES_MAX, self._read_count(name, queue), task.total - task.moved)
        messages = await self._queues.receive(name, count, lease_ms=MOVE_LEASE_MS, wait_s=RETRY_S)
        if messages and messages[0].delivery.queue_id != queue.record.id:
            # The task was deleted with its queue, and the messages belong to a new queue of the same name.
            leased = [ReceiptHandle(message.delivery.number, message.delivery.lease) for message in messages]
            await self._queues.propose(ReleaseMessages(name, leased, delay_ms=0, unseen=True, now_ms=now_ms()))
            return
        # A message that cannot be copied stays leased, which sets it aside until the lease ends.
        convert = partial(_as_new_message, queue.record.id, task.destination, now_ms())
        copies = _make_copies(name, messages, convert)
        receipts = [ReceiptHandle(copy.delivery.number, copy.delivery.lease) for copy in copies]
        copied = 0
        failure = ""
        try:
            while copied < len(copies) and not failure:
                count, failure = await self._copy_run(copies[copied:], task.allowed_sources)
                copied += count
        finally:
            # The progress is recorded after an error too, but not if this worker is being cancelled.
            worker = asyncio.current_task()
            if copies and worker is not None and not worker.cancelling():
                status = MoveStatus.FAILED if failure else MoveStatus.RUNNING
                await self._queues.propose(UpdateMove(name, task.id, receipts[:copied], status, failure, now_ms()))
                if uncopied := receipts[copied:]:
                    await self._queues.propose(
                        ReleaseMessages(name, uncopied, delay_ms=0, unseen=True, now_ms=now_ms())
                    )
        if task.rate:
            await asyncio.sleep(copied / task.rate)

    async def _copy_run(self, copies: Sequence[_Copy], allowed: list[str] | None) -> tuple[int, str]:
        """Sends the first copies that have the same destination. Returns their count, or 0 and a failure reason."""
        destination = copies[0].destination
        if not destination:
            return 0, NO_SOURCE
        if allowed is not None and destination not in allowed:
            return 0, DENIED
        target = await self._find_queue(destination)
        if target is None:
            return 0, NO_DESTINATION
        run = takewhile(lambda copy: copy.destination == destination, copies)
        batch = first_batch(run, items_max=_free_slots(target), size=lambda copy: copy.size)
        await self._queues.send(destination, [copy.record for copy in batch], [copy.options for copy in batch])
        return len(batch), ""


def _has_dead_letters_to_forward(queue: Queue) -> bool:
    policy = queue.record.policy
    if policy.dead_letter_queue:
        return bool(queue.dead)
    # An SQS queue without a redrive policy has no delivery limit, and SQS clients cannot reach its dead letters.
    return policy.drop_expired and not queue.record.settings.deliveries_max and bool(queue.exhausted)


def _has_running_move(queue: Queue) -> bool:
    return queue.record.running_move is not None


def _free_slots(destination: Queue) -> int:
    """Returns the number of messages to copy at once, which fits into the destination unless it is full."""
    limit = destination.record.settings.messages_max
    if not limit:
        return MOVE_MESSAGES_MAX
    message_count = len(destination.live) - len(destination.dead)
    return max(1, min(limit - message_count, MOVE_MESSAGES_MAX))


def _make_copies(
    name: str, messages: Sequence[DeliveredMessage], convert: Callable[[DeliveredMessage], _Copy]
) -> list[_Copy]:
    """Converts the messages of queue `name`. Reports and omits those that cannot be sent."""
    copies = []
    for message in messages:
        with job_item(JOB, f"message {message.delivery.number} of queue {name}"):
            copy = convert(message)
            size = copy.size
            if size > COPY_BYTES_MAX:
                raise ValueError(f"the copy has {size} bytes; the limit is {COPY_BYTES_MAX}")
            copies.append(copy)
    return copies


def _copy_options(source_id: bytes, message: DeliveredMessage, purpose: str) -> SendOptions:
    dedup = f"{MOVE_DEDUP_PREFIX}{purpose}:{source_id.hex()}:{message.delivery.number}"
    return SendOptions(group=message.delivery.group, dedup=dedup)


def _as_dead_letter(source: str, queue: QueueRecord, destination: str, message: DeliveredMessage) -> _Copy:
    """Returns a copy of a message that keeps its ID, its send time and its delivery history."""
    delivery = message.delivery
    envelope = decode_envelope(message.record.key)
    envelope = replace(
        envelope,
        source_queue=source,
        source_arn=queue.attributes.get(QUEUE_ARN, ""),
        message_id=envelope.message_id or message_id(queue.id, delivery.number),
        deliveries=envelope.deliveries + delivery.deliveries,
        first_received_ms=envelope.first_received_ms or delivery.first_received_ms,
    )
    # The deadline distinguishes a message that was redriven and then dead-lettered again.
    options = _copy_options(queue.id, message, f"dead:{delivery.deadline_ms}")
    return _Copy(delivery, destination, message.record._replace(key=encode_envelope(envelope)), options)


def _as_new_message(source_id: bytes, destination: str, now_ms: int, message: DeliveredMessage) -> _Copy:
    """Returns a copy of a message without its delivery history. An empty `destination` selects its source queue."""
    old = decode_envelope(message.record.key)
    envelope = replace(old, source_queue="", source_arn="", message_id=b"", deliveries=0, first_received_ms=0)
    record = message.record._replace(key=encode_envelope(envelope), timestamp=now_ms)
    return _Copy(message.delivery, destination or old.source_queue, record, _copy_options(source_id, message, "move"))
