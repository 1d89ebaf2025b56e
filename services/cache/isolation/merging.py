"""Merges a partitioned node's writes on the primary.

| change | rule for concurrent changes to the same key or element |
|---|---|
| key value, field or score; deletion | the last write wins |
| increment, append | applied, unless the target was overwritten later |
| set member, list or HyperLogLog element | added, and survives a deletion that had not observed it |
| expiry | the later one wins |

A node has not observed the changes that reached the cluster after `base`, the last timestamp that it received.
"""

import logging
from collections.abc import Callable, Iterator, Sequence

from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder

from cluster.replica import Command
from services.cache.commands.table import Argv, lookup_command
from services.cache.keyspace.database import Database, Effect, Keyspace
from services.cache.node import Node
from services.cache.rdb.values import encode_dump
from services.cache.replication.change_history import (
    ALL_DATABASES,
    ChangeHistory,
    ChangeKind,
    KeyOrElementChange,
    MergeRecord,
    split_into_changes,
)
from services.cache.replication.state import CacheState
from services.cache.reply import CommandError
from services.cache.session import Session
from services.cache.values.hash import Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet

LOGGED_VALUE_BYTES_MAX = 64 << 10
"""Maximum size of a value that is copied into the offline log when its expiration time changes."""
LOGGED_VALUES_TOTAL_BYTES_MAX = 4 << 20
"""Maximum total size per transaction of values copied into the offline log when their expiration changes."""
_REMOVALS = {SetValue: b"SREM", Hash: b"HDEL", SortedSet: b"ZREM"}

_log = logging.getLogger(__name__)


class OfflineLogEntry(Struct, array_like=True, frozen=True):
    """The writes of one command or transaction that a node accepted without a majority."""

    time: int
    """The hybrid timestamp, which increases and so also identifies the entry."""
    base: int
    """The timestamp of the last replicated write that the node had applied before this entry."""
    effects: list[tuple[int, list[bytes]]]


encode_entry = Encoder().encode
decode_entry = Decoder(OfflineLogEntry).decode


class MergeOffer(Command[CacheState, None], tag="Offer"):
    """Consecutive entries of a member's offline log, for the primary to merge."""

    member: int
    entries: list[bytes]

    def apply(self, state: CacheState) -> None:
        state.notify(self)


def mergeable_effects(keyspace: Keyspace, effects: Sequence[Effect]) -> list[tuple[int, list[bytes]]]:
    """Returns the write commands to merge, excluding expirations and cached HyperLogLog counts."""
    kept = list[tuple[int, list[bytes]]]()
    remaining_bytes = LOGGED_VALUES_TOTAL_BYTES_MAX
    for number, argv in effects:
        command = lookup_command(argv)
        if command is None or "write" not in command.flags or tuple(argv[::2]) == (b"PEXPIREAT", b"0"):
            continue
        if command.name == "hpexpireat":  # Fields have expired. Clients cannot send this command here.
            continue
        kept.append((number, list(argv)))
        value = keyspace.databases[number].peek(argv[1]) if command.name == "pexpireat" else None
        if value is None:
            continue
        data = encode_dump(value)
        if len(data) <= min(LOGGED_VALUE_BYTES_MAX, remaining_bytes):
            remaining_bytes -= len(data)
            # The key may expire on other nodes before they learn of its extended TTL.
            kept.append((number, [b"RESTORE", argv[1], argv[2], data, b"ABSTTL"]))
    return kept


def merge_entries(
    node: Node, changes: ChangeHistory, member: int, entries: Sequence[OfflineLogEntry]
) -> tuple[list[Effect], MergeRecord]:
    """Merges offline writes into a node's keys. Returns the commands to replicate and the merge record."""
    session = Session(node, 0)
    keyspace = node.keyspace
    keyspace.update_time()
    changes.index_batches()
    effects = list[Effect]()
    times = list[int]()
    kept, keyspace.effects = keyspace.effects, []
    for entry in entries:
        for number, argv in entry.effects:
            session.database = keyspace.ensure_database(number)
            for unit in split_into_changes(argv):
                for each in _ConflictResolver(changes, session.database, member, entry).resolve(unit):
                    command = lookup_command(each)
                    assert command is not None
                    try:
                        node.call(session, command, each)
                    except CommandError as error:
                        # The key now has a different type.
                        _log.warning("a change is not merged", extra={"command": command.name, "reason": str(error)})
                    except Exception:  # noqa: BLE001  # A retry would crash each new primary.
                        _log.exception("a change is not merged", extra={"command": command.name})
        effects += keyspace.effects
        times += [entry.time] * len(keyspace.effects)
        keyspace.effects = []
    keyspace.effects = kept
    return effects, MergeRecord(member, entries[-1].time, times)


