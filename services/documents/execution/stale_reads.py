"""Reads for the fault `stale`, which return each recently written item as it was before its latest write.

A stale read is an ordinary read through a `_StaleRecords`, which undoes those writes in the items and index entries.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from heapq import merge
from itertools import groupby
from operator import itemgetter

from cluster.replica.interface import ReplicaError
from runtime.pacing import CooperativeYielder
from services.documents.execution.consistent_reads import wait_for_writes
from services.documents.execution.items import EVENTUAL_WAIT_S_MAX, ItemExecutor, Records
from services.documents.execution.store import Store
from services.documents.expressions.evaluation import evaluation_cost_us
from services.documents.model.items import decode_image
from services.documents.model.keys import ROUTING_BYTES
from services.documents.model.operations import GetItem, RangeRead
from services.documents.model.tables import index_changes, keyspace
from services.documents.state import records
from services.documents.state.recent_writes import RecentWrites

INDEX_ENTRIES_US = 30
"""The estimated time to derive the index entries of a small item before and after a write."""

Overrides = dict[bytes, bytes | None]
"""The earlier values of records, by record key. None means that the record did not exist."""


class StaleReader(ItemExecutor):
    """The executor of one request, whose reads see earlier values of some records."""

    def __init__(self, items: ItemExecutor, overrides: Overrides) -> None:
        super().__init__(items.store, items.batcher, items.coordinator)
        self.overrides = overrides
        self.keys = sorted(overrides)
        self.has_read_stale = False
        """Whether a read has reached one of the overridden records."""

    def records_of(self, stored: Records) -> Records:
        return _StaleRecords(stored, self)

    def visible_item(self, key: bytes, stored: bytes | None) -> bytes | None:
        record_key = records.ITEM + key
        if record_key not in self.overrides:
            return stored
        self.has_read_stale = True
        return self.overrides[record_key]


class _StaleRecords:
    """The records of a shard, with a reader's overrides."""

    def __init__(self, state: Records, reader: StaleReader) -> None:
        self._state = state
        self._reader = reader

    def get(self, key: bytes) -> bytes | None:
        if key not in self._reader.overrides:
            return self._state.get(key)
        self._reader.has_read_stale = True
        return self._reader.overrides[key]

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        overrides = self._reader.overrides
        keys = self._reader.keys
        keys_in_range = keys[bisect_left(keys, low) : bisect_left(keys, high)]
        # These keys are merged in because a record that has since been deleted is missing from `current`.
        overridden = [(key, b"") for key in keys_in_range]
        if reverse:
            overridden.reverse()
        current = self._state.scan(low, high, reverse=reverse)
        merged = merge(overridden, current, key=itemgetter(0), reverse=reverse)
        for key, versions in groupby(merged, itemgetter(0)):
            if key in overrides:
                value = self.get(key)
            else:
                _, value = next(versions)
            if value is not None:
                yield key, value


class WriteHistory:
    """Records the writes that this member's replicas apply, and creates the executors of stale reads."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._writes = RecentWrites()

    def set_recording(self, is_recording: bool) -> None:
        """Starts or stops recording. A split or a snapshot replaces a shard's state, which then needs another call."""
        wanted = self._writes if is_recording else None
        for shard in self._store.shards.by_group.values():
            if shard.state.recent_writes is not wanted:
                shard.state.recent_writes = wanted
                self._writes.clear()  # It may lack later writes of the same items.

    async def stale_reader(self, items: ItemExecutor, reads: Sequence[GetItem | RangeRead]) -> StaleReader:
        """Returns an executor for a request's eventually consistent reads."""
        # Without the wait, the result would depend on the lag of this member and of the global indexes.
        with suppress(ReplicaError, TimeoutError):
            async with asyncio.timeout(EVENTUAL_WAIT_S_MAX):
                for table_id in dict.fromkeys(read.table.id for read in reads):
                    await wait_for_writes(self._store, items.coordinator, table_id)
        overrides: Overrides = {}
        for read in reads:
            if isinstance(read, RangeRead):
                overrides |= await self._range_overrides(read)
            elif (change := self._writes.get(read.key, self._store.now_ms())) is not None:
                overrides[records.ITEM + read.key] = change.old
        return StaleReader(items, overrides)

    async def _range_overrides(self, read: RangeRead) -> Overrides:
        index = read.index
        space = keyspace(read.index)
        uses_table_partitions = index is None or index.is_local
        prefix = read.table.id
        if not read.is_scan and len(read.ranges) == 1 and uses_table_partitions:
            range_start, _ = read.ranges[0]
            prefix = range_start[:ROUTING_BYTES]  # Only the writes to this partition matter.
        overrides: Overrides = {}
        yielder = CooperativeYielder()
        for item_key, change in self._writes.with_prefix(prefix, self._store.now_ms()):
            undone = [(item_key, change.old)]
            if index is not None:
                undone = index_changes(read.table, index, decode_image(change.new), decode_image(change.old))
                image_bytes = len(change.old or b"") + len(change.new or b"")
                await yielder.record_work(INDEX_ENTRIES_US + evaluation_cost_us(1, image_bytes))
            for start, end in read.ranges:
                overrides.update((space + key, entry) for key, entry in undone if start <= key < end)
            await yielder.record_work(len(read.ranges))
            if read.fetches_items:
                overrides[records.ITEM + item_key] = change.old
        return overrides
