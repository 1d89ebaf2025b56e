"""The write path: validates samples, and gathers concurrent writes into `AppendSamples` commands."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress
from types import MappingProxyType
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from cluster.replica import CommandRefused, Overloaded
from cluster.replica.group_commit import Batcher
from cluster.replica.state import StateReplica
from runtime import Clock
from services.telemetry.histogram import Histogram, is_reference
from services.telemetry.series import Exemplar, Labels
from services.telemetry.tsdb.codec import delta_encode, pack_columns
from services.telemetry.tsdb.commands import AppendSamples, SeriesLimits, should_store_metadata
from services.telemetry.tsdb.config import TsdbSection
from services.telemetry.tsdb.labels import label_validation_error, labels_size_bytes, metric_name
from services.telemetry.tsdb.runs import TIME_MS_MAX, Column
from services.telemetry.tsdb.state import FamilyMetadata, TsdbState

AHEAD_MS_MAX = 600_000
"""The maximum time in milliseconds by which a sample's timestamp may be in the future."""
PART_SAMPLES_MAX = 16_384
PART_LABEL_BYTES = 256 << 10
"""The total label size of new series, in bytes, at which a write is split into another part."""
LOOKUPS_PER_STEP = 128
"""The number of series IDs that are looked up at once while a part is filled."""
DESCRIPTION_CHARACTERS_MAX = 1024
WRITE_DESCRIPTIONS_MAX = 1000
"""The maximum new metric metadata entries stored per write. Senders resend the rest in later writes."""
ATTEMPTS_MAX = 4
_SAMPLE_BYTES = 16
PART_INCREMENTS_MAX = 2048
_INCREMENT_BYTES = 256
"""The size that an increment with an ID counts for in a command. It bounds the records that one `apply` rewrites."""
_HISTOGRAM_INCREMENT_BYTES = 4096
"""The additional size that an increment of a histogram counts for. It bounds the additions in one `apply`."""
PART_HISTOGRAM_BYTES = 512 << 10


class SampleBatch(NamedTuple):
    """Samples in columns, in any order."""

    labels: Sequence[Labels]
    times_ms: Column
    values: NDArray[np.float64]
    descriptions: Sequence[tuple[str, FamilyMetadata]] = ()
    """The name and metadata of each metric family."""
    is_increment: NDArray[np.bool_] | None = None
    """A mask of the samples whose value is added to their series' running total, or None if there are none."""
    increment_ids: Column | None = None
    """The ID by which a retry of each increment is recognized. Without it, only the newest increment is accepted."""
    histograms: Mapping[int, Histogram] = MappingProxyType({})
    """The native histograms by position. Their elements of `values` are ignored."""
    exemplars: Sequence[tuple[Labels, Exemplar]] = ()
    """The exemplars with their series."""


@dataclass(slots=True)
class WriteResult:
    """A summary of the samples that a write permanently rejected. All other samples are durable."""

    rejected: Counter[str] = field(default_factory=Counter)
    """The number of rejected samples, by rejection category."""
    conflicts: int = 0
    """The number of further samples that were dropped, because their series already had another value at their time."""
    messages: dict[str, str] = field(default_factory=dict)
    """The error message for the first rejected sample of each category."""

    @classmethod
    def of(cls, category: str, message: str, count: int) -> "WriteResult":
        """Returns a result with the rejections of one category."""
        result = cls()
        result.reject(category, message, count)
        return result

    @property
    def message(self) -> str:
        """The error message for the first rejected sample, or an empty string if none was rejected."""
        return next(iter(self.messages.values()), "")

    def reject(self, category: str, message: str, count: int = 1) -> None:
        if count:
            self.rejected[category] += count
            self.messages.setdefault(category, message)


class _WriteChunk(NamedTuple):
    """A part of a write request: validated samples that fit into one replicated command."""

    batch: SampleBatch
    ids: Column
    """The series ID of each sample, or 0 if it had none. The IDs are valid for the deletion count `epoch`."""
    epoch: int
    result: WriteResult


