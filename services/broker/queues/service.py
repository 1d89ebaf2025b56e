"""The queue service that the APIs use. It adds message bodies, long polling and timers to `commands.py`.

Every broker serves every queue: its replica of the queue's shard forwards commands to the leader and reads the message
bodies locally.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import chain, islice
from typing import TypeVar

from cluster.jobs import spawn_job
from cluster.replica import Leadership, ReplicaError
from cluster.replica.batching import encoded_size, split_batches
from cluster.replica.commands import CommandRefused, ResultT
from cluster.replica.group_commit import KeyedBatcher
from runtime.clock_offset import wait_until_delivered
from runtime.tasks import TaskScope, wait_for_event
from runtime.timers import aligned_delay_s
from services.broker.node import BrokerNode
from services.broker.queues.commands import (
    AcknowledgeMessages,
    ConfigureQueue,
    CreateQueue,
    DefineQueue,
    LeaseMessages,
    ProcessQueueTimers,
    QueueCommand,
    Queues,
    ReceiptHandle,
    ReceiveMessages,
    RedefineQueue,
    RedriveDeadLetters,
    ReleaseMessages,
    RelocateMessageBodies,
    ResetQueue,
    RestoreDeadLetters,
    SendMessages,
    StartMove,
    UpdateLeases,
    UpdateMove,
)
from services.broker.queues.mover import MessageMover
from services.broker.queues.queue import Queue
from services.broker.queues.records import (
    DeliveredMessage,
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
from services.broker.shard.shard import DataShard
from services.broker.wire.batch import iter_batches
from services.broker.wire.records import KafkaRecord, decode_selected_records, encode_batch
from storage.log import LogCorrupted, OffsetOutOfRange

TICK_INTERVAL_S = 0.02
"""Minimum seconds between two timer ticks of a shard's queues, and so the resolution of their deadlines."""
IDLE_WAIT_S_MIN = 0.5
"""The duration of a wait after which a shard without deadlines needs no further pause before its next wait."""
DEADLINE_CHECK_S_MAX = 1.0
"""The maximum seconds between checks of queue deadlines, so that a new leader soon starts enforcing them."""
READ_BYTES = 256 << 10
RESPONSE_BYTES_MAX = 3 * ((1 << 20) + 1024)
"""Maximum bytes of bodies and headers per response: three of the largest messages. The first message is always
returned. gRPC clients reject more than 4 MiB by default.
"""
READ_AHEAD_BYTES = 32 << 20
"""The bytes of bodies that are read for a batch of requests at once. Further ones are read if a response has room."""
COPY_BATCH_MESSAGES = 500
COPY_BATCH_BYTES = 2 << 20
"""The size at which a compaction step stops reading bodies, so that its command stays within the size limit."""
SPARSE_CHECK_INTERVAL_S = 10.0
SPARSE_BYTES_MIN = 128 << 20
"""Minimum size of a queue's message body log at which it is considered for compaction."""
SPARSE_RATIO = 4
"""The ratio of records to live messages at which a queue log is compacted by copying bodies to its end."""
QUEUE_POLICIES = "queue-policies"
"""The name of the feature that comprises `QueuePolicy`, unlimited deliveries and the commands that SQS uses."""
RESTORE_DEAD_LETTERS = "restore-dead-letters"
"""The name of the feature that comprises the command `RestoreDeadLetters`."""
RELOCATION_QUEUE_ID = "relocation-queue-id"
"""The name of the feature that checks `RelocateMessageBodies.queue_id`."""
IMMEDIATE_PURGE = "immediate-purge"
"""The name of the feature that comprises `ResetQueue.ignores_interval`."""

ItemT = TypeVar("ItemT")

_DEFAULT_OPTIONS = SendOptions()
_log = logging.getLogger(__name__)


