"""Group commit for Produce: batches that arrive while earlier commands are syncing share the next command.

Connections are served round-robin by bytes, so a producer that sends a hundred megabytes delays only itself.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import cast

from cluster.replica.interface import ReplicaError
from services.broker.errors import ErrorCode
from services.broker.shard.partitions import AppendResult, PartitionKey, encode_append_command
from services.broker.shard.shard import DataShard
from services.broker.wire.batch import parse_header_at

COMMAND_BYTES = 1 << 20
"""Target size in bytes of a Raft command. A record batch that would exceed it goes into the next command."""
IN_FLIGHT_MAX = 2
"""The number of Raft commands in flight at which small batches are held back and combined into one."""
IN_FLIGHT_BYTES_MAX = 4 << 20
"""The maximum bytes of uncommitted append commands, which bounds the queueing delay of a batch."""
IN_FLIGHT_BYTES_MIN = COMMAND_BYTES // 2
"""The reduced limit on uncommitted append bytes that applies while small producers see high latency."""
SMALL_PRODUCER_LATENCY_S_MAX = 0.05
"""Append latency for low-volume producers above which the in-flight limit drops to `IN_FLIGHT_BYTES_MIN`."""
QUANTUM_BYTES = 64 << 10
"""Bytes taken from each connection per round-robin turn, so that small batches do not wait for large ones."""
TIMEOUT_S = 30.0
"""The timeout in seconds for a replicated append command. Clients have their own timeouts."""

_Batch = tuple[PartitionKey, memoryview, "asyncio.Future[AppendResult]"]


class Appender:
    """Appends to the partitions of one shard, preserving the order within each connection."""

    def __init__(
        self, shard: DataShard, now_ms: Callable[[], int], clock_offset_ms: Callable[[], int] = lambda: 0
    ) -> None:
        self._shard = shard
        self._now_ms = now_ms
        self._clock_offset_ms = clock_offset_ms
        self._queued_batches: dict[int, deque[_Batch]] = {}
        """Queued batches by connection, in round-robin order."""
        self._waiting_bytes = 0
        self._in_flight = 0
        self._in_flight_bytes = 0
        self._in_flight_bytes_max = IN_FLIGHT_BYTES_MAX
        self._is_flush_scheduled = False
        self._tasks: set[asyncio.Task[None]] = set()

    def append(self, key: PartitionKey, batch: memoryview, connection: int = 0) -> "asyncio.Future[AppendResult]":
        """Queues a connection's batch. The batch must be complete and valid, and must not be modified afterwards.

        The future never raises: errors are returned in its result.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[AppendResult] = loop.create_future()
        self._queued_batches.setdefault(connection, deque()).append((key, batch, future))
        self._waiting_bytes += len(batch)
        self._schedule_flush()
        return future

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled and self._can_flush():
            self._is_flush_scheduled = True
            # Defer, so that other connections' batches from this event-loop iteration share the command.
            asyncio.get_running_loop().call_soon(self._flush)

    def _can_flush(self) -> bool:
        if not self._queued_batches or self._in_flight_bytes >= self._in_flight_bytes_max:
            return False
        return self._in_flight < IN_FLIGHT_MAX or self._waiting_bytes >= COMMAND_BYTES

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        while self._can_flush():
            batches: list[_Batch] = []
            size = 0
            has_small_producer = False
            while self._queued_batches and size < COMMAND_BYTES:
                connection = next(iter(self._queued_batches))
                queue = self._queued_batches[connection]
                _, next_batch, _ = queue[0]
                if batches and size + len(next_batch) > COMMAND_BYTES:
                    break
                del self._queued_batches[connection]
                quantum_end = size + QUANTUM_BYTES
                while queue and size < quantum_end:
                    entry = queue.popleft()
                    _, batch, _ = entry
                    batches.append(entry)
                    size += len(batch)
                if queue:  # The connection moves to the end of the round.
                    self._queued_batches[connection] = queue
                # A connection that did not use its quantum counts as a small producer.
                if size < quantum_end:
                    has_small_producer = True
            self._waiting_bytes -= size
            self._in_flight += 1
            self._in_flight_bytes += size
            # Tasks start in creation order, so the proposals stay in order.
            command = self._propose(batches, size, has_small_producer=has_small_producer)
            task = asyncio.get_running_loop().create_task(command, name="append")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _propose(self, batches: list[_Batch], size: int, *, has_small_producer: bool) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        leadership = self._shard.leadership
        keyed_batches = [(key, batch) for key, batch, _ in batches]
        command = encode_append_command(keyed_batches, leadership.term, self._now_ms(), self._clock_offset_ms())
        results: list[AppendResult]
        try:
            results = cast("list[AppendResult]", await self._shard.propose_encoded(command, timeout_s=TIMEOUT_S))
        except ReplicaError as error:
            # A definite failure can be retried at another broker; otherwise the outcome is unknown.
            code = ErrorCode.NOT_LEADER_OR_FOLLOWER if error.definite else ErrorCode.REQUEST_TIMED_OUT
            results = [AppendResult(code)] * len(batches)
        finally:
            if has_small_producer and loop.time() - began_s > SMALL_PRODUCER_LATENCY_S_MAX:
                self._in_flight_bytes_max = IN_FLIGHT_BYTES_MIN
            else:
                # The limit recovers gradually, by an eighth of the bytes of each command.
                self._in_flight_bytes_max = min(IN_FLIGHT_BYTES_MAX, self._in_flight_bytes_max + size // 8)
            self._in_flight -= 1
            self._in_flight_bytes -= size
            self._schedule_flush()
        if self._shard.leadership != leadership:
            # The command may have overtaken one that the leader change lost. The producer must retry, not start anew.
            not_leader = AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            results = [
                not_leader if result.error == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER else result for result in results
            ]
        for (key, batch, future), result in zip(batches, results, strict=True):
            if not result.error:
                self._count_received(key, batch)
            if not future.done():
                future.set_result(result)

    def _count_received(self, key: PartitionKey, batch: memoryview) -> None:
        partition = self._shard.partitions.get(*key)
        if partition is not None:
            partition.throughput.received_records += parse_header_at(batch).last_offset_delta + 1
            partition.throughput.received_bytes += len(batch)
