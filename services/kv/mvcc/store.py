"""The multi-version key-value store.

Every write creates an immutable record. The engine stores records by revision (record key -> serialized KeyValue), and
the in-memory index maps each key to the keys of its records. Live keys and deleted keys with history are in separate
trees. Reads at the current revision, by far the most common, use only the first, which also answers counts.

Compaction has two phases. Logically it just sets `compact_revision`, before which nothing can be read. Physically,
`reclaim_history` removes the garbage incrementally. Its timing differs between replicas and must not be observable, so
everything that is exported (snapshots, hashes) skips logically compacted records.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import Protocol

import msgspec

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.kv.errors import COMPACTED, FUTURE_REVISION, TIMED_OUT, RequestRejected
from services.kv.mvcc.history import KeyHistory
from services.kv.mvcc.leases import LeaseTable
from services.kv.mvcc.revision import (
    is_tombstone,
    main_revision,
    record_key,
    record_keys,
    revision_start_key,
    tombstone_key,
    tombstone_keys,
)
from services.kv.mvcc.wire import (
    KEY_VALUE_CREATE_REVISION,
    KEY_VALUE_KEY,
    KEY_VALUE_MOD_REVISION,
    KEY_VALUE_VERSION,
    encode_field,
    encode_value_fields,
    key_of_record,
    varint,
)
from storage.engine import EngineReader, Snapshot
from structures.btree import BTree

FIRST_REVISION = 1
"""The revision of an empty store, as in etcd."""
DELETED_AT_ONCE = 500
"""The number of keys that a range deletion removes in one step, which takes about a millisecond."""
PRUNE_BATCH_RECORDS_MAX = 1000
"""The maximum number of one key's obsolete records that compaction removes in one step."""


class RecordStorage(EngineReader, Protocol):
    """The record storage: an in-memory engine, or a view of an on-disk one (`services.kv.backend`).

    Records are added in key order. They are deleted only by `MvccStore.reclaim_history`, between applied batches.
    """

    def put(self, key: bytes, value: bytes) -> None: ...

    def append(self, keys: list[bytes], values: list[bytes]) -> None:
        """Adds several records, which must be in key order."""

    def delete(self, key: bytes) -> None: ...

    def snapshot(self) -> Snapshot:
        """Returns a point-in-time snapshot of the records."""

    @property
    def size_bytes(self) -> int:
        """The approximate size of the record storage in bytes."""

    def used_bytes(self, pairs: int) -> int:
        """Returns the approximate storage size in bytes. `pairs` is the number of live records."""

    async def flush(self) -> None:
        """Frees the memory of removed records. Raises OSError."""

    async def compact(self) -> None:
        """Frees all space of removed records, possibly by rewriting everything. Raises OSError."""


class KvChange(msgspec.Struct, frozen=True, gc=False):
    """One applied write, as delivered to watchers."""

    revision: int
    key: bytes
    record_key: bytes
    record: bytes
    """The serialized KeyValue as it is stored. For a deletion, it holds only the key."""

    @property
    def is_delete(self) -> bool:
        return is_tombstone(self.record_key)


