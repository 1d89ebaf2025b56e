"""The change history: when each key, field or member last changed, as far back as some node may have missed it.

The merge consults it when a partitioned node returns with writes of its own. While all nodes are connected, a change
costs only a queue entry: batches of effects are indexed only when they age or when a merge needs them.
"""

from collections import deque
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple, TypeAlias

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder, Encoder

from services.cache.commands.table import Argv, lookup_command
from services.cache.replication.hybrid_clock import COUNTER_BITS
from structures.recent_map import ExpiringMap

INDEX_AFTER_MS = 1500
"""The age in milliseconds at which a write batch is indexed. Connected nodes acknowledge it sooner."""
INDEX_STEP_BATCHES = 2
CHUNK_ENTRIES = 10_000
INDEX_ENTRIES_MAX = 1_000_000
"""Maximum entries in the change index (about 200 MB). Above it, the oldest entries are dropped."""
ALL_DATABASES = -1
STEP_EFFECTS = 2000
"""Number of effects (replicated write commands) that are applied between yields to the event loop."""
STEP_BYTES = 64 << 10
"""Maximum size of a batch of effects that is applied without yielding to the event loop."""


class ChangeKind(Enum):
    """How a change merges with concurrent changes to the same key or element."""

    OVERWRITES = 1
    """Replaces or deletes the value."""
    ADDS = 2
    """A change that depends on the old value and can be merged in any order: an increment or an append."""
    JOINS = 3
    """A change that adds an element to a collection."""
    EXPIRY = 4
    """Sets or removes an expiry time."""


class KeyOrElementChange(NamedTuple):
    """A change to a key, or to a field or member of its value."""

    kind: ChangeKind
    key: bytes | None
    """The key that changed, or None if the change affects all keys of the database."""
    part: bytes | None
    """The field or member that changed, or None if the change affects the whole key."""
    words: Argv
    """A command that makes only this change."""


ChangeKey: TypeAlias = tuple[ChangeKind, int, bytes | None, bytes | None]
"""Identifies a change by its kind, database number, key (None: all keys) and field or member, if any."""

_ELEMENT_COMMANDS = {
    "hset": (ChangeKind.OVERWRITES, 2, 0),
    "hmset": (ChangeKind.OVERWRITES, 2, 0),
    "hsetnx": (ChangeKind.OVERWRITES, 2, 0),
    "hdel": (ChangeKind.OVERWRITES, 1, 0),
    "hincrby": (ChangeKind.ADDS, 2, 0),
    "hincrbyfloat": (ChangeKind.ADDS, 2, 0),
    "sadd": (ChangeKind.JOINS, 1, 0),
    "srem": (ChangeKind.OVERWRITES, 1, 0),
    "zadd": (ChangeKind.OVERWRITES, 2, 1),
    "geoadd": (ChangeKind.OVERWRITES, 3, 2),
    "zincrby": (ChangeKind.ADDS, 2, 1),
    "zrem": (ChangeKind.OVERWRITES, 1, 0),
}
"""Commands that change elements: the kind of change, the arguments per element, and which of them names it."""
_ADDING_COMMANDS = ("incr", "incrby", "decr", "decrby", "incrbyfloat", "append", "setrange", "setbit", "bitfield")
_JOINING_COMMANDS = ("lpush", "rpush", "lpushx", "rpushx", "linsert", "pfadd", "pfmerge", "pfcount", "xadd")
_EXPIRY_COMMANDS = ("pexpireat", "persist", "getex")
_WHOLE_KEY_KINDS = {
    **dict.fromkeys(_ADDING_COMMANDS, ChangeKind.ADDS),
    **dict.fromkeys(_JOINING_COMMANDS, ChangeKind.JOINS),
    **dict.fromkeys(_EXPIRY_COMMANDS, ChangeKind.EXPIRY),
}
"""The kind of change that a command makes to a whole key. Other commands overwrite their keys."""
_ALL_KEYS = frozenset({"flushdb", "flushall", "swapdb"})
_OPTIONS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})
"""The ZADD and GEOADD options that may appear between the key and the first score or coordinate."""


