"""Keeps the state of a shard before a write, which OpenSearch would search until its next refresh.

The feeder commits every second in any case. Searches read the earlier state if the index has a longer
`refresh_interval`, or if they have the fault `stale`. The node that receives a write first waits for its commit of the
last refresh. The other replicas cannot, so they can show a write that closely follows a refresh.
"""

from typing import Any, NamedTuple

from cluster.pipeline import Pipeline
from cluster.pipeline.faults.rule import STALE
from services.search.catalog.model import Catalog, Index
from services.search.catalog.validation import SHARDS_TOTAL_MAX
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.indexing.feeder import Feeder
from services.search.indexing.local_shard import LocalShard
from services.search.indexing.registry import COMMIT_INTERVAL_S
from services.search.mapping.analysis import is_third_format
from services.search.mapping.settings import refresh_interval_s
from services.search.store.records import Header, index_id_of

COMMIT_WAIT_S = 2.0


class RefreshPoint(NamedTuple):
    """The state of a shard before a write. OpenSearch could have refreshed the shard just then."""

    sequence: int
    taken_s: float
    interval_s: float
    """The `refresh_interval` at that time. Changing it counts as a refresh."""
    snapshot: Snapshot | None
    """None if the shard was empty, or if no search needed the snapshot."""

    @property
    def is_searchable(self) -> bool:
        return self.snapshot is not None or not self.sequence


class RefreshPoints:
    """The earlier states of the local shards."""

    def __init__(self, pipeline: Pipeline, feeder: Feeder, started_ms: int) -> None:
        self.pipeline = pipeline
        self._feeder = feeder
        self._started_ms = started_ms
        self._points: dict[bytes, RefreshPoint] = {}
        """The point of each shard, oldest first."""
        feeder.before_write = self._keep_last_commit

    def __contains__(self, key: bytes) -> bool:
        return key in self._points

    def is_due(self, settings: dict[str, Any], key: bytes) -> bool:
        """Returns whether a write without a refresh must be preceded by `record`."""
        if not self._needs_points(settings):
            return False
        point = self._current(settings, key)
        is_missing = point is None or (not point.is_searchable and self._needs_snapshots(settings))
        return is_missing and self._feeder.is_local(key)

    async def record(self, settings: dict[str, Any], key: bytes, taken_s: float) -> None:
        """Records the state of a shard whose records include all writes that were acknowledged before `taken_s`."""
        header = self._header(key)
        sequence = header.sequence
        snapshot = None
        if sequence and self._needs_snapshots(settings):
            required = header.refreshed if delays_refresh(settings) else sequence
            snapshot = await self._feeder.wait_for(key, required, COMMIT_WAIT_S)
        earlier = self._current(settings, key)
        if earlier is not None and earlier.is_searchable:
            return  # The feeder or another write has recorded it meanwhile.
        if snapshot is not None:
            sequence = snapshot.watermark
        self._add(key, RefreshPoint(sequence, taken_s, _interval_s(settings), snapshot))

    def _keep_last_commit(self, index: Index, shard: LocalShard) -> None:
        """Records the state of a shard whose next changes another node has received."""
        if not delays_refresh(index.settings) or self._current(index.settings, shard.key) is not None:
            return
        is_new = index.created_ms >= self._started_ms and not self._feeder.has_moved_here(shard.key)
        if shard.snapshot is None and not is_new:
            return  # The documents of a restored or rebuilt index may have been searchable before.
        point = RefreshPoint(shard.watermark, self.pipeline.now_s(), _interval_s(index.settings), shard.snapshot)
        self._add(shard.key, point)

    def _add(self, key: bytes, point: RefreshPoint) -> None:
        self._points.pop(key, None)
        self._points[key] = point
        if len(self._points) > SHARDS_TOTAL_MAX:
            oldest_key = next(iter(self._points))
            del self._points[oldest_key]

    def find(self, settings: dict[str, Any], key: bytes) -> RefreshPoint | None:
        """Returns an earlier state of a shard that OpenSearch could still be searching."""
        point = self._current(settings, key)
        if point is None or point.sequence >= self._header(key).sequence:
            return None
        return point

    def release_unused(self, catalog: Catalog) -> None:
        """Releases the snapshots that no search can read again, and with them their files."""
        if not self._points:
            return
        settings_by_id = {index.id: index.settings for index in catalog.indexes.values()}
        for key in list(self._points):
            settings = settings_by_id.get(index_id_of(key))
            if settings is None or not self._needs_points(settings) or self._current(settings, key) is None:
                self._points.pop(key, None)

    def _needs_points(self, settings: dict[str, Any]) -> bool:
        return self.pipeline.fault_injector is not None or delays_refresh(settings)

    def _needs_snapshots(self, settings: dict[str, Any]) -> bool:
        if delays_refresh(settings):
            return True
        injector = self.pipeline.fault_injector
        return injector is not None and injector.has_rule_for(STALE)

    def _header(self, key: bytes) -> Header:
        return self._feeder.records(key).header(key)

    def _current(self, settings: dict[str, Any], key: bytes) -> RefreshPoint | None:
        """Returns a local shard's point, or drops it if an explicit or a periodic refresh has superseded it."""
        point = self._points.get(key)
        if point is None or not self._feeder.is_local(key):
            return None
        is_refreshed = point.sequence < self._header(key).refreshed
        is_expired = self.pipeline.now_s() - point.taken_s >= point.interval_s
        if is_refreshed or is_expired or point.interval_s != _interval_s(settings):
            del self._points[key]
            return None
        return point


def delays_refresh(settings: dict[str, Any]) -> bool:
    """Returns whether an index hides its writes for longer than the feeder takes to commit them."""
    if "refresh_interval" not in settings or not is_third_format(settings):
        return False
    return refresh_interval_s(settings) > COMMIT_INTERVAL_S


def _interval_s(settings: dict[str, Any]) -> float:
    try:
        return refresh_interval_s(settings)
    except SearchError:  # The first two formats accept any value.
        return COMMIT_INTERVAL_S
