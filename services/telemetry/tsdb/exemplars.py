"""Writes and reads exemplars. They have no index: a query reads the records since the start of its time range."""

from collections.abc import Sequence

from cluster.replica.batching import split_batches
from cluster.replica.group_commit import Batcher
from cluster.replica.state import StateReplica
from runtime import Clock
from runtime.pacing import CooperativeYielder
from services.telemetry.series import Exemplar, Labels
from services.telemetry.tsdb.commands import AppendExemplars
from services.telemetry.tsdb.labels import labels_size_bytes
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.writer import AHEAD_MS_MAX, WriteResult

EXEMPLAR_LABELS_MAX = 16
EXEMPLAR_LABEL_BYTES_MAX = 1024
TRACE_LABELS = ("span_id", "trace_id")
"""The labels that an exemplar keeps if it exceeds a limit."""
QUERY_EXEMPLARS_MAX = 20_000
BARRIER_TIMEOUT_S = 2.0
REMEMBERED_MAX = 100_000
"""The number of written exemplars that a process remembers. Exporters and targets resend an unchanged exemplar."""
_EXEMPLAR_BYTES = 256
"""The size that an exemplar counts for in a command, besides its labels."""
_EXEMPLAR_COST_US = 5
_RECORD_COST_US = 50

_Item = tuple[int, Exemplar]


class ExemplarStore:
    """The exemplars of the series in a time-series store. `batcher.run` must be running."""

    def __init__(self, shard: StateReplica[TsdbState], clock: Clock) -> None:
        self._shard = shard
        self._clock = clock
        self._written: set[bytes] = set()
        """The digests of recently written items."""
        self.batcher = Batcher[list[_Item], None](self._commit)

    async def write(self, exemplars: Sequence[tuple[Labels, Exemplar]]) -> WriteResult:
        """Returns once the valid exemplars are durable. Their series must exist. Raises ReplicaError."""
        result = WriteResult()
        items = list[_Item]()
        pacer = CooperativeYielder()
        newest_ms = int(self._clock.wall_s() * 1000) + AHEAD_MS_MAX
        has_passed_barrier = False
        for series, exemplar in exemplars:
            await pacer.record_work(_EXEMPLAR_COST_US)
            if _is_oversized(exemplar.labels):
                trace_labels = tuple((name, value) for name, value in exemplar.labels if name in TRACE_LABELS)
                exemplar = exemplar._replace(labels=trace_labels)  # noqa: PLW2901
                limits = f"{EXEMPLAR_LABELS_MAX} labels or {EXEMPLAR_LABEL_BYTES_MAX} bytes"
                if not exemplar.labels or _is_oversized(exemplar.labels):
                    result.reject("too_large", f"an exemplar exceeds {limits}")
                    continue
                result.reject("labels_removed", f"an exemplar exceeds {limits}, and keeps only its trace and span IDs")
            if not has_passed_barrier and series not in self._shard.state.series.ids:
                # Another member may have just created the series.
                await self._shard.replica.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
                has_passed_barrier = True
            series_id = self._shard.state.series.ids.get(series)
            if series_id is None:
                result.reject("unknown_series", "the series of an exemplar has no samples")
            elif not 0 <= exemplar.time_ms <= newest_ms:
                result.reject("invalid_time", f"an exemplar is before 1970 or over {AHEAD_MS_MAX // 1000} s ahead")
            elif exemplar.digest(series_id) not in self._written:
                items.append((series_id, exemplar))
        for part in split_batches(items, size=_size_bytes):
            await self.batcher.submit(part, sum(map(_size_bytes, part)))
        return result

    async def _commit(self, parts: list[list[_Item]]) -> list[None]:
        items = [item for part in parts for item in part]
        await self._shard.propose(AppendExemplars(int(self._clock.wall_s() * 1000), items))
        if len(self._written) > REMEMBERED_MAX:
            self._written.clear()
        self._written.update(exemplar.digest(series_id) for series_id, exemplar in items)
        return [None] * len(parts)

    async def select(self, ids: set[int], start_ms: int, end_ms: int) -> tuple[dict[Labels, list[Exemplar]], bool]:
        """Returns the distinct exemplars of series in an inclusive time range, and whether that is all of them.

        Above QUERY_EXEMPLARS_MAX, it returns those that arrived last.
        """
        if not ids:
            return {}, True
        by_series: dict[Labels, list[Exemplar]] = {}
        seen = set[bytes]()
        pacer = CooperativeYielder()
        totals = self._shard.state.exemplars.totals
        for number in reversed(range(totals.first, totals.next)):
            state = self._shard.state
            record = state.exemplars.read_record(number)
            if record is None:
                break
            received_ms, items = record
            if received_ms + AHEAD_MS_MAX < start_ms:
                break
            for series_id, exemplar in items:
                if series_id not in ids or not start_ms <= exemplar.time_ms <= end_ms:
                    continue
                labels = state.series.labels.get(series_id)
                digest = exemplar.digest(series_id)
                if not labels or digest in seen:
                    continue
                if len(seen) == QUERY_EXEMPLARS_MAX:
                    return by_series, False
                seen.add(digest)
                by_series.setdefault(labels, []).append(exemplar)
            await pacer.record_work(_RECORD_COST_US + _EXEMPLAR_COST_US * len(items))
        return by_series, True


def _is_oversized(labels: Labels) -> bool:
    return len(labels) > EXEMPLAR_LABELS_MAX or labels_size_bytes(labels) > EXEMPLAR_LABEL_BYTES_MAX


def _size_bytes(item: _Item) -> int:
    _, exemplar = item
    return _EXEMPLAR_BYTES + labels_size_bytes(exemplar.labels)