class SampleWriter:
    """Writes samples to the time-series store through Raft. `batcher.run` must be running."""

    def __init__(
        self,
        shard: StateReplica[TsdbState],
        config: TsdbSection,
        clock: Clock,
        reject_reason: Callable[[], str],
    ) -> None:
        """Creates a writer. `reject_reason` returns why the disks accept no writes, or an empty string."""
        self._shard = shard
        self._machine = shard.machine
        self._config = config
        self.limits = SeriesLimits(config.active_series_max, config.metric_series_max, config.retained_series_max)
        self._clock = clock
        self._reject_reason = reject_reason
        self.batcher = Batcher[_WriteChunk, None](self._commit)

    def check_writable(self) -> None:
        """Raises Overloaded if the disks or the head are full."""
        if reason := self._reject_reason():
            raise Overloaded(reason)
        if self._machine.state.head.size >= 2 * self._config.head_samples_max:
            raise Overloaded("the head of the time-series store is full and is being sealed")

    def oldest_ms(self) -> int:
        """Returns the earliest time that a sample may have."""
        return max(0, int(self._clock.wall_s() * 1000) - self._config.sample_age_s_max * 1000)

    def newest_ms(self) -> int:
        """Returns the latest time that a sample may have."""
        return min(TIME_MS_MAX, int(self._clock.wall_s() * 1000) + AHEAD_MS_MAX)

    def admit(self, labels: Labels, time_ms: int, planned: Counter[str]) -> bool:
        """Returns whether a sample is valid and, according to the local replica, within the series limits.

        `planned` counts the new series that were admitted before: by metric name, and in total under the empty name.
        """
        state = self._machine.state
        name = metric_name(labels)
        if not self.oldest_ms() <= time_ms <= self.newest_ms():
            return False
        if labels not in state.series.ids:
            exceeds_limit = self.limits.error(state, name, planned[""], planned[name])
            if exceeds_limit or label_validation_error(labels):
                return False
            planned[""] += 1
            planned[name] += 1
        return True

    async def write(self, batch: SampleBatch) -> WriteResult:
        """Returns once the valid samples are durable. Raises ReplicaError, after which the write can be repeated."""
        self.check_writable()
        state = self._machine.state
        result = WriteResult()
        descriptions = [*_new_family_metadata(state, batch.descriptions)][:WRITE_DESCRIPTIONS_MAX]
        start = 0
        while start < len(batch.labels) or descriptions:
            chunk, size, start = self._validate_next_chunk(batch, start, descriptions, result)
            if chunk.batch.labels or descriptions:
                await self.batcher.submit(chunk, size)
            else:
                await asyncio.sleep(0)
            descriptions = []
        return result

    def _validate_next_chunk(
        self,
        batch: SampleBatch,
        start: int,
        descriptions: list[tuple[str, FamilyMetadata]],
        result: WriteResult,
    ) -> tuple[_WriteChunk, int, int]:
        """Validates samples from index `start`. Returns a chunk of the valid ones, its size and the next index."""
        samples_max = PART_SAMPLES_MAX if batch.increment_ids is None else PART_INCREMENTS_MAX
        end = start + samples_max
        if batch.histograms:
            end = _end_of_histograms(batch, start, end)
        labels = batch.labels[start:end]
        ids, is_valid, size = self._validate_series(labels, result)
        if len(ids) < len(labels):
            labels = labels[: len(ids)]
        span = slice(start, start + len(labels))
        times_ms = batch.times_ms[span]
        age_s = self._config.sample_age_s_max
        too_old = is_valid & (times_ms < self.oldest_ms())
        too_new = is_valid & (times_ms > self.newest_ms())
        result.reject("too_old", f"a sample is older than {age_s} s (tsdb.sample_age_s_max)", int(too_old.sum()))
        result.reject("too_new", f"a sample is over {AHEAD_MS_MAX // 1000} s in the future", int(too_new.sum()))
        is_valid &= ~(too_old | too_new)
        histograms = {}
        if batch.histograms:
            valid_positions = np.flatnonzero(is_valid) + start
            for index, position in enumerate(valid_positions.tolist()):
                if position in batch.histograms:
                    histograms[index] = batch.histograms[position]
        if not is_valid.all():
            labels = [*compress(labels, is_valid.tolist())]
        is_increment = None if batch.is_increment is None else batch.is_increment[span][is_valid]
        increment_ids = None if batch.increment_ids is None else batch.increment_ids[span][is_valid]
        values = batch.values[span][is_valid]
        values[is_reference(values)] = np.nan  # A client's NaN must not refer to a histogram.
        valid = SampleBatch(labels, times_ms[is_valid], values, descriptions, is_increment, increment_ids, histograms)
        size += _samples_size_bytes(valid)
        return _WriteChunk(valid, ids[is_valid], self._machine.state.manifest.epoch, result), size, span.stop

    def _validate_series(self, labels: Sequence[Labels], result: WriteResult) -> tuple[Column, NDArray[np.bool_], int]:
        """Returns the series ID of each sample, a mask of those with a valid series, and the size of the new series.

        The arrays are shorter than `labels` if the new series reach PART_LABEL_BYTES.
        """
        state = self._machine.state
        ids = np.zeros(len(labels), np.int64)
        is_valid = np.ones(len(labels), bool)
        size = 0
        rejections: dict[Labels, tuple[str, str] | None] = {}
        # After a rejection the local state is current, so further new series need not go through the Raft log.
        checks_limits = "series_limit" in result.rejected
        for position in _find_new_series(state, labels, ids):
            series = labels[position]
            if series in rejections:
                rejection = rejections[series]
            elif size >= PART_LABEL_BYTES:
                return ids[:position], is_valid[:position], size
            else:
                rejection = self._check_new_series(series, checks_limits=checks_limits)
                rejections[series] = rejection
                size += _SAMPLE_BYTES if rejection else labels_size_bytes(series)
            if rejection:
                result.reject(*rejection)
                is_valid[position] = False
        return ids, is_valid, size

    def _check_new_series(self, series: Labels, *, checks_limits: bool) -> tuple[str, str] | None:
        """Returns the category and the message that reject a new series, or None."""
        if checks_limits:
            reason = self.limits.error(self._machine.state, metric_name(series))
            if reason:
                return "series_limit", reason
        if reason := label_validation_error(series):
            return "invalid_labels", reason
        return None

    async def _commit(self, chunks: list[_WriteChunk]) -> list[None]:
        for _ in range(ATTEMPTS_MAX):
            command, references, owners = self._build_command(chunks)
            try:
                rejected = await self._shard.propose(command)
            except CommandRefused:
                continue  # The epoch was stale. This replica has now applied the deletion.
            if rejected:
                _report_rejections(chunks, references, owners, rejected)
            return [None] * len(chunks)
        raise Overloaded("series are being deleted")

    def _build_command(self, chunks: list[_WriteChunk]) -> tuple[AppendSamples, list[Column], list[int]]:
        """Returns the command for some chunks, the series references of each, and `_Extracted.owners`.

        A reference is a series ID, or `~position` for the series at that position among the command's new ones.
        """
        state = self._machine.state
        new_series: dict[Labels, int] = {}
        references = []
        for batch, ids, epoch, _ in chunks:
            are_ids_current = epoch == state.manifest.epoch
            column = ids.copy() if are_ids_current else look_up_series_ids(state, batch.labels)
            (unknown,) = np.nonzero(column == 0)
            # An earlier command may have created a series since the chunk was validated.
            column[unknown] = [
                state.series.ids.get(labels) or ~new_series.setdefault(labels, len(new_series))
                for labels in map(batch.labels.__getitem__, unknown.tolist())
            ]
            references.append(column)
        batches = [chunk.batch for chunk in chunks]
        series = np.concatenate(references)
        times_ms = np.concatenate([batch.times_ms for batch in batches])
        values = np.concatenate([batch.values for batch in batches])
        extracted = _Extracted([], [], [], [])
        if any(batch.is_increment is not None or batch.histograms for batch in batches):
            extracted, is_plain = _extract(batches, series, times_ms, values)
            series = series[is_plain]
            times_ms = times_ms[is_plain]
            values = values[is_plain]
        descriptions = chain.from_iterable(batch.descriptions for batch in batches)
        command = AppendSamples(
            state.manifest.epoch,
            int(self._clock.wall_s() * 1000),
            self.limits,
            list(new_series),
            pack_columns([delta_encode(series), delta_encode(times_ms), values.view(np.int64)]),
            extracted.increments,
            list(dict.fromkeys(descriptions)),
            tuple(extracted.increment_ids),
            tuple(extracted.histograms),
        )
        return command, references, extracted.owners


