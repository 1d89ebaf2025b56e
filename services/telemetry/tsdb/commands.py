"""The commands of the store.

A block is written in three steps: `BeginBlock`, any number of `PutBlockPages`, and `CommitBlock`. Queries ignore its
pages until the commit, which atomically replaces the block's source: the frozen head, or the raw blocks that were
downsampled. `BeginBlock` discards an unfinished block, so a new leader starts again and fences the old one.
"""

from typing import NamedTuple

import numpy as np

from cluster.replica import Command, CommandRefused, Steps
from cluster.replica.record_format import encode_record
from services.telemetry.histogram import Histogram, to_references
from services.telemetry.series import NAME_LABEL, Exemplar, Labels
from services.telemetry.tsdb import state as records
from services.telemetry.tsdb.deltas import LateDelta, RecentDeltas, add_delta, add_histogram_delta
from services.telemetry.tsdb.head import Head
from services.telemetry.tsdb.index import REMOVALS_PER_STEP
from services.telemetry.tsdb.labels import make_labels, metric_name
from services.telemetry.tsdb.runs import Column
from services.telemetry.tsdb.state import (
    Block,
    FamilyMetadata,
    Owner,
    StoredBatch,
    TargetStatus,
    TsdbState,
    compress_series_ids,
    owner_key,
    record_key,
)

FAMILIES_MAX = 20_000
"""The maximum number of metric families whose metadata (type, help, unit) is stored."""
DESCRIPTIONS_MAX = 4
"""Maximum number of metadata entries (type, help, unit) per metric family. A new one evicts the oldest."""
_FAMILY_SUFFIXES = ("", "_total", "_count", "_info", "_gcount")
_LATE_DELTA = "a delta is older than the recent ones of its series"


class SeriesLimits(NamedTuple):
    """The proposer's series limits. They are part of the command, because replicas may be configured differently."""

    active: int
    per_metric: int
    retained: int

    def error(self, state: TsdbState, name: str, planned: int = 0, planned_of_metric: int = 0) -> str:
        """Returns the reason that a metric cannot have another series after the planned ones, or an empty string."""
        if len(state.active) + planned >= self.active:
            return f"the limit of {self.active} active series is reached (tsdb.active_series_max)"
        if state.active_by_metric[name] + planned_of_metric >= self.per_metric:
            return f"{name[:200]} has reached the limit of {self.per_metric} series (tsdb.metric_series_max)"
        if len(state.series.ids) + planned >= self.retained:
            return f"the limit of {self.retained} retained series is reached (tsdb.retained_series_max)"
        return ""


