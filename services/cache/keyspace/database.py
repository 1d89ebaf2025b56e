"""Databases of keys with their values and expiration times, and change notification.

A string is `bytes`, or `bytearray` if it is modified in place; the other types are classes in `values/`. Code that
modifies a value must call `notify_key_changed`, which drives notifications and replication.
"""

from binascii import crc_hqx
from collections.abc import Callable, Iterator, Sequence, Sized
from typing import Protocol, TypeAlias, TypeVar

from runtime import Clock
from services.cache.dispatch.statistics import Statistics
from services.cache.keyspace import buckets
from services.cache.keyspace.expiries import ExpiryIndex
from services.cache.keyspace.slots import BRACE, LAST_SLOT, SHARDS, SLOTS, shard_of, slot_of
from services.cache.protocol.reply import WrongType
from services.cache.values.hash import ExpiringHash, Hash
from services.cache.values.numbers import DIGITS_MAX, intern_number

Value: TypeAlias = object
ValueT = TypeVar("ValueT")
Effect: TypeAlias = tuple[int, Sequence[bytes]]
"""A database number and a deterministic command that reproduces a change on a replica."""
KeyspaceListener: TypeAlias = Callable[["Database", bytes, str, str], None]
"""A keyspace event callback. It takes the database, the key, the event class and the event name."""
DbKey: TypeAlias = tuple[int, bytes]
"""A database's number and a key."""
DATABASES_MAX = 1024
INCREMENTAL_FREE_KEYS_MIN = 100_000
"""The key count above which a database is freed incrementally, one bucket at a time."""


