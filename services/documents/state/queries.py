"""The queries of an item shard. Their results can be sent to a member that has no replica of the shard."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from cluster.replica.commands import Query
from cluster.replica.range_state import ShardDescriptor
from services.documents.model.items import decode_item
from services.documents.model.keys import ID_BYTES
from services.documents.model.tables import Table, storage_key
from services.documents.state import records
from services.documents.state.records import Decision, Lock, Transaction, first_position
from services.documents.state.shard import ItemShard

ROWS_MAX = 1000
ROWS_BYTES_MAX = 1 << 20
FETCHED_ROWS_MAX = 200


class LocalShard(Query[ItemShard, Any], tag="LocalShard"):
    """Returns the state itself, so it needs a local replica. The caller must finish reading before its next `await`."""

    is_local = True

    def answer(self, state: ItemShard) -> ItemShard:
        return state


class StoredItem(Struct, frozen=True, array_like=True):
    """An item, with the lock of a transaction that has prepared to change it."""

    stored: bytes | None
    version: int
    lock: Lock | None


class ReadItem(Query[ItemShard, StoredItem | None], tag="ReadItem"):
    """Returns an item, or None if its table has been dropped."""

    key: bytes

    def answer(self, state: ItemShard) -> StoredItem | None:
        key = self.key
        if state.is_dropped(key[:ID_BYTES]):
            return None
        lock = state.load(records.LOCK + key, Lock) if key in state.locks else None
        return StoredItem(state.get(records.ITEM + key), state.version(key), lock)


class Rows(Struct, frozen=True):
    """A copy of all records from `start` to `end` in one keyspace, in ascending order."""

    start: bytes
    end: bytes
    rows: list[tuple[bytes, bytes]]
    items: dict[bytes, bytes | None]
    """The items that the entries of a local index refer to, by record key."""
    locks: dict[bytes, Transaction]

    def get(self, key: bytes) -> bytes | None:
        return self.items.get(key)

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        first = bisect_left(self.rows, (low,))
        end = bisect_left(self.rows, (high,))
        rows = self.rows[first:end]
        return reversed(rows) if reverse else iter(rows)


class ReadRows(Query[ItemShard, Rows | None], tag="ReadRows"):
    """Returns the first or last records of a key range in this shard, or None if its table has been dropped."""

    keyspace: bytes
    start: bytes
    end: bytes
    reverse: bool
    limit: int
    lock_prefix: bytes
    fetched_table: Table | None = None
    """The table, if the items of the entries are needed."""

    def answer(self, state: ItemShard) -> Rows | None:
        if state.is_dropped(self.start[:ID_BYTES]):
            return None
        start = self.start
        end = min(state.descriptor.high or self.end, self.end)
        space = self.keyspace
        rows = []
        items = {}
        size = 0
        rows_max = min(self.limit, FETCHED_ROWS_MAX if self.fetched_table else ROWS_MAX)
        for key, entry in state.scan(space + start, space + end, reverse=self.reverse):
            rows.append((key, entry))
            size += len(key) + len(entry)
            if self.fetched_table is not None:
                item_key = records.ITEM + storage_key(self.fetched_table, decode_item(entry))
                items[item_key] = state.get(item_key)
                size += len(items[item_key] or b"")
            if len(rows) >= rows_max or size >= ROWS_BYTES_MAX:
                # The result is partial, so its range must end at the last row that was read.
                last = key[len(space) :]
                if self.reverse:
                    start = last
                else:
                    end = last + b"\0"
                break
        locks = {key: holder for key, holder in state.locks.items() if key.startswith(self.lock_prefix)}
        return Rows(start, end, rows[::-1] if self.reverse else rows, items, locks)


class ShardProgress(Struct, frozen=True):
    """The range of a shard, and its work in progress."""

    descriptor: ShardDescriptor
    index: int
    """The shard's applied log index."""
    locks: dict[bytes, Transaction]
    undelivered: int | None
    """The position of the oldest index change in the outbox, or None if the outbox is empty."""

    def has_delivered(self, log_index: int) -> bool:
        """Returns whether the shard has applied all commands up to `log_index`, and delivered their index changes."""
        if self.index < log_index:
            return False
        return self.undelivered is None or self.undelivered >= first_position(log_index + 1)

    @property
    def index_lag(self) -> int:
        """The number of log entries from the oldest undelivered index change on, or 0 if there is none."""
        if self.undelivered is None:
            return 0
        oldest_log_index = self.undelivered >> records.ORDINAL_BITS
        return self.index + 1 - oldest_log_index


class ReadProgress(Query[ItemShard, ShardProgress], tag="ReadProgress"):
    """Returns the shard's progress."""

    is_load = False

    def answer(self, state: ItemShard) -> ShardProgress:
        oldest = next(state.undelivered(), None)
        return ShardProgress(state.descriptor, state.index, dict(state.locks), oldest.position if oldest else None)


class ReadCounters(Query[ItemShard, list[int]], tag="ReadCounters"):
    """Returns the values of counters. Only their sums over all shards are meaningful."""

    keys: list[bytes]
    is_load = False

    def answer(self, state: ItemShard) -> list[int]:
        return [state.count(key) for key in self.keys]


class HasCommitted(Query[ItemShard, bool | None], tag="HasCommitted"):
    """Returns the decision for a transaction whose home key the shard owns, or None if there is none."""

    transaction: Transaction

    def answer(self, state: ItemShard) -> bool | None:
        return state.has_committed(self.transaction)


class Home(Struct, frozen=True):
    """The records of a transaction's home shard that decide whether it can begin."""

    paused_until_ms: int
    horizon_ms: int
    decision: Decision | None
    """The commit of an earlier transaction with the same token."""


class ReadHome(Query[ItemShard, Home], tag="ReadHome"):
    """Returns the records for a home key."""

    home: bytes

    def answer(self, state: ItemShard) -> Home:
        paused_until_ms = max(state.pauses().values(), default=0)
        horizon_ms = state.load(records.HORIZON, int) or 0
        return Home(paused_until_ms, horizon_ms, state.load(records.DECISION + self.home, Decision))