class MvccStore:
    """Keys and values with their revision history. All calls are synchronous, and must not be interleaved."""

    def __init__(self, engine: RecordStorage, leases: LeaseTable) -> None:
        self.engine = engine
        self.leases = leases
        self.revision = FIRST_REVISION
        self.compact_revision = -1
        """The revision below which reads are rejected, or -1 if the store was never compacted."""
        self.live: BTree[bytes, KeyHistory] = BTree()
        """The revision history of each key that currently exists."""
        self.dead: BTree[bytes, KeyHistory] = BTree()
        """The index of deleted keys: those that have a history but do not currently exist."""
        self.reclaimed_to = revision_start_key(0)
        """The storage engine key before which all compacted records have been removed."""
        self.pins: dict[int, int] = {}
        """The revisions pinned against reclamation, with their reference counts."""
        self.is_replaced = False
        """Whether a snapshot has replaced this store, so that its engine may be closed at any time."""

    # ---- reading

    def check_revision(self, revision: int, current: int) -> int:
        """Validates a client's `revision` and returns the one to read at; 0 or less means `current`. Raises
        RequestRejected.
        """
        if revision > current:
            raise RequestRejected(FUTURE_REVISION)
        if revision <= 0:
            return current
        if revision < self.compact_revision:
            raise RequestRejected(COMPACTED)
        return revision

    def key_history(self, key: bytes) -> KeyHistory | None:
        """Returns the index entry of a live or deleted key, or None."""
        return self.live.get(key) or self.dead.get(key)

    def live_record(self, key: bytes) -> bytes | None:
        """Returns the newest record of a live key, or None."""
        history = self.live.get(key)
        return None if history is None else self.get_record(history.records[-1])

    def get_record(self, key: bytes) -> bytes:
        """Returns the record stored under an engine key, which the caller must have found in the key index."""
        if self.is_replaced:
            raise RequestRejected(TIMED_OUT)
        record = self.engine.get(key)
        assert record is not None, f"the index names a record that the engine does not have: {key.hex()}"
        return record

    # ---- writing

    def begin_transaction(self) -> "WriteTransaction":
        """Starts a write transaction, which the caller must commit before any other access to the store."""
        return WriteTransaction(self)

    # ---- compaction

    def compact(self, revision: int) -> None:
        """Logically discards all history before `revision`. O(1). Raises RequestRejected."""
        if revision <= self.compact_revision:
            raise RequestRejected(COMPACTED)
        if revision > self.revision:
            raise RequestRejected(FUTURE_REVISION)
        self.compact_revision = revision

    @property
    def has_garbage(self) -> bool:
        return self.reclaimed_to < revision_start_key(self.compact_revision)

    @property
    def _reclaimable_revision(self) -> int:
        """The revision up to which history may be reclaimed: the minimum of the compacted and all pinned revisions."""
        return min(self.compact_revision, *self.pins) if self.pins else self.compact_revision

    def reclaim_history(self, limit: int) -> bool:
        """Removes compacted history, visiting at most `limit` records. Returns whether there is more to do.

        Each record in the compacted range is visited once, and the records that it made obsolete are found through its
        key.
        """
        revision = self._reclaimable_revision
        target = revision_start_key(revision)
        if self.reclaimed_to >= target:
            return False
        end = revision_start_key(revision + 1)
        visited = list(islice(self.engine.scan(self.reclaimed_to, end), limit))
        removed = 0
        for key, record in visited:
            if self.engine.get(key) is not None:  # Pruning for an earlier record may have removed this one.
                removed += self._prune_history(key_of_record(record), revision)
                if removed > limit:
                    self.reclaimed_to = min(key + b"\0", target)
                    return True
        if len(visited) < limit:
            # A tombstone at the compacted revision itself stays until the next compaction, which starts there.
            self.reclaimed_to = target
            return False
        last_key, _ = visited[-1]
        self.reclaimed_to = min(last_key + b"\0", target)
        return self.reclaimed_to < target

    def _prune_history(self, key: bytes, revision: int) -> int:
        """Removes the records of a key that a compaction at `revision` makes obsolete, and returns their number."""
        history = self.key_history(key)
        assert history is not None, "a record whose key is not in the index"
        # The remainder of a very long history is reached through its later records.
        obsolete_count = min(history.first_retained_position(revision), PRUNE_BATCH_RECORDS_MAX)
        for record in history.records[:obsolete_count]:
            self.engine.delete(record)
        del history.records[:obsolete_count]
        if not history.records:
            self.dead.delete(key)
        return obsolete_count

    @property
    def used_bytes(self) -> int:
        """The approximate bytes in use, assuming one record per key and one per uncompacted revision."""
        if self.compact_revision < 0:
            return self.engine.size_bytes
        return self.engine.used_bytes(len(self.live) + len(self.dead) + self.revision - self.compact_revision)

    # ---- export and import

    def pin_revision(self, revision: int = -1) -> None:
        """Protects data at `revision` or later from compaction until `unpin_revision`. The default, -1, protects all
        data.
        """
        self.pins[revision] = self.pins.get(revision, 0) + 1

    def unpin_revision(self, revision: int = -1) -> None:
        self.pins[revision] -= 1
        if not self.pins[revision]:
            del self.pins[revision]

    def survives_compaction(self, key: bytes, record: bytes, compact_revision: int) -> bool:
        """Returns whether a compaction at `compact_revision`, no earlier than the last compaction, keeps a record."""
        if main_revision(key) > compact_revision:
            return True
        history = self.key_history(key_of_record(record))
        assert history is not None, "a record whose key is not in the index"
        first_retained = history.first_retained_position(compact_revision)
        return first_retained < len(history.records) and key >= history.records[first_retained]

    def init_revisions(self, revision: int, compact_revision: int) -> None:
        """Sets the revisions of an empty store that is about to be filled by `load_record`."""
        assert self.revision == FIRST_REVISION
        assert len(self.live) == 0
        self.revision = revision
        self.compact_revision = compact_revision
        self.reclaimed_to = revision_start_key(compact_revision)

    def load_record(self, key: bytes, record: bytes) -> None:
        """Adds a record from a snapshot. Records must be added in order. Raises ValueError for an invalid one."""
        self.index_record(key, record)
        self.engine.put(key, record)

    def restore_revisions(self, revision: int, compact_revision: int, reclaimed_to: bytes = b"") -> None:
        """Sets the revisions of a store whose engine has records but whose index is not built yet.

        `reclaimed_to` is the record key at which the deletion of compacted records resumes; empty means the beginning.
        """
        self.init_revisions(revision, compact_revision)
        self.reclaimed_to = reclaimed_to

    def index_record(self, name: bytes, record: bytes) -> None:
        """Adds a record to the index only. Records must be added in order. Raises ValueError for an invalid one."""
        pair = KeyValue.FromString(record)
        self.index_parsed_record(name, pair.key, pair.create_revision, pair.version, pair.lease)

    def index_parsed_record(self, name: bytes, key: bytes, create_revision: int, version: int, lease: int) -> None:
        """Indexes the parsed record with engine key `name`. Raises ValueError if it is invalid or out of order."""
        if not key or main_revision(name) > self.revision:
            raise ValueError("a record has no key, or a future revision")
        history = self.key_history(key)
        if history is None:
            history = KeyHistory()
        elif history.records[-1] >= name:
            raise ValueError("records out of order")
        was_live = history.is_live
        history.records.append(name)
        if is_tombstone(name):
            history.create_revision = history.version = history.lease = 0
            if was_live:
                self.live.delete(key)
            self.dead.set(key, history)
            return
        history.create_revision = create_revision
        history.version = version
        history.lease = lease
        if not was_live:
            self.dead.delete(key)
            self.live.set(key, history)

    def attach_leases(self, keys: Iterable[bytes]) -> None:
        """Attaches each of `keys` to its lease, if it has one. Call it after all records are loaded."""
        for key in keys:
            history = self.live.get(key)
            if history is not None and history.lease and self.leases.get(history.lease) is not None:
                self.leases.attach_key(history.lease, key)