class Database:
    """One logical database, as selected by SELECT."""

    __slots__ = ("count", "deadlines", "field_deadlines", "keyspace", "number", "slots", "used_ms")

    slots: list[dict[bytes, Value]]
    """The dict of keys and values for each hash slot. Neighboring slots may share one dict."""
    used_ms: list[int]
    """The last access time of each hash slot, in milliseconds."""

    def __init__(self, keyspace: "Keyspace", number: int) -> None:
        object.__setattr__(self, "__class__", _UnusedDatabase)  # It creates `slots` and `used_ms` on first use.
        self.keyspace = keyspace
        self.number = number
        self.count = 0
        self.deadlines = self._new_expiry_index()
        self.field_deadlines = self._new_expiry_index()
        """The earliest field expiration time of each ExpiringHash. It can be stale after SET overwrites the key."""

    def __len__(self) -> int:
        return self.count

    # ---- reading

    def lookup(self, key: bytes) -> Value | None:
        """Returns the value of an unexpired key, and records the access."""
        # This inlines `slot_of` for keys without a hash tag, to save a call.
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        value = self.slots[slot_number].get(key)
        keyspace = self.keyspace
        deadlines = self.deadlines.buckets
        may_be_expired = value is not None and deadlines and deadlines[slot_number].first_ms <= keyspace.now_ms
        if value is None or (may_be_expired and self._expire_if_due(key)):
            keyspace.misses += 1
            if keyspace.missed_keys is not None:
                keyspace.missed_keys.append((self, key))
            return None
        keyspace.hits += 1
        self.used_ms[slot_number] = keyspace.now_ms
        if keyspace.on_access is not None:
            keyspace.on_access(key)
        return value

    def peek(self, key: bytes) -> Value | None:
        """Returns the value of an unexpired key without recording an access."""
        value = self.slots[slot_of(key)].get(key)
        return None if value is not None and self._expire_if_due(key) else value

    def _expire_if_due(self, key: bytes) -> bool:
        """Expires a key if it is due, and returns whether it was."""
        is_due = self.has_expired(key)
        if is_due:
            self.keyspace.expire(self, key)
        return is_due

    def get_string(self, key: bytes) -> bytes | bytearray | None:
        """Returns the string stored at a key. Raises WrongType."""
        value = self.lookup(key)
        if type(value) is bytes or value is None or type(value) is bytearray:
            return value
        raise WrongType

    def get_typed(self, key: bytes, kind: type[ValueT]) -> ValueT | None:
        """Returns a key's value, or None. Raises WrongType if it is not of class `kind`."""
        value = self.lookup(key)
        if value is None or type(value) is kind:
            return value
        raise WrongType

    def idle_s(self, key: bytes) -> int:
        """Returns the seconds since any key in this key's hash slot was used: a lower bound on its idle time."""
        idle_ms = self.keyspace.now_ms - self.used_ms[slot_of(key)]
        return max(idle_ms, 0) // 1000  # Restoring a snapshot can move the clock back.

    def set_idle_time(self, key: bytes, seconds: int) -> None:
        self.used_ms[slot_of(key)] = max(self.keyspace.now_ms - 1000 * seconds, 0)

    def bucket_of(self, key: bytes) -> dict[bytes, Value]:
        """Returns the key's bucket, which callers must not modify."""
        return self.slots[slot_of(key)]

    def slot_contents(self, number: int) -> dict[bytes, Value]:
        """Returns the contents of a slot, including expired keys. Callers must not modify them."""
        return {key: value for key, value in self.slots[number].items() if slot_of(key) == number}

    def keys(self) -> Iterator[bytes]:
        """Yields all unexpired keys. The database must not change during iteration."""
        for _, bucket in buckets.distinct_buckets(self.slots):
            for key in bucket:
                if not self.has_expired(key):
                    yield key

    def has_expired(self, key: bytes) -> bool:
        deadline_ms = self.deadlines.get(key)
        return deadline_ms is not None and deadline_ms <= self.keyspace.now_ms

    # ---- changing

    def put(self, key: bytes, value: Value) -> None:
        """Stores a value, keeping the key's expiry. The caller must call `notify_key_changed`."""
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        slot = self.slots[slot_number]
        if key not in slot:
            self.count += 1
            if len(slot) == buckets.KEYS_MAX:
                slot = self.split_bucket(slot_number)
            if self.keyspace.listener is not None:
                self.keyspace.listener(self, key, "n", "new")
        if type(value) is bytes and len(value) <= DIGITS_MAX:
            value = intern_number(value, value)
        slot[key] = value
        if type(value) is ExpiringHash:
            self.field_deadlines.set(key, value.first_deadline_ms)
        if self.keyspace.on_access is not None:
            self.keyspace.on_access(key)

    def reindex_field_deadlines(self, key: bytes, value: Hash) -> Hash:
        """Reindexes a hash's field expiration times. Returns the hash, as a plain Hash if no field expires."""
        if type(value) is ExpiringHash:
            if value.deadlines:
                self.field_deadlines.set(key, value.first_deadline_ms)
            else:
                self.field_deadlines.remove(key)
                value = value.to_non_expiring()
            self.bucket_of(key)[key] = value
        return value

    def split_bucket(self, number: int) -> dict[bytes, Value]:
        """Splits a slot's bucket while it is full and shared with other slots, and returns the resulting bucket."""
        bucket = self.slots[number]
        while len(bucket) >= buckets.KEYS_MAX:
            halves = buckets.split_slot_range(self.slots, number)
            if halves is None:
                break
            _, upper_slots = halves
            upper = {key: bucket[key] for key in buckets.keys_at_or_above_slot(bucket, upper_slots.start)}
            lower = {key: value for key, value in bucket.items() if key not in upper}
            for slots, half in zip(halves, (lower, upper), strict=True):
                self.slots[slots.start : slots.stop] = [half] * len(slots)
            bucket = self.slots[number]
        return bucket

    def try_prepare_silent_write(self, key: bytes) -> bool:
        """Returns whether a write to `key` may skip `notify_key_changed`. If so, first saves the old value for any
        snapshot or savepoint.
        """
        keyspace = self.keyspace
        db_key = (self.number, key)
        if keyspace.listener is not None or db_key in keyspace.watchers or db_key in keyspace.blocked_keys:
            return False
        if keyspace.views:
            keyspace.save_before_write([key])
        return True

    def get_for_fast_path_write(self, key: bytes, kind: type[ValueT], *, creates: bool = True) -> ValueT | None:
        """Returns a key's value for the fast path to modify without `notify_key_changed`.

        If `creates`, creates a missing value. Returns None if the command's handler must run instead: the value is
        missing, has expired or is not exactly of class `kind`, the key has an observer, or memory is limited.
        """
        keyspace = self.keyspace
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        value = self.slots[slot_number].get(key)
        expiring = self.deadlines.buckets
        if keyspace.memory is not None or not self.try_prepare_silent_write(key):
            return None
        if type(value) is kind:
            if expiring and expiring[slot_number].first_ms <= keyspace.now_ms and self.has_expired(key):
                return None
            self.used_ms[slot_number] = keyspace.now_ms
            return value
        if value is not None or not creates:
            return None
        created = kind()
        self.put(key, created)
        return created

    def remove(self, key: bytes) -> Value | None:
        """Removes a key and its expiry, and returns its value. The caller must call `notify_key_changed`."""
        slot = self.slots[slot_of(key)]
        value = slot.pop(key, None)
        if value is not None:
            self.count -= 1
            self.deadlines.remove(key)
            if self.field_deadlines.buckets:
                self.field_deadlines.remove(key)
            if not slot:
                slot.clear()  # Releases the dict's memory.
        return value

    def clear(self) -> None:
        """Removes all keys. The caller must call `Keyspace.notify_before_replace` first."""
        old = self.slots[:] if self.count > INCREMENTAL_FREE_KEYS_MIN else []
        self.slots = buckets.new_bucket_directory(dict)
        while old:  # Freeing everything in one step would block signal handlers, and with them the heartbeats.
            old.pop()
        self.count = 0
        self.deadlines = self._new_expiry_index()
        self.field_deadlines = self._new_expiry_index()

    def _new_expiry_index(self) -> ExpiryIndex:
        # The index must not refer to this database, which holds the replaced keys after a `swap`.
        keyspace = self.keyspace
        return ExpiryIndex(lambda: keyspace.on_first_deadline())  # noqa: PLW0108 - the callback is set later

    def buckets_and_deadlines(self) -> "tuple[list[dict[bytes, Value]], ExpiryIndex]":
        """Returns the bucket directory and the expiry index. `clear` and `swap` detach both from the database."""
        return self.slots, self.deadlines

    def swap(self, other: "Database") -> None:
        """Swaps the contents of two databases. The caller must call `Keyspace.notify_before_replace`."""
        for name in ("slots", "used_ms", "count", "deadlines", "field_deadlines"):
            mine = getattr(self, name)
            theirs = getattr(other, name)
            setattr(self, name, theirs)
            setattr(other, name, mine)

    def replace(self, key: bytes, value: Sized, kind: str, event: str) -> None:
        """Replaces a key's value, clears its expiry and calls `notify_key_changed`. An empty value deletes the key."""
        before = self.remove(key)
        if value:
            self.put(key, value)
            self.notify_key_changed(key, kind, event)
        elif before is not None:
            self.notify_key_changed(key, "g", "del")

    def notify_elements_removed(self, key: bytes, value: Sized, kind: str, event: str) -> None:
        """Reports that elements were removed from a value, and deletes the key if it is now empty."""
        self.notify_key_changed(key, kind, event)
        if not value:
            self.remove(key)
            self.notify_key_changed(key, "g", "del")

    def notify_key_changed(self, key: bytes, kind: str, event: str) -> None:
        """Reports a key change to watchers, blocked clients and the event listener.

        `kind` is the event's class letter in notify-keyspace-events, and `event` is its name.
        """
        keyspace = self.keyspace
        keyspace.changes += 1
        if keyspace.watchers or keyspace.blocked_keys or keyspace.listener is not None:
            keyspace.notify_observers(self, key, kind, event)