class AppendSamples(Command[TsdbState, dict[int, str]], tag="TsdbAppend"):
    """Adds samples. Returns the reason for each rejected series, by its position in `new_series`, and for each
    late increment, by `~position` in `increments` followed by `histograms`.

    A sample refers to its series by ID, or by `~position` in `new_series`.
    """

    epoch: int
    """The value of `Manifest.epoch`, the count of series deletions, when the proposer looked up the IDs."""
    now_ms: int
    limits: SeriesLimits
    new_series: list[Labels]
    columns: bytes
    """The packed sample columns: series reference deltas, timestamp deltas, and the bits of each value."""
    increments: list[tuple[int, int, float]]
    """The counter increments as (series reference, time, value). Each is added to its series' running total."""
    descriptions: list[tuple[str, FamilyMetadata]]
    increment_ids: tuple[int, ...] = ()
    """The ID of each increment, or 0. Releases without this field ignore it, so all members must support it."""
    histograms: tuple[tuple[int, int, Histogram, int], ...] = ()
    """Native histograms as (series reference, time, value, ID of an increment or 0). All members must support it."""

    def apply(self, state: TsdbState) -> dict[int, str]:
        if self.epoch != state.manifest.epoch:
            raise CommandRefused("StaleEpoch", "series were deleted after their IDs were looked up")
        rejected: dict[int, str] = {}
        assigned = []
        for position, labels in enumerate(self.new_series):
            series_id = state.series.ids.get(labels, 0)
            if not series_id:
                reason = self.limits.error(state, metric_name(labels))
                if reason:
                    rejected[position] = reason
                else:
                    series_id = _create_series(state, labels)
            assigned.append(series_id)
        if assigned:
            if not state.manifest.sealed_ms:
                state.manifest.sealed_ms = self.now_ms
            state.save_manifest()
        written: dict[int, RecentDeltas] = {}
        computed = self._increments_to_totals(state, assigned, rejected, written)
        if self.histograms:
            computed += self._store_histograms(state, assigned, rejected, written)
        batch = StoredBatch(self.columns, assigned, computed)
        state.put(record_key(records.BATCH, state.sequence), encode_record(batch))
        state.load_batch(state.sequence, batch)
        for name, description in self.descriptions:
            if should_store_metadata(state, name, description):
                descriptions = [*state.descriptions.get(name, ()), description]
                state.descriptions[name] = descriptions[-DESCRIPTIONS_MAX:]
                state.put(records.DESCRIPTIONS + name.encode(), encode_record(state.descriptions[name]))
        return rejected

    def _increments_to_totals(
        self, state: TsdbState, assigned: list[int], rejected: dict[int, str], written: dict[int, RecentDeltas]
    ) -> list[tuple[int, int, float]]:
        """Converts counter increments to totals. Ignores those that were already added, so retries are safe."""
        totals = []
        for position, (reference, time_ms, increment) in enumerate(self.increments):
            series_id = reference if reference > 0 else assigned[~reference]
            if not series_id:  # The series was rejected.
                continue
            increment_id = self.increment_ids[position] if self.increment_ids else 0
            try:
                total = add_delta(state, series_id, time_ms, increment, increment_id, written)
            except LateDelta:
                rejected[~position] = _LATE_DELTA
                continue
            if total is not None:
                totals.append((series_id, *total))
        return totals

    def _store_histograms(
        self, state: TsdbState, assigned: list[int], rejected: dict[int, str], written: dict[int, RecentDeltas]
    ) -> list[tuple[int, int, float]]:
        """Stores the histograms, or the totals of those that are increments. Returns the samples that refer to them."""
        samples = list[tuple[int, int, Histogram]]()
        totals = dict[int, Histogram]()
        for position, (reference, time_ms, histogram, increment_id) in enumerate(self.histograms, len(self.increments)):
            series_id = reference if reference > 0 else assigned[~reference]
            if not series_id:  # The series was rejected.
                continue
            if not increment_id:
                samples.append((series_id, time_ms, histogram))
                continue
            try:
                total = add_delta(state, series_id, time_ms, 0.0, increment_id, written)
            except LateDelta:
                rejected[~position] = _LATE_DELTA
                continue
            if total is not None:
                total_ms, _ = total
                total_histogram = add_histogram_delta(state, series_id, histogram, totals)
                samples.append((series_id, total_ms, total_histogram))
        numbers = state.histograms.append([histogram for _, _, histogram in samples], self.now_ms)
        references = to_references(numbers).tolist()
        return [(series_id, time_ms, value) for (series_id, time_ms, _), value in zip(samples, references, strict=True)]


class AppendExemplars(Command[TsdbState, None], tag="TsdbAppendExemplars"):
    """Adds exemplars, each with the ID of its series. All members must support this command."""

    now_ms: int
    exemplars: list[tuple[int, Exemplar]]

    def apply(self, state: TsdbState) -> None:
        state.exemplars.append(self.exemplars, self.now_ms)


class DropQueueRecords(Command[TsdbState, None], tag="TsdbDropQueueRecords"):
    """Deletes the oldest histograms and exemplars. Each field is the number of the first record to keep."""

    histograms: int
    exemplars: int

    def would_delete_record(self, state: TsdbState) -> bool:
        return self.histograms > state.histograms.totals.first or self.exemplars > state.exemplars.totals.first

    def apply(self, state: TsdbState) -> None:
        state.histograms.drop(self.histograms)
        state.exemplars.drop(self.exemplars)