class _ConflictResolver:
    """Resolves conflicts between one offline log entry and the cluster's concurrent writes."""

    def __init__(self, changes: ChangeHistory, database: Database, member: int, entry: OfflineLogEntry) -> None:
        self._database = database
        self._last = changes.last
        self._member = member
        self._entry = entry

    def resolve(self, unit: KeyOrElementChange) -> Iterator[Argv]:
        """Yields the commands that apply the part of an offline write that wins against concurrent writes."""
        assert unit.key is not None
        if unit.kind is ChangeKind.JOINS:
            yield unit.words
        elif unit.kind is ChangeKind.ADDS:
            if not self._is_superseded(unit.key, unit.part, ChangeKind.OVERWRITES):
                yield unit.words
        elif unit.kind is ChangeKind.EXPIRY:
            if self._expires_later(unit):
                yield unit.words
        elif unit.words[0] == b"RESTORE":
            is_gone = self._has_unobserved_change(ChangeKind.OVERWRITES, unit.key) or self._has_unobserved_change(
                ChangeKind.OVERWRITES, None
            )
            if self._database.peek(unit.key) is None and not is_gone:
                yield unit.words
        elif unit.words[0] == b"DEL":
            yield from self._resolve_delete(unit.key)
        elif unit.words[0].upper() == b"SREM":
            if not self._has_unobserved_change(ChangeKind.JOINS, unit.key, unit.part):
                yield unit.words
        elif not self._is_superseded(unit.key, unit.part, ChangeKind.OVERWRITES, ChangeKind.ADDS):
            yield unit.words

    def _is_superseded(self, key: bytes, part: bytes | None, *kinds: ChangeKind) -> bool:
        """Returns whether the cluster changed the key or element, or overwrote the key, after the offline write."""
        number = self._database.number
        changes = [self._last(kind, number, key, part) for kind in kinds]
        changes += [
            self._last(ChangeKind.OVERWRITES, *place)
            for place in ((number, key), (number, None), (ALL_DATABASES, None))
        ]
        return any(change.time > self._entry.time for change in changes)

    def _has_unobserved_change(self, kind: ChangeKind, key: bytes | None, part: bytes | None = None) -> bool:
        """Returns whether another node made a change to the key or element that the offline writer had not seen."""
        change = self._last(kind, self._database.number, key, part)
        return change.arrived > self._entry.base and change.member != self._member

    def _expires_later(self, unit: KeyOrElementChange) -> bool:
        assert unit.key is not None
        if not (
            self._has_unobserved_change(ChangeKind.EXPIRY, unit.key)
            or self._has_unobserved_change(ChangeKind.OVERWRITES, unit.key)
        ):
            return True
        current_ms = self._database.deadlines.get(unit.key)
        return current_ms is not None and (len(unit.words) == 2 or int(unit.words[2]) > current_ms)

    def _resolve_delete(self, key: bytes) -> Iterator[Argv]:
        """Yields commands that merge an offline DEL. Keeps elements that its node had not seen or that are newer."""
        if self._is_superseded(key, None, ChangeKind.OVERWRITES, ChangeKind.ADDS):
            return
        value = self._database.peek(key)
        is_kept: Callable[[bytes], bool]
        if isinstance(value, SetValue):
            is_kept = lambda part: self._has_unobserved_change(ChangeKind.JOINS, key, part)  # noqa: E731
        elif isinstance(value, Hash | SortedSet):
            is_kept = lambda part: self._is_superseded(key, part, ChangeKind.OVERWRITES, ChangeKind.ADDS)  # noqa: E731
        else:
            if not isinstance(value, ListValue) or not self._has_unobserved_change(ChangeKind.JOINS, key):
                yield b"DEL", key
            return
        parts = value.members_and_values()[0]
        removed = [part for part in parts if not is_kept(part)]
        if len(removed) == len(parts):
            yield b"DEL", key
        elif removed:
            yield _REMOVALS[Hash if isinstance(value, Hash) else type(value)], key, *removed
