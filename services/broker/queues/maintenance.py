"""The background work of a shard's queues: timers and log compaction."""

import asyncio
import logging
from itertools import islice

from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused
from runtime.tasks import wait_for_event
from runtime.timers import aligned_delay_s
from services.broker.node import BrokerNode
from services.broker.queues.bodies import read_records
from services.broker.queues.commands import ProcessQueueTimers, RelocateMessageBodies
from services.broker.queues.queue import Queue
from services.broker.shard.shard import DataShard
from services.broker.wire.records import encode_batch
from storage.log import LogCorrupted

TICK_INTERVAL_S = 0.02
"""Minimum seconds between two timer ticks of a shard's queues, and so the resolution of their deadlines."""
IDLE_WAIT_S_MIN = 0.5
"""The duration of a wait after which a shard without deadlines needs no further pause before its next wait."""
DEADLINE_CHECK_S_MAX = 1.0
"""The maximum seconds between checks of queue deadlines, so that a new leader soon starts enforcing them."""
COPY_BATCH_MESSAGES = 500
COPY_BATCH_BYTES = 2 << 20
"""The size at which a compaction step stops reading bodies, so that its command stays within the size limit."""
SPARSE_CHECK_INTERVAL_S = 10.0
SPARSE_BYTES_MIN = 128 << 20
"""Minimum size of a queue's message body log at which it is considered for compaction."""
SPARSE_RATIO = 4
"""The ratio of records to live messages at which a queue log is compacted by copying bodies to its end."""

_log = logging.getLogger(__name__)


class QueueMaintainer:
    """On a shard's leader, proposes the processing of due queue timers and compacts the queue logs."""

    def __init__(self, node: BrokerNode, shard: DataShard) -> None:
        self.changed = asyncio.Event()
        """An event that is set when a queue changes, since the queue may now have an earlier deadline."""
        self._node = node
        self._shard = shard
        self._state = shard.queues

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
        queue_id = queue.record.id
        numbers = {offset: number for number, offset in queue.record.copies.items()}
        offsets = list(islice(queue.live, COPY_BATCH_MESSAGES))
        records = await read_records(self._state, queue, offsets, COPY_BATCH_BYTES)
        if records:
            moved = [numbers.get(offset, offset) for offset in records]
            batch = memoryview(encode_batch(list(records.values())))
            await self._shard.propose(RelocateMessageBodies(name, batch, moved, self._node.now_ms(), queue_id))