def should_store_metadata(state: TsdbState, name: str, description: FamilyMetadata) -> bool:
    """Returns whether a metric family's metadata (type, help, unit) is new and within the family limit."""
    stored = state.descriptions.get(name)
    if stored is None:
        return len(state.descriptions) < FAMILIES_MAX
    return description not in stored


class Claim(NamedTuple):
    """A request to make an OTLP stream the owner of all of `series`, or of none."""

    series: tuple[Labels, ...]
    owner: Owner
    replaced: list[int]
    """The streams that the proposer has found to have ended. Any other owner makes the claim fail."""


class ClaimSeries(Command[TsdbState, bool], tag="TsdbClaimSeries"):
    """Stores the owners of series. Returns whether no claim has failed. All members must support this command."""

    claims: list[Claim]
    owners_max: int
    """The number of owners at which further series stay without one."""

    def apply(self, state: TsdbState) -> bool:
        is_granted = True
        for series, owner, replaced in self.claims:
            current_streams = {state.owners[labels].stream for labels in series if labels in state.owners}
            has_other_owner = not current_streams.issubset({owner.stream, *replaced})
            if has_other_owner:
                is_granted = False
            elif current_streams or len(state.owners) < self.owners_max:
                for labels in series:
                    state.owners[make_labels(labels)] = owner
                    state.put(owner_key(labels), encode_record((labels, owner)))
        return is_granted


class BeginBlock(Command[TsdbState, int], tag="TsdbBeginBlock"):
    """Starts a TSDB block and returns its ID. With `freeze`, freezes the head unless a frozen head exists."""

    freeze: bool
    now_ms: int

    def apply(self, state: TsdbState) -> int:
        manifest = state.manifest
        if abandoned := manifest.pending_block:
            first_key = record_key(records.PAGE, abandoned)
            end_key = record_key(records.PAGE, abandoned + 1)
            for key, _ in state.scan(first_key, end_key):
                state.delete(key)
        manifest.pending_block = state.sequence
        if self.freeze and not manifest.frozen_index:
            manifest.frozen_index = state.sequence
            manifest.sealed_ms = self.now_ms
            state.frozen = state.head
            state.head = Head()
            state.set_frozen_series_ids(state.frozen.ids)
        state.save_manifest()
        return state.sequence


class PutBlockPages(Command[TsdbState, None], tag="TsdbPutPages"):
    """Stores consecutive pages of the TSDB block that is being written and is not yet committed."""

    block_id: int
    first_number: int
    pages: list[bytes]

    def apply(self, state: TsdbState) -> None:
        _require_pending_block(state, self.block_id)
        for number, page in enumerate(self.pages, self.first_number):
            state.put(record_key(records.PAGE, self.block_id, number), page)


class CommitBlock(Command[TsdbState, None], tag="TsdbCommitBlock"):
    """Publishes the newly written block and deletes its `sources` blocks or, if none, the frozen head."""

    block: Block
    directory: bytes
    ids: bytes
    sources: list[int]

    def apply(self, state: TsdbState) -> None:
        block = self.block
        manifest = state.manifest
        _require_pending_block(state, block.id)
        stored_ids = {stored.id for stored in state.blocks}
        if not stored_ids.issuperset(self.sources):
            raise CommandRefused("Superseded", "a source block was deleted")
        if self.sources:
            _delete_blocks(state, self.sources)
        else:
            for index in state.batch_indexes:
                if index < manifest.frozen_index:
                    state.delete(record_key(records.BATCH, index))
            state.batch_indexes = [index for index in state.batch_indexes if index > manifest.frozen_index]
            state.frozen = Head()
            manifest.frozen_index = 0
        if block.pages:
            state.put(record_key(records.BLOCK, block.id), encode_record(block))
            state.put(record_key(records.DIRECTORY, block.id), self.directory)
            state.put(record_key(records.BLOCK_IDS, block.id), self.ids)
            state.set_blocks([*state.blocks, block])
        manifest.pending_block = 0
        state.save_manifest()