def split_into_changes(argv: Argv) -> Iterator[KeyOrElementChange]:
    """Splits a replicated write command into one change per key, field or member that it modifies."""
    command = lookup_command(argv)
    assert command is not None
    name = command.name
    if name in _ELEMENT_COMMANDS:
        kind, words_per_element, name_offset = _ELEMENT_COMMANDS[name]
        first_element = 2
        while name in {"zadd", "geoadd"} and argv[first_element].upper() in _OPTIONS:
            first_element += 1
        for at in range(first_element, len(argv), words_per_element):
            words = (argv[0], argv[1], *argv[at : at + words_per_element])
            yield KeyOrElementChange(kind, argv[1], argv[at + name_offset], words)
    elif name in {"hpexpireat", "hpersist"}:
        # HPEXPIREAT key time FIELDS count field..., or HPERSIST key FIELDS count field...
        first_field = 5 if name == "hpexpireat" else 4
        for field in argv[first_field:]:
            yield KeyOrElementChange(ChangeKind.EXPIRY, argv[1], field, argv)
    elif name == "mset":
        for at in range(1, len(argv), 2):
            yield KeyOrElementChange(ChangeKind.OVERWRITES, argv[at], None, (b"SET", *argv[at : at + 2]))
    elif name in {"del", "unlink"}:
        for key in argv[1:]:
            yield KeyOrElementChange(ChangeKind.OVERWRITES, key, None, (b"DEL", key))
    elif name in _ALL_KEYS:
        yield KeyOrElementChange(ChangeKind.OVERWRITES, None, None, argv)
    elif name != "pexpireat" or argv[2] != b"0":  # Expiry and eviction are not a client's change.
        for key in command.keys_of(argv):
            yield KeyOrElementChange(_WHOLE_KEY_KINDS.get(name, ChangeKind.OVERWRITES), key, None, argv)


class MergeRecord(Struct, array_like=True, frozen=True):
    """Marks replicated writes that were merged from the log that a node kept while it was partitioned."""

    member: int
    """The ID of the member that accepted the writes while it was partitioned."""
    until: int
    """The timestamp of the last entry merged from the member's log. Entries are merged in order."""
    times: list[int]
    """The original timestamp of each merged write, from when the partitioned member accepted it."""


class MergeWatermarks(Struct):
    """For each member, the timestamps up to which its writes during a partition have been merged."""

    heard: int = 0
    """The hybrid logical clock timestamp of the most recently applied replicated writes."""
    merged: dict[int, int] = {}
    """The timestamp of the last merged entry of each member's offline log, by member ID."""
    settled: dict[int, int] = {}
    """By member, the timestamp of the last writes that the member applied with no offline writes to merge."""


class ChangeStamp(NamedTuple):
    """The timestamps and origin of the last overwrite, increment or other change to a key or element."""

    time: int
    arrived: int
    """The time at which the change entered the Raft log; later than `time` for an offline write."""
    member: int
    """The ID of the member from whose offline log the change was merged, or 0 for an ordinary write."""


NEVER = ChangeStamp(0, 0, 0)

encode_effects = Encoder().encode
decode_effects = Decoder(list[tuple[int, list[bytes]]]).decode
_split_effects = Decoder(list[Raw]).decode
_decode_effect = Decoder(tuple[int, list[bytes]]).decode


def decode_effects_in_steps(data: bytes) -> Iterator[list[tuple[int, list[bytes]]]]:
    """Decodes a batch of replicated writes in groups that each take a few milliseconds to apply."""
    if len(data) <= STEP_BYTES:
        yield decode_effects(data)
        return
    encoded = _split_effects(data)
    for start in range(0, len(encoded), STEP_EFFECTS):
        yield list(map(_decode_effect, encoded[start : start + STEP_EFFECTS]))


