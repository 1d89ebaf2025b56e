"""The queue service that the APIs use. It adds message bodies, long polling and timers to `commands.py`.

Every broker serves every queue: its replica of the queue's shard forwards commands to the leader and reads the message
bodies locally.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import chain, islice
from typing import TypeVar

from cluster.aws.regions import Regions, describe_other_regions, plain_name
from cluster.jobs import spawn_job
from cluster.replica import Leadership
from cluster.replica.batching import encoded_size, split_batches
from cluster.replica.commands import CommandRefused, ResultT
from cluster.replica.group_commit import KeyedBatcher
from runtime.clock_offset import Unfinished, wait_until_delivered
from runtime.tasks import TaskScope, wait_for_event
from services.broker.node import BrokerNode
from services.broker.queues.bodies import read_records
from services.broker.queues.commands import (
    AcknowledgeMessages,
    DefineQueue,
    LeaseMessages,
    QueueCommand,
    Queues,
    ReceiptHandle,
    ReceiveAttempts,
    ReceiveMessages,
    RedefineQueue,
    RedriveDeadLetters,
    ReleaseMessages,
    ResetQueue,
    RestoreDeadLetters,
    SendMessages,
    StartMove,
    UpdateLeases,
    UpdateMove,
)
from services.broker.queues.maintenance import QueueMaintainer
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
    SendOptions,
)
from services.broker.shard.shard import DataShard
from services.broker.wire.records import KafkaRecord, encode_batch

RESPONSE_BYTES_MAX = 3 * ((1 << 20) + 1024)
"""Maximum bytes of bodies and headers per response: three of the largest messages. The first message is always
returned. gRPC clients reject more than 4 MiB by default.
"""
READ_AHEAD_BYTES = 32 << 20
"""The bytes of bodies that are read for a batch of requests at once. Further ones are read if a response has room."""
RECEIVE_ATTEMPTS = "receive-attempts"
"""The name of the feature that comprises the command `ReceiveAttempts`."""

ItemT = TypeVar("ItemT")

_DEFAULT_OPTIONS = SendOptions()


class QueueService:
    """Implements the queue operations, such as send and receive, for all queues of the cluster."""

    def __init__(
        self,
        node: BrokerNode,
        is_supported: Callable[[str], Awaitable[bool]] | None = None,
        *,
        immediate_purge: bool = False,
        shared_regions: bool = False,
    ) -> None:
        """Creates the service. `is_supported` returns whether the other brokers, if any, support a feature."""
        self._node = node
        self._immediate_purge = immediate_purge
        self.regions = Regions(shared_regions, is_supported)
        self._is_supported = is_supported
        self._mover = MessageMover(node, self)
        self._sends = KeyedBatcher(self._commit_sends)
        self._receives = KeyedBatcher(self._commit_receives)
        self._lease_updates = KeyedBatcher(self._commit_lease_updates)
        self._waiting: dict[str, deque[asyncio.Event]] = {}
        self._maintainers = [QueueMaintainer(node, shard) for shard in node.shards]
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

    async def catch_up(self) -> Unfinished:
        """Processes all due timers now, and waits for the dead letters to be forwarded. Raises ReplicaError."""
        for maintainer in self._maintainers:
            await maintainer.process_due_timers()
        await wait_until_delivered(lambda: not self._mover.is_forwarding)
        return Unfinished(pending=["dead letters"] if self._mover.is_forwarding else [])

    # ---- queues. All methods raise CommandRefused and ReplicaError.

    async def define(self, name: str, definition: QueueDefinition) -> Queue:
        """Creates a queue unless one of that name exists. Returns the queue, whose definition may therefore differ."""
        command = DefineQueue(name, self._node.random.bytes(16), definition, self._node.now_ms())
        await self._node.shard_for_key(name).propose(command)
        return self._get_local_queue(name)

    async def define_in_region(self, reference: str, definition: QueueDefinition) -> Queue:
        """Calls `define` with the stored name of a reference, again if another region takes that name first."""
        while True:
            await self.locate(reference, is_fresh=True)
            name = self.regions.place(reference, self._region_of)
            if name != plain_name(name) and not await self.regions.are_supported():
                raise CommandRefused("UPGRADING")
            queue = await self.define(name, definition)
            if self.regions.find(reference, self._region_of) == name:
                return queue

    async def locate(self, reference: str, *, is_fresh: bool = False) -> str:
        """Returns the stored name for a reference. Unless `is_fresh` is set, a queue of this replica is trusted."""
        stored = self.regions.find(reference, self._region_of)
        if not is_fresh and self._region_of(stored) is not None:
            return stored
        for name in (plain_name(reference), reference):
            await self._node.shard_for_key(name).read_barrier()
            stored = self.regions.find(reference, self._region_of)
            if stored == name and self._region_of(name) is not None:
                break
        return stored

    def describe_other_regions(self, reference: str) -> str:
        """Returns the end of the error message for a missing queue."""
        names = chain.from_iterable(shard.queues.queues for shard in self._node.shards)
        return describe_other_regions(reference, self._region_of, names)

    def _region_of(self, name: str) -> str | None:
        queue = self._shard_queues(name).queues.get(name)
        return None if queue is None else queue.record.region

    async def redefine(self, name: str, change: Callable[[QueueDefinition], QueueDefinition]) -> Queue:
        """Replaces a queue's definition with `change(definition)`. Calls `change` again after a concurrent update."""
        while True:
            queue = await self.get_queue(name)
            current = queue.record.definition
            changed = change(current)
            if await self.propose(RedefineQueue(name, current, changed, self._node.now_ms())):
                return self._get_local_queue(name)

    async def reset(self, name: str) -> None:
        """Purges a queue as SQS does. Raises CommandRefused (PURGED_RECENTLY) unless `immediate_purge` is set."""
        await self.propose(ResetQueue(name, self._node.now_ms(), self._immediate_purge))

    async def start_move(
        self, name: str, destination: str, rate: int, allowed_sources: list[str] | None = None
    ) -> MoveTask:
        """Starts a task that moves the queue's messages to `destination` or, if that is empty, to their sources."""
        task_id = self._node.random.bytes(16)
        now_ms = self._node.now_ms()
        return await self.propose(StartMove(name, task_id, destination, rate, now_ms, allowed_sources))

    async def cancel_move(self, name: str, task_id: bytes) -> MoveTask:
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
        self,
        name: str,
        wait_s: float,
        authorize: Callable[[], None],
        lease: Callable[[Queue], Awaitable[list[ItemT]]],
        attempt_id: str = "",
    ) -> list[ItemT]:
        """Calls `lease` whenever the queue has a ready message, until it returns any or `wait_s` has elapsed."""
        deadline_s = asyncio.get_running_loop().time() + wait_s
        leased: list[ItemT] = []
        try:
            while not leased:
                queue = self._shard_queues(name).queues.get(name)
                if queue is None or not self.has_deliveries(queue, attempt_id):
                    # This replica may lag behind the one that accepted a send.
                    queue = await self.get_queue(name)
                if self.has_deliveries(queue, attempt_id):
                    authorize()
                    leased = await lease(queue)
                elif not await self._wait_for_message(name, deadline_s):
                    break
        finally:
            # Pass the wakeup on to the next waiter if messages remain.
            self._wake_waiters(name)
        return leased

    def has_deliveries(self, queue: Queue, attempt_id: str) -> bool:
        """Returns whether a receive would find a ready message, or would repeat an earlier attempt."""
        return queue.has_ready_message or self.repeatable_count(queue, attempt_id) > 0

    def repeatable_count(self, queue: Queue, attempt_id: str) -> int:
        return queue.repeatable_count(attempt_id, self._node.now_ms()) if attempt_id else 0

    async def supports_attempts(self) -> bool:
        return self._is_supported is None or await self._is_supported(RECEIVE_ATTEMPTS)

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
        self,
        name: str,
        count: int,
        lease_ms: int,
        wait_s: float,
        authorize: Callable[[], None] = lambda: None,
        attempt_id: str = "",
    ) -> list[DeliveredMessage]:
        """Leases messages like `receive`, except that they remain available if `lease_ms` is 0.

        A call with the `attempt_id` of an earlier one gets the same messages. It requires `supports_attempts`.
        """

        def lease(queue: Queue) -> Awaitable[list[DeliveredMessage]]:
            size = count * self.mean_message_bytes(name, queue)
            return self._receives.submit(name, (count, lease_ms, attempt_id), size)

        return await self._poll(name, wait_s, authorize, lease, attempt_id)

    def mean_message_bytes(self, name: str, queue: Queue) -> int:
        """Returns the mean size of the messages in a queue's log, or 0 if it has none."""
        log = self._shard_queues(name).body_log(queue)
        return log.size_bytes // max(1, log.end - log.start) if log is not None else 0

    async def _commit_receives(self, name: str, requests: list[tuple[int, int, str]]) -> list[list[DeliveredMessage]]:
        if any(attempt_id for _, _, attempt_id in requests):
            results = await self.propose(ReceiveAttempts(name, requests, self._node.now_ms()))
        else:
            without_ids = [(count, lease_ms) for count, lease_ms, _ in requests]
            results = await self.propose(ReceiveMessages(name, without_ids, self._node.now_ms()))
        records = await self.read_bodies(name, chain.from_iterable(results), READ_AHEAD_BYTES)
        return [await self._attach_bodies(name, deliveries, records) for deliveries in results]

    async def update_leases(self, name: str, queue_id: bytes, updates: list[LeaseUpdate]) -> list[LeaseOutcome]:
        """Deletes delivered messages or changes their leases. Returns one outcome per update."""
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
        return await read_records(self._shard_queues(name), queue, offsets, enough_bytes)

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
