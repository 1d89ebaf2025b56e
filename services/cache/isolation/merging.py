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
from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder

from cluster.replica import Command
from services.cache.commands.table import Argv, lookup_command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database, Effect, Keyspace
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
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
    mergeable = list[tuple[int, list[bytes]]]()
    remaining_bytes = LOGGED_VALUES_TOTAL_BYTES_MAX
    for number, argv in effects:
        command = lookup_command(argv)
        if command is None or "write" not in command.flags:
            continue
        if tuple(argv[::2]) == (b"PEXPIREAT", b"0"):  # `PEXPIREAT key 0` means that a key expired or was evicted.
            continue
        if command.name == "hpexpireat":  # Fields have expired. Clients cannot send this command here.
            continue
        mergeable.append((number, list(argv)))
        value = keyspace.databases[number].peek(argv[1]) if command.name == "pexpireat" else None
        if value is None:
            continue
        data = encode_dump(value)
        if len(data) <= min(LOGGED_VALUE_BYTES_MAX, remaining_bytes):
            remaining_bytes -= len(data)
            # The key may expire on other nodes before they learn of its extended TTL.
            mergeable.append((number, [b"RESTORE", argv[1], argv[2], data, b"ABSTTL"]))
    return mergeable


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
    pending_effects = keyspace.effects
    keyspace.effects = []
    for entry in entries:
        for number, argv in entry.effects:
            session.database = keyspace.ensure_database(number)
            for change in split_into_changes(argv):
                for resolved_argv in _ConflictResolver(changes, session.database, member, entry).resolve(change):
                    command = lookup_command(resolved_argv)
                    assert command is not None
                    try:
                        node.call(session, command, resolved_argv)
                    except CommandError as error:
                        # The key now has a different type.
                        _log.warning("a change is not merged", extra={"command": command.name, "reason": str(error)})
                    except Exception:  # noqa: BLE001  # A retry would crash each new primary.
                        _log.exception("a change is not merged", extra={"command": command.name})
        effects += keyspace.effects
        times += [entry.time] * len(keyspace.effects)
        keyspace.effects = []
    keyspace.effects = pending_effects
    return effects, MergeRecord(member, entries[-1].time, times)


class _ConflictResolver:
    """Resolves conflicts between one offline log entry and the cluster's concurrent writes."""

    def __init__(self, changes: ChangeHistory, database: Database, member: int, entry: OfflineLogEntry) -> None:
        self._database = database
        self._last_change = changes.last
        self._member = member
        self._entry = entry

    def resolve(self, change: KeyOrElementChange) -> Iterator[Argv]:
        """Yields the commands that apply the part of an offline write that wins against concurrent writes."""
        assert change.key is not None
        if change.kind is ChangeKind.JOINS:
            yield change.words
        elif change.kind is ChangeKind.ADDS:
            if not self._is_superseded(change.key, change.part, ChangeKind.OVERWRITES):
                yield change.words
        elif change.kind is ChangeKind.EXPIRY:
            if self._expires_later(change):
                yield change.words
        elif change.words[0] == b"RESTORE":
            is_overwritten = self._has_unobserved_change(ChangeKind.OVERWRITES, change.key)
            is_gone = is_overwritten or self._has_unobserved_change(ChangeKind.OVERWRITES, None)  # A flush.
            if self._database.peek(change.key) is None and not is_gone:
                yield change.words
        elif change.words[0] == b"DEL":
            yield from self._resolve_delete(change.key)
        elif change.words[0].upper() == b"SREM":
            if not self._has_unobserved_change(ChangeKind.JOINS, change.key, change.part):
                yield change.words
        elif not self._is_superseded(change.key, change.part, ChangeKind.OVERWRITES, ChangeKind.ADDS):
            yield change.words

    def _is_superseded(self, key: bytes, part: bytes | None, *kinds: ChangeKind) -> bool:
        """Returns whether the cluster changed the key or element, or overwrote the key, after the offline write."""
        number = self._database.number
        changes = [self._last_change(kind, number, key, part) for kind in kinds]
        changes += [
            self._last_change(ChangeKind.OVERWRITES, number, key),
            self._last_change(ChangeKind.OVERWRITES, number, None),  # A flush of this database.
            self._last_change(ChangeKind.OVERWRITES, ALL_DATABASES, None),
        ]
        return any(change.time > self._entry.time for change in changes)

    def _has_unobserved_change(self, kind: ChangeKind, key: bytes | None, part: bytes | None = None) -> bool:
        """Returns whether another node made a change to the key or element that the offline writer had not seen."""
        change = self._last_change(kind, self._database.number, key, part)
        return change.arrived > self._entry.base and change.member != self._member

    def _expires_later(self, change: KeyOrElementChange) -> bool:
        """Returns whether an offline change of a key's expiry has no conflict, or makes the key expire later."""
        assert change.key is not None
        if not (
            self._has_unobserved_change(ChangeKind.EXPIRY, change.key)
            or self._has_unobserved_change(ChangeKind.OVERWRITES, change.key)
        ):
            return True
        current_ms = self._database.deadlines.get(change.key)
        if current_ms is None:
            return False
        is_persist = len(change.words) == 2
        return is_persist or int(change.words[2]) > current_ms

    def _resolve_delete(self, key: bytes) -> Iterator[Argv]:
        """Yields commands that merge an offline DEL. Keeps elements that its node had not seen or that are newer."""
        if self._is_superseded(key, None, ChangeKind.OVERWRITES, ChangeKind.ADDS):
            return
        value = self._database.peek(key)
        if not isinstance(value, SetValue | Hash | SortedSet):
            has_new_elements = isinstance(value, ListValue) and self._has_unobserved_change(ChangeKind.JOINS, key)
            if not has_new_elements:
                yield b"DEL", key
            return
        parts = value.members_and_values()[0]
        if isinstance(value, SetValue):
            removed = [part for part in parts if not self._has_unobserved_change(ChangeKind.JOINS, key, part)]
        else:
            kinds = ChangeKind.OVERWRITES, ChangeKind.ADDS
            removed = [part for part in parts if not self._is_superseded(key, part, *kinds)]
        if len(removed) == len(parts):
            yield b"DEL", key
        elif removed:
            value_type = Hash if isinstance(value, Hash) else type(value)  # An ExpiringHash counts as a Hash.
            yield _REMOVALS[value_type], key, *removed