class _UnusedDatabase(Database):
    """A database without its lists for the hash slots, which take 300 KB. It becomes a `Database` when one is read.

    `Database` itself has no `__getattr__`, because that would slow down the access to all of its attributes.
    """

    __slots__ = ()

    def __getattr__(self, name: str) -> object:
        self.slots = buckets.new_bucket_directory(dict)
        self.used_ms = [0] * SLOTS
        object.__setattr__(self, "__class__", Database)
        return getattr(self, name)

    def clear(self) -> None:
        """Does nothing, because no key has been stored."""

    def swap(self, other: Database) -> None:
        if type(other) is not _UnusedDatabase:
            super().swap(other)


class Watcher(Protocol):
    """A client that has registered keys with WATCH, and whose transaction aborts if one changes."""

    is_watched_key_changed: bool


class CopyOnWriteView(Protocol):
    """A point-in-time view of all databases, which saves the old value of each key before a write changes it."""

    def save_before_write(self, keys: list[bytes]) -> None: ...

    def save_before_replace(self, database: Database) -> None: ...


class MemoryAccounting(Protocol):
    """The memory accounting interface, implemented by `services.cache.keyspace.memory`."""

    used: int
    maximum: int
    is_measuring: bool
    is_exhausted: bool

    @property
    def is_full(self) -> bool: ...

    def size_of_keys(self, keys: Sequence[bytes]) -> int: ...

    def recompute_memory_usage(self) -> None: ...

    def evict_if_full(self) -> bool: ...

    def access_frequency(self, key: bytes) -> int | None: ...


