"""The keys at a savepoint, stored as their difference from the current keys.

A key's value is copied before its first change. As in `KeyspaceSnapshot`, a name is saved for all databases at once,
because MOVE and COPY write to a database other than the client's.
"""

import asyncio
from typing import NamedTuple

from services.cache.keyspace.buckets import distinct_buckets
from services.cache.keyspace.database import Database, Keyspace, Value
from services.cache.keyspace.slots import slot_of
from services.cache.rdb.values import encode_value, wrap_as_dump
from services.cache.values.value import copy_of

PRUNE_INTERVAL_KEYS = 4096
"""The number of created keys after which a savepoint checks whether most of them have been deleted again."""


class _Version(NamedTuple):
    value: Value
    deadline_ms: int | None


class SavedKeys:
    """The keys as of the constructor call, to which the keyspace can return. The caller must call `close`."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._saved: dict[bytes, dict[int, _Version]] = {}
        """The old versions, by database number, of the keys that existed and may have changed."""
        self._created: set[bytes] = set()
        """The keys that existed in no database, and may exist now."""
        keyspace.views.append(self)

    def close(self) -> None:
        self._keyspace.views.remove(self)

    def save_before_write(self, keys: list[bytes]) -> None:
        for key in keys:
            if key in self._created or key in self._saved:
                continue
            versions = self._copy_versions(key)
            if versions:
                self._saved[key] = versions
                continue
            self._created.add(key)
            if len(self._created) % PRUNE_INTERVAL_KEYS == 0:
                asyncio.get_running_loop().call_soon(self._prune)  # The running command has not created its keys yet.

    def save_before_replace(self, database: Database) -> None:
        if database.count:
            for _, bucket in distinct_buckets(database.slots):
                self.save_before_write(list(bucket))

    def _databases_with(self, key: bytes) -> list[Database]:
        slot = slot_of(key)
        return [database for database in self._keyspace.databases if database.count and key in database.slots[slot]]

    def _copy_versions(self, key: bytes) -> dict[int, _Version]:
        versions = {}
        for database in self._databases_with(key):
            value = copy_of(database.bucket_of(key)[key])
            versions[database.number] = _Version(value, database.deadlines.get(key))
        return versions

    def _prune(self) -> None:
        """Forgets the keys that were created and deleted again, such as a queue's jobs, if they are the majority."""
        key_count = sum(database.count for database in self._keyspace.databases)
        if len(self._created) > 2 * key_count:
            self._created = set(filter(self._databases_with, self._created))

    def roll_back(self) -> None:
        """Restores the keys as writes that are notified and replicated. The savepoint remains."""
        keyspace = self._keyspace
        keys = [*self._saved, *self._created]
        keyspace.save_before_write(keys)
        memory = keyspace.memory
        size_before = 0 if memory is None else memory.size_of_keys(keys)
        for key in keys:
            versions = self._saved.get(key, {})
            for database in self._databases_with(key):
                if database.number not in versions:
                    database.remove(key)
                    self._report_write(database, b"DEL", key)
            for number, version in versions.items():
                self._restore(keyspace.databases[number], key, version)
        if memory is not None:
            memory.used += memory.size_of_keys(keys) - size_before
        self._saved = {}
        self._created = set()

    def _restore(self, database: Database, key: bytes, version: _Version) -> None:
        """Restores a key that differs. If it has expired since, it then expires like any other key."""
        value, deadline_ms = version
        encoded = encode_value(value)
        current = database.bucket_of(key).get(key)
        if current is not None and database.deadlines.get(key) == deadline_ms and encode_value(current) == encoded:
            return
        database.remove(key)
        database.put(key, value)
        if deadline_ms is not None:
            database.deadlines.set(key, deadline_ms)
        deadline = b"%d" % (deadline_ms or 0)
        self._report_write(database, b"RESTORE", key, deadline, wrap_as_dump(encoded), b"REPLACE", b"ABSTTL")

    def _report_write(self, database: Database, command: bytes, key: bytes, *arguments: bytes) -> None:
        database.notify_key_changed(key, "g", "restore")
        assert self._keyspace.effects is not None
        self._keyspace.effects.append((database.number, (command, key, *arguments)))
