"""The time-series store of one process."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from prometheus_client import CollectorRegistry

from cluster.jobs import spawn_job
from cluster.replica import ReplicaError
from cluster.replica.state import StateReplica
from cluster.telemetry.samples import GAUGE, Sample, ScrapeTimeCollector, counter
from runtime import Clock
from runtime.tasks import TaskScope
from services.telemetry.api.prometheus import MetricMetadata
from services.telemetry.drops import DropCounters
from services.telemetry.histogram import Histogram, limit_buckets
from services.telemetry.series import Exemplar, Labels, Matcher, SeriesBlock
from services.telemetry.tsdb.config import TsdbSection
from services.telemetry.tsdb.conflicts import count_conflicts
from services.telemetry.tsdb.exemplars import BARRIER_TIMEOUT_S, ExemplarStore
from services.telemetry.tsdb.maintenance import Maintenance
from services.telemetry.tsdb.otlp import OtlpConverter
from services.telemetry.tsdb.otlp_series import PointTranslator
from services.telemetry.tsdb.otlp_streams import StreamAssigner
from services.telemetry.tsdb.reader import SeriesReader
from services.telemetry.tsdb.runs import TIME_MS_MAX
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.successors import continue_previous_series
from services.telemetry.tsdb.writer import SampleBatch, SampleWriter, WriteResult

SERIES_PER_STEP = 4096
"""The number of series whose labels a query lists before it yields to the event loop."""
_CONFLICT = "a series already has another value at the same time; give each process its own service.instance.id"


@dataclass(slots=True)
class TsdbCounters:
    """The counters of the writes that this process has received."""

    accepted_samples: int = counter("Samples that were stored, including duplicates.")
    rejected_samples: Counter[str] = counter("Samples that were rejected or dropped.", "reason")


class TimeSeriesStore:
    """Implements `SeriesSource` and `SeriesCatalog`, and accepts writes. Reads are served by the local replica."""

    def __init__(
        self,
        shard: StateReplica[TsdbState],
        config: TsdbSection,
        *,
        clock: Clock,
        retention_clock: Clock,
        reject_reason: Callable[[], str],
        registry: CollectorRegistry,
        drops: DropCounters,
        update_clock: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Creates the store. `reject_reason` returns why the disks accept no writes, or "". `update_clock` runs before
        each write, because a client does not retry the samples that an outdated `clock` rejects.
        """
        self._clock = clock
        self.drops = drops
        self._update_clock = update_clock
        self.shard = shard
        self.replica = shard.replica
        self._config = config
        self._writer = SampleWriter(shard, config, clock, reject_reason)
        self._reader = SeriesReader(self.shard.machine)
        self._exemplars = ExemplarStore(shard, clock)
        self._translator = PointTranslator()
        self._streams = StreamAssigner(shard, self._reader, self._writer)
        self.maintenance = Maintenance(shard, config, clock, retention_clock)
        self.counters = TsdbCounters()
        ScrapeTimeCollector(
            registry,
            "orrery_telemetry_tsdb_",
            self.counters,
            Sample(GAUGE, "series", "Series that are retained.", lambda: len(self.state.series.ids)),
            Sample(GAUGE, "active_series", "Series with recent samples.", lambda: len(self.state.active)),
            Sample(GAUGE, "head_samples", "Unsealed samples.", lambda: self.state.head.size + self.state.frozen.size),
            Sample(GAUGE, "block_samples", "Samples in blocks.", lambda: sum(b.samples for b in self.state.blocks)),
            Sample(GAUGE, "block_bytes", "Size of all blocks.", lambda: sum(b.size_bytes for b in self.state.blocks)),
            Sample(
                GAUGE, "histogram_bytes", "Size of all histograms.", lambda: self.state.histograms.totals.size_bytes
            ),
            Sample(GAUGE, "exemplar_bytes", "Size of all exemplars.", lambda: self.state.exemplars.totals.size_bytes),
        )

    @property
    def state(self) -> TsdbState:
        """The local state. Installing a snapshot replaces it, so do not keep it across an `await`."""
        return self.shard.machine.state

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self._writer.batcher.run(), name="tsdb writes")
        scope.spawn(self._exemplars.batcher.run(), name="exemplar writes")
        spawn_job(scope, "time-series maintenance", self.maintenance.run)

    async def write(self, batch: SampleBatch) -> WriteResult:
        """Writes the valid samples and waits until they are durable. Raises ReplicaError; retrying is safe."""
        if self._update_clock is not None:
            await self._update_clock()
        overlaps = self.state.overlaps
        earlier_overlap_count = self.state.overlaps.count
        result = await self._writer.write(batch)
        was_state_replaced = self.state.overlaps is not overlaps
        if was_state_replaced or overlaps.count != earlier_overlap_count:
            result.conflicts = await count_conflicts(self.state, self._reader, batch, self._writer.oldest_ms())
            self.count_dropped("samples", WriteResult.of("conflicting_value", _CONFLICT, result.conflicts))
        self.counters.accepted_samples += len(batch.labels) - result.rejected.total()
        self.count_dropped("samples", result)
        if batch.exemplars:
            self.count_dropped("exemplars", await self._exemplars.write(batch.exemplars))
        if self.state.head.size >= self._config.head_samples_max:
            self.maintenance.wakeup.set()
        return result

    def count_dropped(self, kind: str, result: WriteResult) -> None:
        """Counts the items of one kind, such as `samples`, that a write or its parser has rejected."""
        if result.rejected:
            self.drops.add(kind, result.rejected, result.messages)
            if kind == "samples":
                self.counters.rejected_samples.update(result.rejected)

    async def append(self, samples: Iterable[tuple[Labels, int, float | Histogram]]) -> WriteResult:
        """Durably stores (labels, time in milliseconds, value) samples, skipping invalid ones. Raises ReplicaError."""
        columns = [*zip(*samples, strict=True)]
        labels, times_ms, values = columns or ((), (), ())
        histograms = {
            position: limit_buckets(value) for position, value in enumerate(values) if isinstance(value, Histogram)
        }
        floats = np.array(
            [0.0 if position in histograms else value for position, value in enumerate(values)], np.float64
        )
        return await self.write(SampleBatch(labels, np.array(times_ms, np.int64), floats, histograms=histograms))

    async def ingest_otlp(self, payload: bytes) -> tuple[int, str]:
        """Stores an `ExportMetricsServiceRequest`. Returns the number of rejected data points and the first reason.

        Each rejected sample of a histogram counts as a data point. Raises DecodeError, InvalidPayload, ReplicaError.
        """
        if self._update_clock is not None:
            await self._update_clock()
        valid_times_ms = range(self._writer.oldest_ms(), self._writer.newest_ms() + 1)
        converter = OtlpConverter(self._translator, valid_times_ms)
        batch = await converter.convert(payload)
        dropped = converter.dropped
        groups = [*converter.groups.values()]
        self._writer.check_writable()
        await self._streams.assign(groups, converter.labels)
        markers = []
        renamed = [group for group in groups if group.has_renamed_labels]
        if renamed:
            now_ms = int(self._clock.wall_s() * 1000)
            markers = await continue_previous_series(self.state, self._reader, batch, renamed, now_ms)
        exemplars = []
        for series, position, exemplar in converter.exemplars:
            has_sample = position >= 0
            labels = batch.labels[position] if has_sample else series
            exemplars.append((labels, exemplar))
        result = await self.write(batch._replace(exemplars=exemplars))
        if markers:  # They are written last, because a retry carries over only the total of a live series.
            await self.append(markers)
        self.count_dropped("samples", dropped)
        self.count_dropped("exemplars", converter.dropped_exemplars)
        self.count_dropped("resource_attributes", converter.omitted_attributes)
        rejected_by_write = min(result.rejected.total() + result.conflicts, converter.points)
        conflict_message = _CONFLICT if result.conflicts else ""
        first_reason = dropped.message or result.message or conflict_message
        return dropped.rejected.total() + rejected_by_write, first_reason

    def select(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> AsyncIterator[SeriesBlock]:
        """Yields the matching series with samples in an inclusive time range, without a read barrier."""
        return self._reader.select(matchers, start_ms, end_ms)

    def read_histogram(self, number: int) -> Histogram | None:
        return self._reader.read_histogram(number)

    async def select_exemplars(
        self, selectors: Sequence[Sequence[Matcher]], start_ms: int, end_ms: int
    ) -> tuple[dict[Labels, list[Exemplar]], bool]:
        ids: set[int] = set()
        for matchers in selectors:
            ids.update(await self._reader.find_series_ids(matchers, start_ms, TIME_MS_MAX))
            await asyncio.sleep(0)
        return await self._exemplars.select(ids, start_ms, end_ms)

    async def read_barrier(self) -> list[str]:
        """Waits until the local replica has all acknowledged writes. Returns a warning if it cannot confirm that."""
        try:
            await self.replica.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
        except ReplicaError:
            return ["a quorum of the telemetry members is unreachable, so recent samples may be missing"]
        return []

    async def series(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[Labels]:
        ids = await self._reader.find_series_ids(matchers, start_ms, end_ms)
        return [*map(self.state.series.labels.__getitem__, ids)]

    async def label_names(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[str]:
        if not matchers:
            return [*self.state.series.postings]
        return {name async for pairs in self._label_pairs(matchers, start_ms, end_ms) for name, _ in pairs}

    async def label_values(self, name: str, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[str]:
        steps = self._label_pairs([*matchers, Matcher(name, "!=", "")], start_ms, end_ms)
        values: set[str] = set()
        async for pairs in steps:
            values.update([value for label, value in pairs if label == name])
        return values

    async def _label_pairs(
        self, matchers: Sequence[Matcher], start_ms: int, end_ms: int
    ) -> AsyncIterator[set[tuple[str, str]]]:
        """Yields the labels of the matching series, for a limited number of series at a time."""
        series = [*await self.series(matchers, start_ms, end_ms)]
        for start in range(0, len(series), SERIES_PER_STEP):
            yield {pair for labels in series[start : start + SERIES_PER_STEP] for pair in labels}
            await asyncio.sleep(0)

    async def metadata(self) -> Mapping[str, Sequence[MetricMetadata]]:
        """Returns the distinct metadata entries of each metric family, keyed by the family's name."""
        return {
            name: [MetricMetadata(*entry) for entry in entries] for name, entries in self.state.descriptions.items()
        }