class QueueService:
    """Implements the queue operations, such as send and receive, for all queues of the cluster."""

    def __init__(
        self,
        node: BrokerNode,
        is_supported: Callable[[str], Awaitable[bool]] | None = None,
        *,
        immediate_purge: bool = False,
    ) -> None:
        """Creates the service. `is_supported` returns whether the other brokers, if any, support a feature."""
        self._node = node
        self._immediate_purge = immediate_purge
        self._is_supported = is_supported
        self._mover = MessageMover(node, self)
        self._sends = KeyedBatcher(self._commit_sends)
        self._receives = KeyedBatcher(self._commit_receives)
        self._lease_updates = KeyedBatcher(self._commit_lease_updates)
        self._waiting: dict[str, deque[asyncio.Event]] = {}
        self._maintainers = [_QueueMaintainer(node, shard, self._has_feature) for shard in node.shards]
        for shard in node.shards:
            shard.queues.changed = self._on_queue_changed
            for name, queue in shard.queues.queues.items():
                self._mover.on_queue_changed(name, queue)

    async def run(self) -> None:
        """Runs the timers of the queues whose shards this broker leads, until cancelled."""
        for shard in self._node.shards:
            shard.replica.on_leadership(partial(self._on_leadership, shard))
        async with TaskScope("queues") as scope:
            spawn_job(scope, "message mover", self._mover.run)
            for maintainer in self._maintainers:
                spawn_job(scope, "queue maintenance", maintainer.run)

    async def catch_up(self) -> None:
        """Processes all due timers now, and waits for the dead letters to be forwarded. Raises ReplicaError."""
        for maintainer in self._maintainers:
            await maintainer.process_due_timers()
        await wait_until_delivered(lambda: not self._mover.is_forwarding)

    # ---- queues. All methods raise CommandRefused and ReplicaError.

    async def create(self, name: str, settings: QueueSettings) -> Queue:
        command = CreateQueue(name, self._node.random.bytes(16), settings, self._node.now_ms())
        await self._node.shard_for_key(name).propose(command)
        return self._get_local_queue(name)

    async def require_policies(self) -> None:
        """Raises CommandRefused (UPGRADING) while a broker of an older release runs, because it would skip commands."""
        await self._require_feature(QUEUE_POLICIES)

    async def _require_feature(self, feature: str) -> None:
        if not await self._has_feature(feature):
            raise CommandRefused("UPGRADING")

    async def _has_feature(self, feature: str) -> bool:
        return self._is_supported is None or await self._is_supported(feature)

    async def define(self, name: str, definition: QueueDefinition) -> Queue:
        """Creates a queue unless one of that name exists. Returns the queue, whose definition may therefore differ."""
        await self.require_policies()
        command = DefineQueue(name, self._node.random.bytes(16), definition, self._node.now_ms())
        await self._node.shard_for_key(name).propose(command)
        return self._get_local_queue(name)

    async def redefine(self, name: str, change: Callable[[QueueDefinition], QueueDefinition]) -> Queue:
        """Replaces a queue's definition with `change(definition)`. Calls `change` again after a concurrent update."""
        while True:
            queue = await self.get_queue(name)
            current = queue.record.definition
            changed = change(current)
            if current.is_basic and changed.is_basic:
                await self.propose(ConfigureQueue(name, changed.settings))
                return self._get_local_queue(name)
            await self.require_policies()
            if await self.propose(RedefineQueue(name, current, changed, self._node.now_ms())):
                return self._get_local_queue(name)

    async def reset(self, name: str) -> None:
        """Purges a queue as SQS does. Raises CommandRefused (PURGED_RECENTLY) unless `immediate_purge` is set."""
        await self.require_policies()
        ignores_interval = False
        if self._immediate_purge:
            ignores_interval = await self._has_feature(IMMEDIATE_PURGE)
        await self.propose(ResetQueue(name, self._node.now_ms(), ignores_interval))

    async def start_move(
        self, name: str, destination: str, rate: int, allowed_sources: list[str] | None = None
    ) -> MoveTask:
        """Starts a task that moves the queue's messages to `destination` or, if that is empty, to their sources."""
        await self.require_policies()
        task_id = self._node.random.bytes(16)
        now_ms = self._node.now_ms()
        return await self.propose(StartMove(name, task_id, destination, rate, now_ms, allowed_sources))

    async def cancel_move(self, name: str, task_id: bytes) -> MoveTask:
        await self.require_policies()
        return await self.propose(UpdateMove(name, task_id, [], MoveStatus.CANCELLED, "", self._node.now_ms()))

    async def propose(self, command: QueueCommand[ResultT]) -> ResultT:
        return await self._node.shard_for_key(command.name).propose(command)

    async def get_queue(self, name: str) -> Queue:
        """Returns the queue, including all changes that were acknowledged before the call."""
        await self._node.shard_for_key(name).read_barrier()
        return self._get_local_queue(name)

    async def get_cached_queue(self, name: str) -> Queue:
        """Returns the queue without a read barrier if this replica has it. Its settings may be slightly stale."""
        queue = self._shard_queues(name).queues.get(name)
        if queue is None:
            queue = await self.get_queue(name)
        return queue

    async def list_queues(self) -> dict[str, Queue]:
        """Returns all queues, sorted by name."""
        await asyncio.gather(*(shard.read_barrier() for shard in self._node.shards))
        queues = [(name, queue) for shard in self._node.shards for name, queue in shard.queues.queues.items()]
        return dict(sorted(queues))

    async def dead_letter_sources(self, name: str) -> list[str]:
        """Returns the sorted names of the queues whose dead-letter queue is `name`."""
        queues = await self.list_queues()
        return [source for source, queue in queues.items() if queue.record.policy.dead_letter_queue == name]

    def _get_local_queue(self, name: str) -> Queue:
        queue = self._shard_queues(name).queues.get(name)
        if queue is None:
            raise CommandRefused("NOT_FOUND", name)
        return queue

    def _shard_queues(self, name: str) -> Queues:
        return self._node.shard_for_key(name).queues

    # ---- messages

    async def send(self, name: str, records: Sequence[KafkaRecord], options: Sequence[SendOptions]) -> list[int]:
        """Sends messages to a queue and returns their sequence numbers. Empty `options` selects the defaults."""
        if self._node.disk_full_reason():
            raise CommandRefused("DISK_FULL", name)
        # A rejected command is still replicated and synced with its bodies, and senders retry a full queue.
        cached = self._shard_queues(name).queues.get(name)
        if cached is not None and not cached.has_capacity(len(records), options, self._node.now_ms()):
            queue = await self.get_queue(name)
            if not queue.has_capacity(len(records), options, self._node.now_ms()):
                raise CommandRefused("FULL", name)
        batch = memoryview(encode_batch(records))
        return await self.propose(SendMessages(name, batch, len(records), list(options), self._node.now_ms()))

    async def receive(
        self,
        name: str,
        count: int,
        *,
        lease_ms: int = 0,
        wait_s: float = 0.0,
        acknowledge: bool = False,
        authorize: Callable[[], None] = lambda: None,
    ) -> list[DeliveredMessage]:
        """Leases up to `count` messages, waiting up to `wait_s` if none is ready. May return an empty list.

        With `acknowledge`, messages are acknowledged before they are returned, which gives at-most-once delivery.
        `authorize` is called before each attempt to lease, and raises if the client's permission has been revoked.
        """

        def lease(_: Queue) -> Awaitable[list[Delivery]]:
            return self.propose(LeaseMessages(name, count, lease_ms, self._node.now_ms()))

        leased = await self._poll(name, wait_s, authorize, lease)
        delivered = await self._load_bodies(name, leased) if leased else []
        if acknowledge and delivered:
            receipts = [ReceiptHandle(delivery.number, delivery.lease) for delivery, _ in delivered]
            results = await self.propose(AcknowledgeMessages(name, receipts, self._node.now_ms()))
            delivered = [
                message for message, is_acknowledged in zip(delivered, results, strict=True) if is_acknowledged
            ]
        return delivered

    async def _poll(
        self, name: str, wait_s: float, authorize: Callable[[], None], lease: Callable[[Queue], Awaitable[list[ItemT]]]
    ) -> list[ItemT]:
        """Calls `lease` whenever the queue has a ready message, until it returns any or `wait_s` has elapsed."""
        deadline_s = asyncio.get_running_loop().time() + wait_s
        leased: list[ItemT] = []
        try:
            while not leased:
                queue = self._shard_queues(name).queues.get(name)
                if queue is None or not queue.has_ready_message:
                    # This replica may lag behind the one that accepted a send.
                    queue = await self.get_queue(name)
                if queue.has_ready_message:
                    authorize()
                    leased = await lease(queue)
                elif not await self._wait_for_message(name, deadline_s):
                    break
        finally:
            # Pass the wakeup on to the next waiter if messages remain.
            self._wake_waiters(name)
        return leased

    # ---- batched operations. Concurrent calls for one queue share a command.

    def send_batched(
        self, name: str, messages: list[tuple[KafkaRecord, SendOptions]], size: int
    ) -> Awaitable[tuple[QueueRecord, list[int]]]:
        """Sends messages of `size` bytes in total. Returns the queue that received them, and their numbers.

        A full queue rejects the whole batch.
        """
        return self._sends.submit(name, messages, size)

    async def _commit_sends(
        self, name: str, requests: list[list[tuple[KafkaRecord, SendOptions]]]
    ) -> list[tuple[QueueRecord, list[int]]]:
        records, options = zip(*chain.from_iterable(requests), strict=True)
        is_plain = options.count(_DEFAULT_OPTIONS) == len(options)
        all_numbers = await self.send(name, records, () if is_plain else options)
        # This replica has now applied the send, so it has the queue that received the messages.
        queue = (await self.get_cached_queue(name)).record
        numbers = iter(all_numbers)
        return [(queue, list(islice(numbers, len(request)))) for request in requests]

    async def receive_batched(
        self, name: str, count: int, lease_ms: int, wait_s: float, authorize: Callable[[], None] = lambda: None
    ) -> list[DeliveredMessage]:
        """Leases messages like `receive`, except that they remain available if `lease_ms` is 0."""
        await self.require_policies()

        def lease(queue: Queue) -> Awaitable[list[DeliveredMessage]]:
            return self._receives.submit(name, (count, lease_ms), count * self.mean_message_bytes(name, queue))

        return await self._poll(name, wait_s, authorize, lease)

    def mean_message_bytes(self, name: str, queue: Queue) -> int:
        """Returns the mean size of the messages in a queue's log, or 0 if it has none."""
        log = self._shard_queues(name).body_log(queue)
        return log.size_bytes // max(1, log.end - log.start) if log is not None else 0

    async def _commit_receives(self, name: str, requests: list[tuple[int, int]]) -> list[list[DeliveredMessage]]:
        results = await self.propose(ReceiveMessages(name, requests, self._node.now_ms()))
        records = await self.read_bodies(name, chain.from_iterable(results), READ_AHEAD_BYTES)
        return [await self._attach_bodies(name, deliveries, records) for deliveries in results]

    async def update_leases(self, name: str, queue_id: bytes, updates: list[LeaseUpdate]) -> list[LeaseOutcome]:
        """Deletes delivered messages or changes their leases. Returns one outcome per update."""
        await self.require_policies()
        return await self._lease_updates.submit((name, queue_id), updates)

    async def _commit_lease_updates(
        self, queue: tuple[str, bytes], requests: list[list[LeaseUpdate]]
    ) -> list[list[LeaseOutcome]]:
        name, queue_id = queue
        command = UpdateLeases(name, queue_id, list(chain(*requests)), self._node.now_ms())
        outcomes = iter(await self.propose(command))
        return [list(islice(outcomes, len(request))) for request in requests]

    # ---- dead letters and bodies

    async def dead_letters(self, name: str, first: int, count: int) -> list[DeliveredMessage]:
        """Returns dead letters from number `first` on, with their reasons."""
        queue = await self.get_queue(name)
        return await self._load_bodies(name, queue.dead_letters(first, count))

    async def redrive(self, name: str, numbers: Sequence[int]) -> int:
        """Requeues the given dead letters, or all if `numbers` is empty. Returns their count."""
        if not numbers:
            queue = await self.get_queue(name)
            numbers = list(queue.dead)
        count = 0
        for batch in split_batches(list(numbers)):
            count += await self.propose(RedriveDeadLetters(name, batch, self._node.now_ms()))
        return count

    async def restore_dead_letters(self, name: str, queue_id: bytes, numbers: list[int]) -> None:
        """Requeues dead letters that reached `deliveries_max`, and keeps their delivery counts."""
        await self._require_feature(RESTORE_DEAD_LETTERS)
        await self.propose(RestoreDeadLetters(name, queue_id, numbers, self._node.now_ms()))

    async def _load_bodies(self, name: str, deliveries: Sequence[Delivery]) -> list[DeliveredMessage]:
        records = await self.read_bodies(name, deliveries, READ_AHEAD_BYTES)
        return await self._attach_bodies(name, deliveries, records)

    async def read_bodies(self, name: str, deliveries: Iterable[Delivery], enough_bytes: int) -> dict[int, KafkaRecord]:
        """Returns about `enough_bytes` of bodies by offset, starting with the lowest. Returns none if the queue has
        been deleted and created again since the delivery.
        """
        queue = self._get_local_queue(name)
        offsets = [delivery.offset for delivery in deliveries if delivery.queue_id == queue.record.id]
        return await _read_records(self._shard_queues(name), queue, offsets, enough_bytes)

    async def _attach_bodies(
        self, name: str, deliveries: Sequence[Delivery], records: dict[int, KafkaRecord]
    ) -> list[DeliveredMessage]:
        """Pairs deliveries with their bodies. Skips deleted messages, and releases those beyond RESPONSE_BYTES_MAX."""
        messages: list[DeliveredMessage] = []
        # The result of the latest additional read, and the offsets that it has covered.
        extra_records: dict[int, KafkaRecord] = {}
        covered = range(0)
        response_bytes = 0
        for position, delivery in enumerate(deliveries):
            offset = delivery.offset
            record = records.get(offset) or extra_records.get(offset)
            if record is None and records:
                # A read omits a body below its highest offset only if that body has been deleted.
                is_unread = offset > max(records) and offset not in covered
                if is_unread:
                    later = [other for other in deliveries[position:] if other.offset >= offset]
                    extra_records = await self.read_bodies(name, later, RESPONSE_BYTES_MAX)
                    last_covered = max(extra_records) if extra_records else max(other.offset for other in later)
                    covered = range(offset, last_covered + 1)
                    record = extra_records.get(offset)
            if record is None:
                continue
            response_bytes += len(record.value or b"")
            if record.headers:
                response_bytes += encoded_size(record.headers)
            if messages and response_bytes > RESPONSE_BYTES_MAX:
                excess = [ReceiptHandle(other.number, other.lease) for other in deliveries[position:] if other.lease]
                await self.propose(ReleaseMessages(name, excess, delay_ms=0, unseen=True, now_ms=self._node.now_ms()))
                break
            messages.append(DeliveredMessage(delivery, record))
        return messages

    # ---- waiting

    async def _wait_for_message(self, name: str, deadline_s: float) -> bool:
        """Waits in FIFO order for a message to become ready. Returns False on timeout."""
        wakeup = asyncio.Event()
        waiting = self._waiting.setdefault(name, deque())
        waiting.append(wakeup)
        try:
            return await wait_for_event(wakeup, deadline_s - asyncio.get_running_loop().time())
        finally:
            if wakeup in waiting:
                waiting.remove(wakeup)
            if not waiting and self._waiting.get(name) is waiting:
                del self._waiting[name]

    def _on_queue_changed(self, name: str) -> None:
        shard = self._node.shard_for_key(name)
        self._maintainers[shard.number].changed.set()
        self._mover.on_queue_changed(name, shard.queues.queues.get(name))
        self._wake_waiters(name)

    def _on_leadership(self, shard: DataShard, leadership: Leadership) -> None:
        """Wakes the waiters of a shard that has lost its leader. Their read barrier fails if there is no quorum."""
        if not leadership.leader:
            for name, waiting in self._waiting.items():
                while waiting and self._node.shard_for_key(name) is shard:
                    waiting.popleft().set()

    def _wake_waiters(self, name: str) -> None:
        """Wakes one waiter per ready message, to avoid a thundering herd."""
        waiting = self._waiting.get(name)
        if waiting:
            queue = self._shard_queues(name).queues.get(name)
            count = len(waiting) if queue is None else min(len(waiting), queue.ready_count)
            for _ in range(count):
                waiting.popleft().set()


