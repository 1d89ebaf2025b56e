"""A point-in-time view of all keys that is read incrementally while commands keep changing them.

The view is copy-on-write by key: before a command changes a key that has not been read yet, the old value is set aside.
Its memory is therefore proportional to the keys that change meanwhile, and strings are shared, never copied.
"""

from collections import deque
from collections.abc import AsyncIterator, Iterator
from typing import TypeAlias

import msgspec

from services.cache.keyspace.buckets import slots_sharing_bucket
from services.cache.keyspace.database import Database, Keyspace, Value
from services.cache.keyspace.slots import SLOTS, slot_of
from services.cache.rdb.values import decode_value, encode_value
from services.cache.values.value import copy_of

CHUNK_BYTES = 256 << 10
"""The target size in bytes of a snapshot chunk. A chunk ends with the entry that reaches this size."""
ENTRY_BYTES = 32
"""The overhead in bytes that each entry adds to a snapshot chunk's size, besides its key and value."""

Item: TypeAlias = tuple[int, bytes, int | None, Value]
"""One entry of a keyspace snapshot: database number, key, expiry time in milliseconds, and value."""


class SnapshotEntry(msgspec.Struct, array_like=True, gc=False):
    """A key in a snapshot, with its value in the encoding of DUMP."""

    database: int
    key: bytes
    deadline_ms: int | None
    value: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[SnapshotEntry]).decode


class _FrozenDatabase:
    """A snapshot's read position in one database. It reads buckets in slot order; they split but never merge."""

    def __init__(self, database: Database) -> None:
        self.number = database.number
        self.slots, self.deadlines = database.buckets_and_deadlines()
        self.next_slot = 0
        self.unread: dict[bytes, Value] = {}
        """The unchanged keys and values of the bucket before `next_slot` that the snapshot has not read yet."""
        self.changed: set[bytes] = set()
        """The keys in slots from `next_slot` onward that have changed since the snapshot was created."""


class KeyspaceSnapshot:
    """The keys as of the constructor call. Iterating yields snapshot chunks. The caller must call `close`."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._databases = [_FrozenDatabase(database) for database in keyspace.databases if len(database)]
        self._saved: deque[Item] = deque()
        """The old values of keys that changed before the snapshot's iterator reached them."""
        keyspace.views.append(self)

    def save_before_write(self, keys: list[bytes]) -> None:
        """Saves the values of `keys` that the snapshot has not read yet, in all databases. Call it before a write."""
        for key in keys:
            slot = slot_of(key)
            for database in self._databases:
                if slot < database.next_slot:
                    value = database.unread.pop(key, None)
                elif key in database.changed:
                    continue
                else:
                    database.changed.add(key)
                    value = database.slots[slot].get(key)
                if value is not None:
                    self._saved.append((database.number, key, database.deadlines.get(key), copy_of(value)))

    def save_before_replace(self, database: Database) -> None:
        """Does nothing, because the snapshot keeps the buckets that a flush or swap detaches."""

    def items(self) -> Iterator[Item]:
        """Yields each key once, in no particular order. A value is valid only until the next command runs."""
        saved = self._saved
        for database in self._databases:
            number = database.number
            deadlines = database.deadlines
            changed = database.changed
            while database.next_slot < SLOTS:
                unread = database.unread = database.slots[database.next_slot].copy()
                database.next_slot = slots_sharing_bucket(database.slots, database.next_slot).stop
                for key in changed.intersection(unread):
                    del unread[key]
                for key in list(unread):
                    if key in unread:
                        yield number, key, deadlines.get(key), unread.pop(key)
                while saved:
                    yield saved.popleft()

    def __iter__(self) -> Iterator[bytes]:
        entries = list[SnapshotEntry]()
        size = 0
        for number, key, deadline_ms, value in self.items():
            data = encode_value(value)
            entries.append(SnapshotEntry(number, key, deadline_ms, data))
            size += ENTRY_BYTES + len(key) + len(data)
            if size >= CHUNK_BYTES:
                yield _encode(entries)
                entries = []
                size = 0
        if entries:
            yield _encode(entries)

    def close(self) -> None:
        if self in self._keyspace.views:
            self._keyspace.views.remove(self)


async def load_databases(keyspace: Keyspace, chunks: AsyncIterator[bytes]) -> list[Database]:
    """Returns the databases of a snapshot. Raises DECODE_ERRORS, ValueError."""
    databases: dict[int, Database] = {}
    async for chunk in chunks:
        for entry in _decode(chunk):
            if (database := databases.get(entry.database)) is None:
                keyspace.ensure_database(entry.database)
                database = databases[entry.database] = Database(keyspace, entry.database)
            database.put(entry.key, decode_value(entry.value))
            if entry.deadline_ms is not None:
                database.deadlines.set(entry.key, entry.deadline_ms)
    return [databases.get(number) or Database(keyspace, number) for number in range(len(keyspace.databases))]
