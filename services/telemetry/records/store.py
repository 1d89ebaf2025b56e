"""A replicated store of spans or log records: the write path, retention, and admission of queries."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

from cluster.jobs import spawn_job
from cluster.replica import Overloaded, ReplicaError
from cluster.replica.batching import split_batches
from cluster.replica.group_commit import Batcher
from cluster.replica.state import StateReplica
from runtime import Clock
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.telemetry.drops import DropCounters
from services.telemetry.records.batch import ROW, RecordChunk, encode_batch
from services.telemetry.records.config import RetentionSection
from services.telemetry.records.decoding import LogDecoder, Rejection, RequestDecoder, SpanDecoder
from services.telemetry.records.filters import SearchableContent, searchable_log_content, searchable_span_content
from services.telemetry.records.scanning import BatchScanner
from services.telemetry.records.state import AppendBatch, BatchStoreState, DropBatches

RETENTION_INTERVAL_S = 2.0
READ_BARRIER_TIMEOUT_S = 2.0
QUERY_TIMEOUT_S = 30.0
QUERIES_MAX = 4
"""The maximum concurrent queries per record store. Further queries wait until their timeout."""
FOLLOW_INTERVAL_S = 0.1
STALE_WARNING = "no quorum is reachable, so the result may lack recent data"

_log = logging.getLogger(__name__)


class QueryTimeout(Exception):
    """A span or log query did not finish before its timeout."""


class OtelSignalSpec(NamedTuple):
    """The properties that are specific to one OpenTelemetry signal type: spans or logs."""

    name: str
    items: str
    """The name of its records among the kinds of dropped data."""
    decoder: type[RequestDecoder]
    content: Callable[[bytes], SearchableContent]


TRACES = OtelSignalSpec("traces", "spans", SpanDecoder, searchable_span_content)
LOGS = OtelSignalSpec("logs", "log_records", LogDecoder, searchable_log_content)


class StoreMetrics:
    """The metrics that the span and log stores share."""

    def __init__(self, registry: CollectorRegistry, drops: DropCounters) -> None:
        self.drops = drops
        self.accepted = Counter(
            "orrery_telemetry_accepted_records",
            "Spans and log records that this process received and stored.",
            ("signal",),
            registry=registry,
        )
        self.dropped = Counter(
            "orrery_telemetry_dropped_records",
            "Spans and log records that were not stored, by reason: invalid_id, invalid_utf8 or too_large.",
            ("signal", "reason"),
            registry=registry,
        )
        self.truncated = Counter(
            "orrery_telemetry_truncated_messages",
            "Oversized messages that were truncated, by kind: record, resource or scope.",
            ("signal", "kind"),
            registry=registry,
        )
        self.records = Gauge(
            "orrery_telemetry_stored_records", "Spans and log records in this replica.", ("signal",), registry=registry
        )
        self.bytes = Gauge(
            "orrery_telemetry_stored_bytes",
            "Compressed size of the spans and log records in this replica.",
            ("signal",),
            registry=registry,
        )
        self.query_seconds = Histogram(
            "orrery_telemetry_search_seconds",
            "Duration of queries on spans and log records.",
            ("signal",),
            buckets=(0.005, 0.025, 0.1, 0.5, 2.5, 10),
            registry=registry,
        )


class RecordStore:
    """The store of either spans or log records, replicated by one Raft group."""

    def __init__(
        self,
        signal: OtelSignalSpec,
        shard: StateReplica[BatchStoreState],
        config: RetentionSection,
        metrics: StoreMetrics,
        *,
        clock: Clock,
        retention_clock: Clock,
        reject_reason: Callable[[], str],
    ) -> None:
        """Creates the store. `reject_reason` returns why writes must be rejected (such as a full disk), or ""."""
        self._signal = signal
        self._shard = shard
        self._config = config
        self._clock = clock
        self._retention_clock = retention_clock
        self._reject_reason = reject_reason
        self._batcher: Batcher[list[RecordChunk], None] = Batcher(self._commit)
        self._query_slots = asyncio.Semaphore(QUERIES_MAX)
        self._metrics = metrics
        self._accepted = metrics.accepted.labels(signal.name)
        self._query_seconds = metrics.query_seconds.labels(signal.name)
        metrics.records.labels(signal.name).set_function(lambda: self._shard.state.totals().records)
        metrics.bytes.labels(signal.name).set_function(lambda: self._shard.state.totals().stored_bytes)

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self._batcher.run(), name=f"{self._signal.name} batching")
        spawn_job(scope, "retention", self._run_retention)

    async def ingest_otlp(self, payload: bytes) -> Rejection:
        """Stores the valid records of an encoded export request, and returns once they are synced on a quorum.

        Raises InvalidPayload before it stores anything, or ReplicaError, after which a part may be stored.
        """
        if reason := self._reject_reason():
            raise Overloaded(reason)
        decoder = self._signal.decoder(payload, int(self._clock.wall_s() * 1e9))
        await decoder.decode()
        for chunks in split_batches(decoder.chunks, size=lambda chunk: chunk.size):
            await self._batcher.submit(chunks, sum(chunk.size for chunk in chunks))
        for counter, counts in (
            (self._metrics.dropped, decoder.rejected),
            (self._metrics.truncated, decoder.truncated),
        ):
            for label, count in counts.items():
                counter.labels(self._signal.name, label).inc(count)
        self._metrics.drops.add(self._signal.items, decoder.rejected, decoder.messages)
        return decoder.rejection

    async def _commit(self, items: list[list[RecordChunk]]) -> list[None]:
        chunks = [chunk for item in items for chunk in item]
        await self._shard.propose(AppendBatch(*encode_batch(chunks, self._clock.wall_s())))
        self._accepted.inc(sum(len(chunk.rows) for chunk in chunks) // ROW.itemsize)
        return [None] * len(items)

    async def apply_retention(self) -> None:
        """Deletes the batches that exceed the age or size limit. Raises ReplicaError."""
        command = DropBatches(self._retention_clock.wall_s() - self._config.retention_s, self._config.retention_bytes)
        while command.would_delete_batch(self._shard.state):
            await self._shard.propose(command)

    async def _run_retention(self) -> None:
        while True:
            await asyncio.sleep(aligned_delay_s(RETENTION_INTERVAL_S))
            try:
                if self._shard.replica.leadership.is_self:
                    await self.apply_retention()
            except ReplicaError as error:
                _log.info("retention will be retried", extra={"signal": self._signal.name, "reason": str(error)})

    @asynccontextmanager
    async def query(self) -> AsyncIterator[BatchScanner]:
        """Yields a scanner for one query, which warns if it may miss acknowledged writes. Raises QueryTimeout."""
        started_s = self._clock.monotonic_s()
        is_stale = False
        try:
            await self._shard.replica.read_barrier(timeout_s=READ_BARRIER_TIMEOUT_S)
        except ReplicaError:
            is_stale = True
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S), self._query_slots:
                scanner = BatchScanner(self._shard.machine, self._signal.content)
                if is_stale:
                    scanner.add_warning(STALE_WARNING)
                yield scanner
        except TimeoutError:
            raise QueryTimeout(f"the query took more than {QUERY_TIMEOUT_S:.0f} s; narrow its time range") from None
        finally:
            self._query_seconds.observe(self._clock.monotonic_s() - started_s)

    async def wait_for_records(self, after: int, deadline_s: float, is_cancelled: Callable[[], bool]) -> bool:
        """Waits for a record after position `after`. Returns False if cancelled or if `deadline_s` is reached."""
        while not is_cancelled():
            remaining_s = deadline_s - self._clock.monotonic_s()
            if remaining_s <= 0:
                break
            await asyncio.sleep(min(remaining_s, FOLLOW_INTERVAL_S))
            if BatchScanner(self._shard.machine, self._signal.content).last_position > after:
                return True
        return False