async def _read_records(
    state: Queues, queue: Queue, offsets: Sequence[int], enough_bytes: float = math.inf
) -> dict[int, KafkaRecord]:
    """Returns the records at `offsets`, omitting those that have been deleted.

    Stops after the read with which the records' batches reach `enough_bytes`.
    """
    log = state.body_log(queue)
    wanted = set(offsets)
    records_by_offset = dict[int, KafkaRecord]()
    if log is None or not wanted:
        return records_by_offset
    first = min(wanted)
    last = max(wanted)
    for offset in sorted(wanted):
        if enough_bytes <= 0:
            break
        if offset in records_by_offset:
            continue
        try:
            parts = await log.read(offset, READ_BYTES, last + 1)
            if not parts:
                # That read omits a batch that extends past `last`. This one returns just that batch.
                parts = await log.read(offset, 1, log.end)
        except OffsetOutOfRange:
            continue
        data = b"".join(parts)
        for header, start in iter_batches(data):
            batch_offsets = range(header.base_offset, header.base_offset + header.last_offset_delta + 1)
            if not wanted.isdisjoint(batch_offsets):
                records = decode_selected_records(memoryview(data)[start : start + header.size], wanted, first, last)
                records_by_offset.update((record.offset, record) for record in records)
                enough_bytes -= header.size
    return records_by_offset


