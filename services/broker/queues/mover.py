"""Moves messages between queues: dead letters to their dead-letter queue, and the messages of move tasks.

The two queues can be in different shards, so a move has two steps. The leader of the source's shard first copies the
messages under deduplication IDs, and then removes them from the source. After a failure between the steps, the next
leader repeats the copy and the destination drops it. A message is never lost. It is duplicated only if the repetition
comes later than the destination's deduplication window.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import takewhile
from typing import Protocol

from msgspec.structs import replace

from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused, ResultT
from runtime.tasks import TaskScope, wait_for_event
from services.broker.node import BrokerNode
from services.broker.queues.commands import QueueCommand, ReceiptHandle, ReleaseMessages, RemoveDeadLetters, UpdateMove
from services.broker.queues.envelope import decode_envelope, encode_envelope, message_id
from services.broker.queues.queue import Queue
from services.broker.queues.records import DeliveredMessage, MoveStatus, MoveTask, SendOptions
from services.broker.wire.records import KafkaRecord
from storage.log import LogCorrupted

MOVE_MESSAGES_MAX = 100
MOVE_LEASE_MS = 30_000
RETRY_S = 1.0
"""The seconds before a failed step is repeated, and between checks of whether this broker has become a leader."""
NO_DESTINATION, NO_SOURCE = "NonExistentQueue", "CouldNotDetermineMessageSource"
"""The reasons for which a move task fails."""

_log = logging.getLogger(__name__)

Step = Callable[[str, Queue], Awaitable[None]]


class QueueAccess(Protocol):
    """The methods of `QueueService` that the mover calls."""

    async def get_queue(self, name: str) -> Queue: ...

    async def propose(self, command: QueueCommand[ResultT]) -> ResultT: ...

    async def send(self, name: str, records: Sequence[KafkaRecord], options: Sequence[SendOptions]) -> list[int]: ...

    async def receive(self, name: str, count: int, *, lease_ms: int, wait_s: float) -> list[DeliveredMessage]: ...

    async def dead_letters(self, name: str, first: int, count: int) -> list[DeliveredMessage]: ...


class MessageMover:
    """Runs one worker for each queue of a locally led shard that has dead letters to forward or a move task."""

    def __init__(self, node: BrokerNode, queues: QueueAccess) -> None:
        self._node = node
        self._queues = queues
        self._candidates: dict[str, None] = {}
        """The queues that had messages to move when they last changed, in all shards."""
        self._workers: set[tuple[str, Step]] = set()
        self._changed = asyncio.Event()

    def on_queue_changed(self, name: str, queue: Queue | None) -> None:
        if queue is not None and (_has_dead_letters_to_forward(queue) or _has_running_move(queue)):
            self._candidates[name] = None
            self._changed.set()
        else:
            self._candidates.pop(name, None)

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
            while (queue := self._led_queue(name)) is not None and is_needed(queue):
                try:
                    async with self._node.backup_hold.transfer():
                        if self._led_queue(name) is queue and is_needed(queue):
                            await step(name, queue)
                except (ReplicaError, CommandRefused, LogCorrupted) as error:
                    _log.debug("moving messages failed; retrying", extra={"queue": name, "why": str(error)})
                    await asyncio.sleep(RETRY_S)
        finally:
            self._workers.discard((name, step))

    async def _forward_dead_letters(self, name: str, queue: Queue) -> None:
        record = queue.record
        destination = record.policy.dead_letter_queue
        count = _batch_size(await self._queues.get_queue(destination))
        letters = await self._queues.dead_letters(name, 0, count)
        if not letters or self._led_queue(name) is not queue:
            await asyncio.sleep(RETRY_S)
            return
        # The deadline distinguishes a message that was redriven and then dead-lettered again.
        options = [_copy_options(record.id, each, f"dead:{each.delivery.deadline_ms}") for each in letters]
        copies = [_as_dead_letter(name, record.id, each) for each in letters]
        removal = RemoveDeadLetters(name, record.id, [each.delivery.number for each in letters])
        await self._copy_then_remove(destination, copies, options, removal)

    async def _copy_then_remove(
        self, destination: str, copies: list[KafkaRecord], options: list[SendOptions], removal: RemoveDeadLetters
    ) -> None:
        await self._queues.send(destination, copies, options)
        await self._queues.propose(removal)

    async def _advance_move(self, name: str, queue: Queue) -> None:
        """Moves one batch of a task's messages, and then waits as long as the task's rate limit requires."""
        task, now_ms = queue.record.running_move, self._node.now_ms
        assert task is not None
        if task.moved >= task.total or len(queue.live) == len(queue.dead):
            await self._queues.propose(UpdateMove(name, task.id, [], MoveStatus.COMPLETED, "", now_ms()))
            return
        count = min(task.rate or MOVE_MESSAGES_MAX, MOVE_MESSAGES_MAX, task.total - task.moved)
        messages = await self._queues.receive(name, count, lease_ms=MOVE_LEASE_MS, wait_s=RETRY_S)
        receipts = [ReceiptHandle(each.delivery.number, each.delivery.lease) for each in messages]
        copied, failure = 0, ""
        try:
            while copied < len(messages) and not failure:
                count, failure = await self._copy_run(queue.record.id, task, messages[copied:])
                copied += count
        finally:
            current = asyncio.current_task()
            if messages and current is not None and not current.cancelling():
                status = MoveStatus.FAILED if failure else MoveStatus.RUNNING
                await self._queues.propose(UpdateMove(name, task.id, receipts[:copied], status, failure, now_ms()))
                if rest := receipts[copied:]:
                    await self._queues.propose(ReleaseMessages(name, rest, 0, unseen=True, now_ms=now_ms()))
        if task.rate:
            await asyncio.sleep(copied / task.rate)

    async def _copy_run(
        self, source_id: bytes, task: MoveTask, messages: Sequence[DeliveredMessage]
    ) -> tuple[int, str]:
        """Copies the first messages that have the same destination. Returns their count, or 0 and a failure reason."""

        def destination_of(message: DeliveredMessage) -> str:
            return task.destination or decode_envelope(message.record.key).source_queue

        destination = destination_of(messages[0])
        if not destination:
            return 0, NO_SOURCE
        try:
            count = _batch_size(await self._queues.get_queue(destination))
        except CommandRefused:
            return 0, NO_DESTINATION
        run = list(takewhile(lambda each: destination_of(each) == destination, messages[:count]))
        copies = [_as_new_message(each.record, self._node.now_ms()) for each in run]
        await self._queues.send(destination, copies, [_copy_options(source_id, each, "move") for each in run])
        return len(run), ""


def _has_dead_letters_to_forward(queue: Queue) -> bool:
    return bool(queue.record.policy.dead_letter_queue and queue.dead)


def _has_running_move(queue: Queue) -> bool:
    return queue.record.running_move is not None


def _batch_size(destination: Queue) -> int:
    """Returns the number of messages to copy at once, which fits into the destination unless it is full."""
    limit = destination.record.settings.messages_max
    free = limit - len(destination.live) + len(destination.dead) if limit else MOVE_MESSAGES_MAX
    return max(1, min(free, MOVE_MESSAGES_MAX))


def _copy_options(source_id: bytes, message: DeliveredMessage, purpose: str) -> SendOptions:
    dedup = f"\0{purpose}:{source_id.hex()}:{message.delivery.number}"
    return SendOptions(group=message.delivery.group, dedup=dedup)


def _as_dead_letter(source: str, source_id: bytes, message: DeliveredMessage) -> KafkaRecord:
    """Returns a copy of a message that keeps its ID, its send time and its delivery history."""
    delivery, envelope = message.delivery, decode_envelope(message.record.key)
    envelope = replace(
        envelope,
        source_queue=source,
        message_id=envelope.message_id or message_id(source_id, delivery.number),
        deliveries=envelope.deliveries + delivery.deliveries,
        first_received_ms=envelope.first_received_ms or delivery.first_received_ms,
    )
    return message.record._replace(key=encode_envelope(envelope))


def _as_new_message(record: KafkaRecord, now_ms: int) -> KafkaRecord:
    """Returns a copy of a message without its delivery history."""
    envelope = replace(decode_envelope(record.key), source_queue="", message_id=b"", deliveries=0, first_received_ms=0)
    return record._replace(key=encode_envelope(envelope), timestamp=now_ms)
