"""Returns the disk space of dropped tables, trimmed streams and splits, and on a full disk that of deleted items."""

from contextlib import suppress
from math import inf

from cluster.replica.interface import ReplicaError
from cluster.replica.shards import Shard
from cluster.replica.space_reclaimer import CHECK_INTERVAL_S
from cluster.replica.split_policy import sample_sizes
from runtime.tasks import TaskScope
from services.documents.execution.store import Store
from services.documents.model.keys import ID_BYTES, prefix_end
from services.documents.state import records
from services.documents.state.queries import ReadCounters
from services.documents.state.shard import ItemShard

GARBAGE_BYTES_MIN = 1 << 20
"""The size below which a shard's garbage does not justify a forced compaction."""
SPLIT_GARBAGE_BYTES_MIN = 4 << 20
"""The bytes that a shard may keep after a split. They exceed the samples' error, a block per kind of record."""


def _entry_bytes(shard: Shard[ItemShard]) -> tuple[int, int]:
    """Returns the approximate stored bytes of a shard's entries in existing and in dropped tables and indexes."""
    samples = sample_sizes(shard.state, shard.engine)
    dropped = sum(size for key, size in samples if shard.state.is_dropped(key[:ID_BYTES]))
    return sum(size for _, size in samples) - dropped, dropped


def _stream_bytes(shard: Shard[ItemShard]) -> tuple[int, int]:
    """Returns the approximate stored bytes of a shard's retained and trimmed stream records."""
    retained = trimmed = 0
    for key, size in list(shard.engine.sample_keys(records.CHANGE, prefix_end(records.CHANGE))):
        prefix = key[: len(records.CHANGE) + ID_BYTES]
        stream_id = prefix[len(records.CHANGE) :]
        position = shard.state.load(records.TRIMMED + stream_id, int)  # The position of the last trimmed record.
        if position is not None and key <= records.position_key(prefix, position):
            trimmed += size
        else:
            retained += size
    return retained, trimmed


def _is_mostly_garbage(shard: Shard[ItemShard]) -> bool:
    """Returns whether dropped tables and trimmed streams take most of a shard's space."""
    entries, dropped = _entry_bytes(shard)
    changes, trimmed = _stream_bytes(shard)
    return dropped + trimmed > max(GARBAGE_BYTES_MIN, entries + changes)


def _keeps_other_half(shard: Shard[ItemShard]) -> bool:
    """Returns whether the records that splits have assigned to other shards take a third of a shard's space."""
    state = shard.state
    foreign_bytes = 0
    for prefix in (records.ITEM, *records.LOCAL_INDEXES):
        low, high = state.record_range(prefix)
        for bounds in (prefix, low), (high, prefix_end(prefix)):
            foreign_bytes += sum(size for _, size in shard.engine.sample_keys(*bounds, with_memtables=False))
    first = records.first_position(state.descriptor.first_index)  # The parent keeps all earlier stream records.
    for key, size in shard.engine.sample_keys(records.CHANGE, prefix_end(records.CHANGE), with_memtables=False):
        prefix = key[: len(records.CHANGE) + ID_BYTES]  # A sample between two streams can be this short.
        if prefix < key < records.position_key(prefix, first):
            foreign_bytes += size
    return foreign_bytes > max(SPLIT_GARBAGE_BYTES_MIN, shard.engine.size_bytes // 3)


class ShardSpace:
    """Estimates the undeleted data of this member's shards."""

    def __init__(self, store: Store, scope: TaskScope) -> None:
        self._store = store
        self._scope = scope
        self._live_share = 1.0
        """The undeleted share of the entries in existing tables. All shards of one check use the same value."""
        self._expires_s = -inf
        """The time at which `_live_share` must be measured again."""

    def needs_compaction(self, shard: Shard[ItemShard]) -> bool:
        """Returns whether a compaction is due."""
        # If every node has all shards, the halves of a split share their files, and a compaction would free nothing.
        return _is_mostly_garbage(shard) or (self._store.shards.is_sparse and _keeps_other_half(shard))

    def live_bytes(self, shard: Shard[ItemShard]) -> int:
        """Returns an estimate of a shard's undeleted data. Only the sum of all shards' counters is meaningful."""
        now_s = self._store.clock.monotonic_s()
        if now_s >= self._expires_s:
            self._expires_s = now_s + CHECK_INTERVAL_S / 2
            if self._store.shards.is_sparse:  # The next check uses the result.
                self._scope.spawn(self._measure_remote_shards(), name="live share")
            else:
                self._measure_local_shards()
        entry_bytes, _ = _entry_bytes(shard)
        stream_bytes, _ = _stream_bytes(shard)
        return int(entry_bytes * self._live_share) + stream_bytes

    def _read_sizes(self) -> ReadCounters:
        """Returns the query for the byte counters of all tables and indexes."""
        keys: list[bytes] = []
        for table in self._store.catalog.tables.values():
            if table.status != "DELETING":
                keys += [records.counter_prefix(table, index) + b"b" for index in (None, *table.indexes)]
        return ReadCounters(keys)

    def _set_live_share(self, counted_bytes: int, stored_bytes: int) -> None:
        share = max(0, counted_bytes) / max(1, stored_bytes)
        self._live_share = min(1, share)

    def _measure_local_shards(self) -> None:
        read = self._read_sizes()
        counted = 0
        stored = 0
        for shard in self._store.shards.shards:
            counted += sum(read.answer(shard.state))
            entry_bytes, _ = _entry_bytes(shard)
            stored += entry_bytes
        self._set_live_share(counted, stored)

    async def _measure_remote_shards(self) -> None:
        store = self._store
        read = self._read_sizes()
        counted = 0
        stored = 0
        with suppress(ReplicaError):
            for group, low in store.shards.low_key_by_group.items():
                counted += sum(await store.query(low, read, fresh=False))
                statistics = await store.shards.statistics_of(group)
                stored += statistics.size_bytes
            self._set_live_share(counted, stored)