class _Extracted(NamedTuple):
    """The samples that a command has outside its columns, in order of time."""

    increments: list[tuple[int, int, float]]
    """The series reference, time and value of each increment of a float."""
    increment_ids: list[int]
    histograms: list[tuple[int, int, Histogram, int]]
    """The series reference, time, value and increment ID of each histogram."""
    owners: list[int]
    """The index of the batch of each increment, and then of each histogram."""


def _extract(
    batches: list[SampleBatch], series: Column, times_ms: Column, values: NDArray[np.float64]
) -> tuple[_Extracted, NDArray[np.bool_]]:
    """Returns the increments and histograms of the batches' concatenated columns, and a mask of the other samples."""
    is_increment = np.zeros(len(series), bool)
    increment_ids = np.zeros(len(series), np.int64)
    owners = np.zeros(len(series), np.int64)
    histograms: dict[int, Histogram] = {}
    start = 0
    for index, batch in enumerate(batches):
        end = start + len(batch.labels)
        owners[start:end] = index
        if batch.is_increment is not None:
            is_increment[start:end] = batch.is_increment
        if batch.increment_ids is not None:
            increment_ids[start:end] = batch.increment_ids
        histograms |= {start + position: histogram for position, histogram in batch.histograms.items()}
        start = end
    positions = sorted(histograms, key=times_ms.__getitem__)
    is_histogram = np.zeros(len(series), bool)
    is_histogram[positions] = True
    unordered = np.flatnonzero(is_increment & ~is_histogram)
    order = unordered[np.argsort(times_ms[unordered], kind="stable")]
    increments = zip(series[order].tolist(), times_ms[order].tolist(), values[order].tolist(), strict=True)
    histogram_rows = [
        (int(series[position]), int(times_ms[position]), histograms[position], int(increment_ids[position]))
        for position in positions
    ]
    ordered_owners = owners[order].tolist() + owners[positions].tolist()
    extracted = _Extracted(list(increments), increment_ids[order].tolist(), histogram_rows, ordered_owners)
    return extracted, ~(is_increment | is_histogram)