class _QueueMaintainer:
    """On a shard's leader, proposes the processing of due queue timers and compacts the queue logs."""

    def __init__(self, node: BrokerNode, shard: DataShard, is_supported: Callable[[str], Awaitable[bool]]) -> None:
        self.changed = asyncio.Event()
        """An event that is set when a queue changes, since the queue may now have an earlier deadline."""
        self._node = node
        self._shard = shard
        self._state = shard.queues
        self._is_supported = is_supported

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        next_check_s = loop.time()
        while True:
            began_s = loop.time()
            try:
                if began_s >= next_check_s:
                    # A compaction step that fails must not keep the timers from running.
                    next_check_s = loop.time() + SPARSE_CHECK_INTERVAL_S
                    if await self._compact_sparse_log():
                        next_check_s = loop.time()
                await self._tick_or_wait()
            except (ReplicaError, CommandRefused, LogCorrupted) as error:
                _log.info("queue maintenance failed; retrying", extra={"shard": self._shard.number, "why": str(error)})
            if loop.time() - began_s < IDLE_WAIT_S_MIN or self._state.deadlines.next_deadline() is not None:
                await asyncio.sleep(TICK_INTERVAL_S)

    async def process_due_timers(self) -> None:
        """Processes the timers that are due now, and makes `run` wait for the next one. Raises ReplicaError."""
        now_ms = self._node.now_ms()
        while self._state.deadlines.has_due(now_ms):
            await self._shard.propose(ProcessQueueTimers(now_ms))
        self.changed.set()

    async def _tick_or_wait(self) -> None:
        """Proposes the processing of due timers, or else waits for the next deadline or queue change."""
        self.changed.clear()
        deadline_ms = self._state.deadlines.next_deadline()
        now_ms = self._node.now_ms()
        if self._shard.is_active_leader and deadline_ms is not None and deadline_ms <= now_ms:
            await self._shard.propose(ProcessQueueTimers(now_ms))
            return
        if deadline_ms is None:
            wait_s = aligned_delay_s(DEADLINE_CHECK_S_MAX)
        else:
            remaining_s = max(0.0, (deadline_ms - now_ms) / 1000)
            wait_s = min(DEADLINE_CHECK_S_MAX, remaining_s)
        await wait_for_event(self.changed, wait_s)

    async def _compact_sparse_log(self) -> bool:
        """Copies the oldest live bodies of a sparse log to its end, so that older segments can be deleted.

        Returns False if no log is sparse.
        """
        if not self._shard.is_active_leader:
            return False
        for name, queue in self._state.queues.items():
            log = self._state.body_log(queue)
            if log is None or log.size_bytes < SPARSE_BYTES_MIN:
                continue
            record_count = log.end - log.start
            if record_count > SPARSE_RATIO * len(queue.live):
                await self._relocate_oldest_bodies(name, queue)
                return True
        return False

    async def _relocate_oldest_bodies(self, name: str, queue: Queue) -> None:
        checks_queue_id = await self._is_supported(RELOCATION_QUEUE_ID)
        queue_id = queue.record.id if checks_queue_id else b""
        numbers = {offset: number for number, offset in queue.record.copies.items()}
        offsets = list(islice(queue.live, COPY_BATCH_MESSAGES))
        records = await _read_records(self._state, queue, offsets, COPY_BATCH_BYTES)
        if records:
            moved = [numbers.get(offset, offset) for offset in records]
            batch = memoryview(encode_batch(list(records.values())))
            await self._shard.propose(RelocateMessageBodies(name, batch, moved, self._node.now_ms(), queue_id))