class Keyspace:
    """All databases of a node."""

    def __init__(self, clock: Clock, databases: int) -> None:
        self._clock = clock
        self.on_first_deadline: Callable[[], None] = lambda: None
        """Called when a database gets its first expiration time, or is replaced by one that has expiration times."""
        self.selectable_count = databases
        """The number of databases that clients can use."""
        self.databases = [Database(self, number) for number in range(databases)]
        """The databases. They exceed `selectable_count` if data was written with a higher `cache.databases`."""
        self.now_ms = 0
        """The cached current time, which is constant during a command, transaction or script."""
        self.update_time()
        self.statistics = Statistics()
        self.hits = self.misses = 0
        """The numbers of successful and failed key lookups by read-only commands."""
        self.changes = 0
        """The number of changes made by commands. A command is replicated if it increments this counter, so expiry
        and eviction, which have their own effects, must not increment it."""
        self.watchers: dict[DbKey, set[Watcher]] = {}
        self.blocked_keys: dict[DbKey, int] = {}
        self.ready: dict[DbKey, None] = {}
        """Keys with blocked clients that changed since those clients were last served, oldest first."""
        self.listener: KeyspaceListener | None = None
        self.missed_keys: list[tuple[Database, bytes]] | None = None
        """Keys that the current command failed to find; None if misses are not recorded."""
        self.effects: list[Effect] | None = None
        """The commands to replicate for the current command, transaction or script; None if not recorded."""
        self.rewrites: list[Sequence[bytes]] = []
        """Commands to replicate instead of the current one. A command that depends on randomness or the clock adds its
        deterministic equivalent here.
        """

        self.is_merge_enabled = False
        """Whether partitioned nodes' writes are merged. If so, increments are replicated as deltas, not results."""
        self.is_expiry_paused = False
        """Whether expired keys are hidden instead of deleted."""
        self.expiry_held_until_ms = 0
        """The time in ms until which an import suspends active expiry. Keys and fields still expire on access."""
        self.memory: MemoryAccounting | None = None
        """Memory accounting; None if there is no memory limit."""
        self.on_access: Callable[[bytes], None] | None = None
        """A callback that receives each accessed key, or None if accesses are not recorded."""
        self.views: list[CopyOnWriteView] = []
        """The open snapshots and the savepoints, which must save a key's value before a write."""
        self.served_shards: bytes | None = None
        """Flags for the shards that this node may write: one per shard of database 0, then one for all other databases.
        None means all shards. Unflagged shards change only through replication.
        """

    def ensure_database(self, number: int) -> Database:
        """Returns a database that replicated data names, even if clients cannot select it. Raises ValueError."""
        if not 0 <= number < DATABASES_MAX:
            raise ValueError(f"database {number} is out of range")
        while number >= len(self.databases):
            self.databases.append(Database(self, len(self.databases)))
        return self.databases[number]

    def replace_databases(self, databases: Sequence[Database]) -> None:
        """Swaps the contents of each database with its counterpart in `databases`."""
        for mine, theirs in zip(self.databases, databases, strict=True):
            mine.swap(theirs)
        if self.has_deadlines:
            self.on_first_deadline()
        if self.memory is not None:
            self.memory.recompute_memory_usage()

    def save_before_write(self, keys: list[bytes]) -> None:
        """Lets each view save the values that `keys` have in all databases."""
        for view in self.views:
            view.save_before_write(keys)

    def update_time(self) -> None:
        self.now_ms = int(self._clock.wall_s() * 1000)

    @property
    def now_s(self) -> int:
        """The keyspace's cached Unix time, in whole seconds."""
        return self.now_ms // 1000

    @property
    def has_observers(self) -> bool:
        return self.listener is not None or bool(self.watchers or self.blocked_keys)

    def notify_observers(self, database: Database, key: bytes, kind: str, event: str) -> None:
        """Notifies WATCH clients, blocked clients and the listener of keyspace event `event` of class `kind`."""
        if self.watchers and not event.startswith(("xgroup-", "xsetid")):  # WATCH ignores stream metadata, as in Redis.
            self.abort_watching_transactions(database, key)
        if self.blocked_keys and (database.number, key) in self.blocked_keys:
            self.ready[database.number, key] = None
        if self.listener is not None:
            self.listener(database, key, kind, event)

    def abort_watching_transactions(self, database: Database, key: bytes) -> None:
        for watcher in self.watchers.pop((database.number, key), ()):
            watcher.is_watched_key_changed = True

    def is_key_writable(self, database: Database, key: bytes) -> bool:
        """Returns whether this node may write a key."""
        if self.served_shards is None:
            return True
        flag_index = SHARDS if database.number else shard_of(key)
        return bool(self.served_shards[flag_index])

    def locally_served_prefix(self, database: Database, calls: list[list[bytes]]) -> list[list[bytes]]:
        """Returns the longest prefix of `calls` that consists of commands whose key this node serves."""
        for position, argv in enumerate(calls):
            if len(argv) < 2 or type(argv[1]) is not bytes or not self.is_key_writable(database, argv[1]):
                return calls[:position]
        return calls

    def notify_before_replace(self, *databases: Database) -> None:
        """Notifies the views, the watchers of existing keys and the blocked clients, before a flush or swap."""
        self.changes += 1
        for view in self.views:
            for database in databases:
                view.save_before_replace(database)
        numbers = {database.number for database in databases}
        watched = [(number, key) for number, key in self.watchers if number in numbers]
        for number, key in watched:
            if any(database.peek(key) is not None for database in databases):
                for watcher in self.watchers.pop((number, key)):
                    watcher.is_watched_key_changed = True
        for number, key in self.blocked_keys:
            if number in numbers:
                self.ready[number, key] = None

    def expire(self, database: Database, key: bytes) -> None:
        """Deletes an expired key, unless expiry is paused or another node serves the key."""
        if not self.is_expiry_paused and self.is_key_writable(database, key):
            self.statistics.expired += 1
            self._remove_and_notify(database, key, "x", "expired")

    def expire_fields(self, database: Database, key: bytes, value: ExpiringHash, fields: list[bytes]) -> Hash | None:
        """Removes expired fields. Returns the remaining hash, or None if no field remains."""
        self.save_before_write([key])
        memory = None if self.memory is None or self.memory.is_measuring else self.memory
        size_before = 0 if memory is None else memory.size_of_keys([key])
        for field in fields:
            value.pop(field)
        remaining = database.reindex_field_deadlines(key, value)
        self.statistics.expired_fields += len(fields)
        if self.effects is not None:
            # As with keys, the deadline 0 distinguishes expiry from a client's deletion.
            self.effects.append((database.number, (b"HPEXPIREAT", key, b"0", b"FIELDS", b"%d" % len(fields), *fields)))
        changes = self.changes
        database.notify_elements_removed(key, remaining, "h", "hexpired")
        self.changes = changes  # Expiry must not count as a change by the current command.
        if memory is not None:
            memory.used += memory.size_of_keys([key]) - size_before
        return remaining or None

    def _expire_due_fields(self, database: Database, limit: int, shards: bytes | None) -> bool:
        """Removes at most `limit` expired hash fields. Returns whether more may be due."""
        while limit > 0:
            due = database.field_deadlines.pop_expired(self.now_ms, 1, shards)
            if not due:
                break
            (key,) = due
            value = database.bucket_of(key).get(key)
            removed = 1  # A stale index entry also counts toward the limit.
            if type(value) is ExpiringHash:
                fields = value.expired_fields(self.now_ms, limit)
                removed = len(fields)
                self.expire_fields(database, key, value, fields)
            limit -= removed
        return limit <= 0

    def evict(self, database: Database, key: bytes) -> None:
        self.statistics.evicted += 1
        self._remove_and_notify(database, key, "e", "evicted")

    def _remove_and_notify(self, database: Database, key: bytes, kind: str, event: str) -> None:
        self.save_before_write([key])
        size_before = self.memory.size_of_keys([key]) if self.memory is not None else 0
        database.remove(key)
        if self.memory is not None and not self.memory.is_measuring:
            self.memory.used += self.memory.size_of_keys([key]) - size_before
        if self.effects is not None:
            # PEXPIREAT 0 differs from a client's DEL, so a partitioned node does not merge it.
            self.effects.append((database.number, (b"PEXPIREAT", key, b"0")))
        if self.has_observers:
            self.notify_observers(database, key, kind, event)

    @property
    def has_deadlines(self) -> bool:
        """Whether any key or hash field has an expiration time."""
        return any(database.deadlines or database.field_deadlines for database in self.databases)

    def expire_due(self, limit: int) -> bool:
        """Deletes up to `limit` expired keys per database. Returns whether more may be due."""
        if self.now_ms < self.expiry_held_until_ms:
            return False
        has_more = False
        served = self.served_shards
        serves_other_databases = served is None or served[SHARDS]
        for database in self.databases:
            if database.number and not serves_other_databases:
                continue
            shards = None if database.number else served  # Only database 0 is divided into shards.
            if database.deadlines:
                due = database.deadlines.pop_expired(self.now_ms, limit, shards, self.save_before_write)
                for key in due:
                    self.expire(database, key)
                has_more |= len(due) == limit
            if database.field_deadlines:
                has_more |= self._expire_due_fields(database, limit, shards)
        return has_more