def _report_rejections(
    chunks: list[_WriteChunk], references: list[Column], owners: list[int], rejected: Mapping[int, str]
) -> None:
    """Adds a command's rejections to the results of its chunks.

    A key of `rejected` is the position of a new series, or `~position` for a position in `owners`.
    """
    for chunk, column in zip(chunks, references, strict=True):
        new_series_positions = ~column[column < 0]
        for position in new_series_positions.tolist():
            if position in rejected:
                chunk.result.reject("series_limit", rejected[position])
    for position, owner in enumerate(owners):
        if ~position in rejected:
            chunks[owner].result.reject("out_of_order", rejected[~position])


def _samples_size_bytes(batch: SampleBatch) -> int:
    """Returns the size that a batch counts for in a command, without the labels of its new series."""
    size = _SAMPLE_BYTES * len(batch.labels)
    size += sum([_histogram_size_bytes(batch, position) for position in batch.histograms])
    size += sum(len(name) + len("".join(texts)) for name, texts in batch.descriptions)
    if batch.increment_ids is not None:
        size += _INCREMENT_BYTES * int(np.count_nonzero(batch.increment_ids))
    return size


def _histogram_size_bytes(batch: SampleBatch, position: int) -> int:
    size = batch.histograms[position].size_bytes
    if batch.is_increment is not None and batch.is_increment[position]:
        size += _HISTOGRAM_INCREMENT_BYTES
    return size


def _end_of_histograms(batch: SampleBatch, start: int, end: int) -> int:
    """Returns the position, at most `end`, at which the histograms from `start` on reach PART_HISTOGRAM_BYTES."""
    size = 0
    positions = range(start, min(end, len(batch.labels)))
    for position in filter(batch.histograms.__contains__, positions):
        size += _histogram_size_bytes(batch, position)
        if size >= PART_HISTOGRAM_BYTES:
            return position + 1
    return end


def look_up_series_ids(state: TsdbState, labels: Sequence[Labels]) -> Column:
    """Returns the ID of each series, or 0 if it has none."""
    get = state.series.ids.get
    return np.array([get(series, 0) for series in labels], np.int64)


def _find_new_series(state: TsdbState, labels: Sequence[Labels], ids: Column) -> Iterator[int]:
    """Yields the positions of the series without an ID, and fills `ids` at least up to each of them.

    The lookups proceed in steps, because a chunk of new series with large labels ends after less than 100 samples.
    """
    for start in range(0, len(labels), LOOKUPS_PER_STEP):
        step = slice(start, start + LOOKUPS_PER_STEP)
        step_ids = look_up_series_ids(state, labels[step])
        ids[step] = step_ids
        (unknown,) = np.nonzero(step_ids == 0)
        yield from (unknown + start).tolist()


def _new_family_metadata(
    state: TsdbState, descriptions: Sequence[tuple[str, FamilyMetadata]]
) -> Iterator[tuple[str, FamilyMetadata]]:
    limit = DESCRIPTION_CHARACTERS_MAX
    for name, (kind, text, unit) in dict.fromkeys(descriptions):
        description = (kind, text[:limit], unit[:limit])
        if 0 < len(name) <= limit and should_store_metadata(state, name, description):
            yield name, description