class WriteTransaction:
    """A group of writes that share one main revision. Each is immediately visible in the store's key index."""

    __slots__ = ("changes", "dead", "live", "main", "store")

    def __init__(self, store: MvccStore) -> None:
        self.store = store
        self.live = store.live
        self.dead = store.dead
        self.main = store.revision + 1
        """The main revision of the transaction's writes, which is the store's revision plus 1."""
        self.changes: list[KvChange] = []

    @property
    def revision(self) -> int:
        """The revision that reads in this transaction see: the store's until the first write, then the new one."""
        return self.main if self.changes else self.main - 1

    @property
    def bound(self) -> bytes:
        """The engine key of the next write, which sorts after everything written so far."""
        return record_key(self.main, len(self.changes))

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Writes a key. The lease, when not 0, must exist."""
        self._index_put(record_key(self.main, len(self.changes)), key, encode_value_fields(value, lease), lease)
        written = self.changes[-1]
        self.store.engine.put(written.record_key, written.record)

    def put_batch(self, puts: Sequence[tuple[bytes, bytes]]) -> None:
        """Writes keys without leases, each at its own revision, like separate transactions.

        It must be the transaction's first write. Each item is a key and the encoded protobuf fields of its value.
        """
        mains = range(self.main, self.main + len(puts))
        names = record_keys(mains)
        for main, name, (key, fields) in zip(mains, names, puts, strict=True):
            self.main = main
            self._index_put(name, key, fields, 0)
        self.store.engine.append(names, [change.record for change in self.changes])

    def _index_put(self, name: bytes, key: bytes, fields: bytes, lease: int) -> None:
        """Updates the index and the change list for a put, without storing its record."""
        main = self.main
        store = self.store
        new_history = KeyHistory()
        history = self.live.setdefault(key, new_history)
        if history is new_history:
            deleted_history = self.dead.delete(key) if len(self.dead) else None
            if deleted_history is not None:
                history = deleted_history
                self.live.set(key, history)
            history.create_revision = main
        history.version += 1
        revision = varint(main)
        # Same bytes as KeyValue's own serialization, which is three times slower.
        record = b"".join(
            (
                KEY_VALUE_KEY,
                varint(len(key)),
                key,
                KEY_VALUE_CREATE_REVISION,
                revision if history.create_revision == main else varint(history.create_revision),
                KEY_VALUE_MOD_REVISION,
                revision,
                KEY_VALUE_VERSION,
                varint(history.version),
                fields,
            )
        )
        history.records.append(name)
        if history.lease != lease:
            if history.lease:
                store.leases.detach_key(history.lease, key)
            if lease:
                store.leases.attach_key(lease, key)
            history.lease = lease
        self.changes.append(KvChange(main, key, name, record))

    def delete(self, key: bytes) -> bool:
        """Deletes a key, and returns whether the key existed."""
        store = self.store
        history = self.live.delete(key)
        if history is None:
            return False
        history = self.mutable_history(history)
        self.dead.set(key, history)
        name = tombstone_key(self.main, len(self.changes))
        record = encode_field(KEY_VALUE_KEY, key)
        store.engine.put(name, record)
        history.records.append(name)
        if history.lease:
            store.leases.detach_key(history.lease, key)
        history.create_revision = history.version = history.lease = 0
        self.changes.append(KvChange(self.main, key, name, record))
        return True

    def delete_range_batch(self, low: bytes | None, high: bytes | None) -> int:
        """Deletes up to DELETED_AT_ONCE keys from the start of a range, and returns the count.

        Equivalent to `delete` for each key, but several times faster because the index is updated in bulk.
        """
        entries = list(islice(self.live.items(low, high), DELETED_AT_ONCE))
        if not entries:
            return 0
        keys = [key for key, _ in entries]
        self.live.delete_range(keys[0], keys[-1] + b"\0")
        first = len(self.changes)
        names = tombstone_keys(self.main, range(first, first + len(keys)))
        records = [encode_field(KEY_VALUE_KEY, key) for key in keys]
        self.store.engine.append(names, records)
        histories = [KeyHistory([*history.records, name]) for (_, history), name in zip(entries, names, strict=True)]
        self.dead.set_all(keys, histories)
        for key, history in entries:
            if history.lease:
                self.store.leases.detach_key(history.lease, key)
        self.changes += map(KvChange, repeat(self.main), keys, names, records)
        return len(keys)

    def mutable_history(self, history: KeyHistory) -> KeyHistory:
        """Returns a version of `history` that this transaction may modify in order to delete the key."""
        return history

    def commit(self) -> list[KvChange]:
        """Commits and returns the changes. A transaction without writes does not advance the revision."""
        if self.changes:
            self.store.revision = self.main
        return self.changes


def merge_sorted_histories(
    one: Iterator[tuple[bytes, KeyHistory]], other: Iterator[tuple[bytes, KeyHistory]], *, reverse: bool = False
) -> Iterator[tuple[bytes, KeyHistory]]:
    """Merges two sorted iterators with disjoint keys. (heapq.merge would compare histories on equal keys.)"""
    head = next(one, None)
    other_head = next(other, None)
    while head is not None and other_head is not None:
        key, _ = head
        other_key, _ = other_head
        comes_first = key >= other_key if reverse else key < other_key
        if comes_first:
            yield head
            head = next(one, None)
        else:
            yield other_head
            other_head = next(other, None)
    while head is not None:
        yield head
        head = next(one, None)
    while other_head is not None:
        yield other_head
        other_head = next(other, None)
