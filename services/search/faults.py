"""The state behind the request faults `partial` and `stale`. `api/faults.py` declares the faults."""

from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from cluster.pipeline import Pipeline
from cluster.pipeline.faults.rule import STALE, FaultKind
from runtime.durations import parse_duration
from services.search.catalog.model import Index
from services.search.catalog.validation import SHARDS_TOTAL_MAX
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.indexing.feeder import Feeder
from services.search.store.records import Header

REJECTED = "rejected_execution_exception"
REFRESH_INTERVAL_S = 1.0
"""OpenSearch's default for `index.refresh_interval`."""
COMMIT_WAIT_S = 2.0


def rejected_execution(pool: str) -> SearchError:
    """Returns the error of a thread pool whose queue is full."""
    executor = f"OpenSearchThreadPoolExecutor[name = orrery/{pool}]"
    return SearchError(REJECTED, f"rejected execution of TimedRunnable on {executor}", 429)


@dataclass(slots=True)
class CallFaults:
    """A request's fault and the facts for its hints. A request has one only while the pipeline has an injector."""

    kind: FaultKind | None
    effective_kinds: set[FaultKind] = field(default_factory=set)
    """The faults, among `partial` and `stale`, that have changed the result or could have."""
    has_generated_ids: bool = False
    result: Any = None
    """The response of an applied bulk request."""
    indexes: dict[str, Index] = field(default_factory=dict)
    """The indexes that the request searches, by name."""
    has_timeout: bool = False

    def offer(self, kind: FaultKind) -> bool:
        """Records that a fault can have an effect at this point, and returns whether the request has that fault."""
        self.effective_kinds.add(kind)
        return self.kind == kind


class RefreshPoint(NamedTuple):
    """The state of a shard before a write. OpenSearch could have refreshed the shard just then."""

    sequence: int
    taken_s: float
    snapshot: Snapshot | None
    """None if the shard was empty, or if no `stale` rule existed."""

    @property
    def is_searchable(self) -> bool:
        return self.snapshot is not None or not self.sequence


class RefreshPoints:
    """The states to which `stale` can return the local shards that this node has written while it had an injector."""

    def __init__(self, pipeline: Pipeline, feeder: Feeder) -> None:
        self.pipeline = pipeline
        self._feeder = feeder
        self._points: dict[bytes, RefreshPoint] = {}
        """The point of each shard, oldest first. Those of deleted shards remain until newer ones displace them."""

    def is_due(self, index: Index, key: bytes) -> bool:
        """Returns whether a write without a refresh must be preceded by `record`."""
        point = self._current(index, key)
        is_missing = point is None or (not point.is_searchable and self._needs_snapshots())
        return is_missing and self._feeder.is_local(key)

    async def record(self, key: bytes, taken_s: float) -> None:
        """Records the state of a shard whose records include all writes that were acknowledged before `taken_s`."""
        sequence = self._header(key).sequence
        snapshot = None
        if sequence and self._needs_snapshots():
            snapshot = await self._feeder.wait_for(key, sequence, COMMIT_WAIT_S)
        if snapshot is not None:
            sequence = snapshot.watermark
        self._points.pop(key, None)
        self._points[key] = RefreshPoint(sequence, taken_s, snapshot)
        if len(self._points) > SHARDS_TOTAL_MAX:
            oldest_key = next(iter(self._points))
            del self._points[oldest_key]

    def find(self, index: Index, key: bytes) -> RefreshPoint | None:
        """Returns an earlier state of a shard that OpenSearch could still be searching."""
        point = self._current(index, key)
        if point is None or point.sequence >= self._header(key).sequence:
            return None
        return point

    def release_if_unused(self) -> None:
        """Releases the snapshots, and with them their files, once the rules are gone."""
        if self.pipeline.fault_injector is None:
            self._points.clear()

    def _needs_snapshots(self) -> bool:
        injector = self.pipeline.fault_injector
        return injector is not None and injector.has_rule_for(STALE)

    def _header(self, key: bytes) -> Header:
        return self._feeder.records(key).header(key)

    def _current(self, index: Index, key: bytes) -> RefreshPoint | None:
        """Returns a local shard's point, unless an explicit or a periodic refresh has superseded it."""
        point = self._points.get(key)
        if point is None or not self._feeder.is_local(key):
            return None
        is_refreshed = point.sequence < self._header(key).refreshed
        is_expired = self.pipeline.now_s() - point.taken_s >= _refresh_interval_s(index)
        return None if is_refreshed or is_expired else point


def _refresh_interval_s(index: Index) -> float:
    interval = index.settings.get("refresh_interval")
    if interval == "-1":
        return inf
    if not isinstance(interval, str):
        return REFRESH_INTERVAL_S
    try:
        return parse_duration(interval) / 1e9
    except ValueError:
        return REFRESH_INTERVAL_S