class DeleteBlocks(Command[TsdbState, None], tag="TsdbDeleteBlocks"):
    """Deletes blocks, and the series, owners and descriptions that no remaining sample refers to.

    Queries run between the steps, and see the series disappear gradually. The epoch changes in the last step, which
    invalidates every ID that was looked up before. The blocks are also deleted in that step: otherwise retention could
    count the series of a deleted block, and delete one more block.
    """

    block_ids: list[int]

    def apply(self, state: TsdbState) -> Steps[None]:
        yield from _delete_unused_owners(state)
        unused = state.series.all_ids()
        unsealed_ids = np.fromiter(state.head.ids | state.frozen.ids, np.int64)
        unused = unused[~np.isin(unused, unsealed_ids)]
        for block in reversed(state.blocks):
            if len(unused) and block.id not in self.block_ids:
                ids_in_block = state.read_series_ids(record_key(records.BLOCK_IDS, block.id))
                unused = unused[~np.isin(unused, ids_in_block)]
                yield
        if len(unused):
            yield from _delete_series(state, unused)
        _delete_blocks(state, self.block_ids)


class SetTargets(Command[TsdbState, None], tag="TsdbSetTargets"):
    """Replaces the list of scrape targets."""

    targets: list[TargetStatus]

    def apply(self, state: TsdbState) -> None:
        state.targets = self.targets
        state.put(records.TARGETS, encode_record(self.targets))


def _create_series(state: TsdbState, labels: Labels) -> int:
    """Stores a new, active series, and returns its ID. The caller must save the manifest."""
    series_id = state.manifest.next_id
    state.manifest.next_id += 1
    state.series.add(series_id, make_labels(labels))
    state.mark_series_active({series_id})
    state.put(record_key(records.SERIES, series_id), encode_record(labels))
    return series_id


def _require_pending_block(state: TsdbState, block_id: int) -> None:
    if state.manifest.pending_block != block_id:
        raise CommandRefused("Superseded", "another block was started")


def _delete_blocks(state: TsdbState, block_ids: list[int]) -> None:
    for block in state.blocks:
        if block.id in block_ids:
            for prefix in (records.BLOCK, records.DIRECTORY, records.BLOCK_IDS):
                state.delete(record_key(prefix, block.id))
            for number in range(block.pages):
                state.delete(record_key(records.PAGE, block.id, number))
    state.set_blocks(block for block in state.blocks if block.id not in block_ids)


def _delete_unused_owners(state: TsdbState) -> Steps[None]:
    """Deletes the owners of series that were deleted earlier, or whose first write failed."""
    for count, labels in enumerate([*state.owners], 1):
        if labels not in state.series.ids:
            del state.owners[labels]
            state.delete(owner_key(labels))
        if count % REMOVALS_PER_STEP == 0:
            yield


def _delete_series(state: TsdbState, ids: Column) -> Steps[None]:
    for start in range(0, len(ids), REMOVALS_PER_STEP):
        part = ids[start : start + REMOVALS_PER_STEP].tolist()
        state.mark_series_inactive(part)
        for series_id in part:
            state.delete(record_key(records.SERIES, series_id))
            if state.totals.pop(series_id, None):
                state.delete(record_key(records.TOTAL, series_id))
                state.delete(record_key(records.RECENT_DELTAS, series_id))
                state.delete(record_key(records.HISTOGRAM_TOTAL, series_id))
        yield
    yield from state.series.remove(ids.tolist())
    previous_ids = state.read_series_ids(records.PREVIOUS_IDS)
    remaining_ids = previous_ids[~np.isin(previous_ids, ids)]
    state.put(records.PREVIOUS_IDS, compress_series_ids(remaining_ids.tolist()))
    names = state.series.postings.get(NAME_LABEL, {})
    for count, family in enumerate([*state.descriptions]):
        if count % REMOVALS_PER_STEP == 0:
            yield
        if not any(family + suffix in names for suffix in _FAMILY_SUFFIXES):
            del state.descriptions[family]
            state.delete(records.DESCRIPTIONS + family.encode())
    state.manifest.epoch += 1
    state.save_manifest()
