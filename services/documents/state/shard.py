"""The state of an item shard, and the write path that keeps items, indexes, streams and counters consistent."""

from array import array
from collections.abc import Callable, Iterator
from typing import Any, cast
from zlib import crc32

from cluster.replica.range_state import RangeState, Split
from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordEngine
from services.documents.model.items import decode_image, stored_size
from services.documents.model.keys import ID_BYTES, ROUTING_BYTES, prefix_end
from services.documents.model.tables import Table, index_changes, keyspace
from services.documents.state import records
from services.documents.state.recent_writes import RecentWrites
from services.documents.state.records import (
    CatalogSummary,
    Change,
    IndexChange,
    Lock,
    RecordT,
    Transaction,
    first_position,
    position_key,
)

VERSION_BUCKETS = 1 << 14
_DROPPED = encode_record(None)


class ItemShard(RangeState):
    """The items, index entries and transaction records of one range of routing keys."""

    partitioned_prefixes = (records.ITEM, *records.LOCAL_INDEXES, records.LOCK, records.DECISION)
    routing_key_bytes = ROUTING_BYTES

    def __init__(self, engine: RecordEngine) -> None:
        super().__init__(engine)
        self.tables: dict[bytes, Table | None] = {
            key[1:]: decode_record(value, cast("Any", Table | None))
            for key, value in self.scan_prefix(records.DEFINITION)
        }
        """The table definitions by ID. None marks a dropped table or index."""
        self.summary = self.load(records.SUMMARY, CatalogSummary) or CatalogSummary()
        self.locks = {key[1:]: decode_record(value, Lock).transaction for key, value in self.scan_prefix(records.LOCK)}
        """The transaction that holds each locked key."""
        self._versions = array("Q", [self.index]) * VERSION_BUCKETS
        """The version of each bucket of item keys. See `version`."""
        self._position = 0
        """The last position that the current command has used for an index change or a stream record."""
        self.on_index_change: Callable[[], None] = lambda: None
        """A callback that wakes the task that delivers index changes. It must not change the state."""
        self.recent_writes: RecentWrites | None = None
        """The record of writes for the fault `stale`, while it is kept. No command may read it."""

    def on_split(self, split: Split, *, is_child: bool) -> None:
        if is_child:
            for prefix in (records.OUTBOX, records.CHANGE, records.TRIMMED, records.COUNTER):
                self.delete_prefix(prefix)

    def begin_command(self, index: int) -> None:
        super().begin_command(index)
        self._position = first_position(index)

    # Reading

    def get(self, key: bytes) -> bytes | None:
        """Returns a record. A command sees its own puts and deletions, because a batch can write one key twice."""
        return self._writes[key] if key in self._writes else RangeState.get(self, key)

    def load(self, key: bytes, kind: type[RecordT]) -> RecordT | None:
        stored = self.get(key)
        return None if stored is None else decode_record(stored, kind)

    def scan_prefix(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(prefix, prefix_end(prefix))

    def is_dropped(self, identifier: bytes) -> bool:
        if identifier in self.tables:
            return self.tables[identifier] is None
        return self.summary.is_dropped(identifier)

    def obsolete_keys(self, summary: CatalogSummary) -> list[bytes]:
        """Returns the keys of the definitions, tombstones and counters of the IDs that `summary` shows as dropped."""
        keys = [records.DEFINITION + identifier for identifier in self.tables]
        keys += [key for key, _ in self.scan_prefix(records.COUNTER)]
        return [key for key in keys if summary.is_dropped(key[1 : 1 + ID_BYTES])]

    def version(self, key: bytes) -> int:
        """Returns a local value that changes whenever the item is written or deleted, and occasionally otherwise."""
        return self._versions[crc32(key) % VERSION_BUCKETS]

    def has_committed(self, transaction: Transaction) -> bool | None:
        """Returns the decision for a transaction whose home key this shard owns, or None if there is none."""
        decision = self.load(records.DECISION + transaction.home, records.Decision)
        if decision is not None and decision.transaction.id == transaction.id:
            return True
        is_aborted = self.get(records.DECISION + transaction.home + transaction.id) is not None
        return False if is_aborted else None

    def undelivered(self) -> Iterator[IndexChange]:
        """Yields the index changes in the outbox, oldest first."""
        delivered = self.load(records.DELIVERED, int) or 0
        start = position_key(records.OUTBOX, delivered + 1)
        return (decode_record(value, IndexChange) for _, value in self.scan(start, prefix_end(records.OUTBOX)))

    def pauses(self) -> dict[bytes, int]:
        """Returns the expiry time in milliseconds of each backup's pause."""
        return self.load(records.PAUSES, dict[bytes, int]) or {}

    # For commands

    def store(self, key: bytes, value: object) -> None:
        self.put(key, encode_record(value))

    def delete_prefix(self, prefix: bytes) -> None:
        self.delete_range(prefix, prefix_end(prefix))

    def check_paused(self, now_ms: int) -> bool:
        """Returns whether a backup is running. Otherwise it removes expired pauses, which invalidates their backups."""
        pauses = self.pauses()
        if any(now_ms < until_ms for until_ms in pauses.values()):
            return True
        if pauses:
            self.delete(records.PAUSES)
        return False

    def needs_definition(self, table: Table) -> bool:
        """Returns whether the definition is newer than the shard's. A dropped table is never installed again."""
        installed = self.tables.get(table.id)
        if installed is None:
            return not self.is_dropped(table.id)
        return installed.version < table.version

    def install(self, table: Table) -> None:
        if self.needs_definition(table):
            self.tables[table.id] = table
            self.store(records.DEFINITION + table.id, table)

    def drop(self, identifier: bytes) -> None:
        """Deletes the entries of a table or global index, and rejects later writes to it."""
        self.tables[identifier] = None
        self.put(records.DEFINITION + identifier, _DROPPED)
        for prefix in (records.ITEM, *records.LOCAL_INDEXES):
            self.delete_prefix(prefix + identifier)

    def lock(self, key: bytes, lock: Lock) -> None:
        self.locks[key] = lock.transaction
        self.store(records.LOCK + key, lock)

    def unlock(self, key: bytes) -> None:
        del self.locks[key]
        self.delete(records.LOCK + key)

    def write_entry(self, key: bytes, counters: bytes, old: bytes | None, new: bytes | None) -> None:
        """Replaces an item or an index entry, and updates the counters of its table or index."""
        if new is None:
            self.delete(key)
        else:
            self.put(key, new)
        if (old is None) != (new is None):
            self.add(counters + b"c", -1 if new is None else 1)
        if growth := stored_size(new) - stored_size(old):
            self.add(counters + b"b", growth)

    def write_item(self, table: Table, key: bytes, change: Change) -> None:
        """Replaces an item, and records the change in its indexes and its stream."""
        old = change.old
        new = change.new
        if old == new:
            return
        self._versions[crc32(key) % VERSION_BUCKETS] = self.sequence
        self.write_entry(records.ITEM + key, records.COUNTER + table.id, old, new)
        if self.recent_writes is not None:
            self.recent_writes.record(key, change)
        if table.indexes:
            self._update_indexes(table, old, new)
        if table.stream_view:
            stream_prefix = records.CHANGE + records.stream_id(table)
            self.store(position_key(stream_prefix, self._next_position()), change)

    def _update_indexes(self, table: Table, old: bytes | None, new: bytes | None) -> None:
        before = decode_image(old)
        after = decode_image(new)
        for index in table.indexes:
            for key, entry in index_changes(table, index, before, after):
                if index.is_local:
                    record = keyspace(index) + key
                    self.write_entry(record, records.counter_prefix(table, index), self.get(record), entry)
                elif index.status != "DELETING":
                    self.enqueue_index_change(key, entry)

    def enqueue_index_change(self, key: bytes, entry: bytes | None) -> None:
        position = self._next_position()
        self.store(position_key(records.OUTBOX, position), IndexChange(position, key, entry))
        self.on_index_change()

    def _next_position(self) -> int:
        self._position += 1
        return self._position