class ChangeHistory:
    """The last change to each key and element. Changes that all members have applied are dropped."""

    def __init__(self) -> None:
        self._batches: deque[tuple[int, bytes, MergeRecord | None]] = deque()
        """The replicated write batches that are not in the change index yet, with their timestamps."""
        self._last = _new_change_index()
        self._indexed_until = 0
        """The timestamp of the last batch indexed in `_last`, or 0."""

    def add(self, arrived: int, data: bytes, merged: MergeRecord | None = None) -> None:
        self._batches.append((arrived, data, merged))
        oldest_arrived, _, _ = self._batches[0]
        if arrived - oldest_arrived > INDEX_AFTER_MS << COUNTER_BITS:
            self.index_batches(INDEX_STEP_BATCHES)

    def drop_changes_through(self, until: int) -> None:
        """Drops the changes up to a timestamp, which every member has applied."""
        batches = self._batches
        while batches:
            arrived, _, _ = batches[0]
            if arrived > until:
                break
            batches.popleft()
        if 0 < self._indexed_until <= until:
            self._last = _new_change_index()
            self._indexed_until = 0

    def index_batches(self, batches_max: int | None = None) -> None:
        """Records the per-key change times of the oldest `batches_max` pending write batches, or of all if None."""
        count = len(self._batches) if batches_max is None else batches_max
        for _ in range(count):
            arrived, data, merged = self._batches.popleft()
            self._indexed_until = arrived
            for number, (database, argv) in enumerate(decode_effects(data)):
                stamp = arrived if merged is None else ChangeStamp(merged.times[number], arrived, merged.member)
                for change in split_into_changes(argv):
                    is_flushall = change.key is None and argv[0].upper() == b"FLUSHALL"
                    changed_database = ALL_DATABASES if is_flushall else database
                    change_key = (change.kind, changed_database, change.key, change.part)
                    # A merged write can be older than the change that is already indexed.
                    if merged is None or self.last(*change_key).time < merged.times[number]:
                        self._last.put(change_key, stamp, arrived)

    def last(self, kind: ChangeKind, database: int, key: bytes | None, part: bytes | None = None) -> ChangeStamp:
        """Returns the timestamp of the last change of `kind` to a key or its element `part`, or NEVER if unknown."""
        stamp = self._last.get((kind, database, key, part)) or NEVER
        return ChangeStamp(stamp, stamp, 0) if isinstance(stamp, int) else stamp

    def snapshot_chunks(self) -> Iterator[bytes]:
        """Yields the change history in encoded chunks for `load_chunk`, as of the start of the iteration."""
        batches = list(self._batches)
        entries = self._last.items()
        for at in range(0, len(entries), CHUNK_ENTRIES):
            yield _encode(_HistoryChunk(self._indexed_until, entries[at : at + CHUNK_ENTRIES], [], is_last=False))
        yield _encode(_HistoryChunk(self._indexed_until, [], batches, is_last=True))

    def load_chunk(self, chunk: bytes) -> bool:
        """Loads one snapshot chunk of the history. Returns whether more chunks follow. Raises DECODE_ERRORS."""
        saved = _decode(chunk)
        self._indexed_until = saved.known_until
        self._batches += saved.batches
        for change_key, stamp in saved.places:
            self._last.put(change_key, stamp, 0)
        return not saved.is_last


def _new_change_index() -> ExpiringMap[ChangeKey, int | ChangeStamp]:
    """Returns an empty index of the last change to each key: a timestamp, or a ChangeStamp if merged."""
    return ExpiringMap(lifetime_s=float("inf"), keys_max=INDEX_ENTRIES_MAX // 2)


class _HistoryChunk(Struct, array_like=True):
    known_until: int
    places: list[tuple[ChangeKey, int | ChangeStamp]]
    batches: list[tuple[int, bytes, MergeRecord | None]]
    is_last: bool


_encode = Encoder().encode
_decode = Decoder(_HistoryChunk).decode
