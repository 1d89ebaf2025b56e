"""Applies the effects of another node's commands to the keys of this node.

An effect has the form of a command. The most frequent ones, which the primary's fast paths produce for whole runs of
commands, are written directly into the data structures, without validation, replies or statistics per command. All
others, and those whose keys have observers, go through the command's handler.
"""

import logging
from binascii import crc_hqx
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from cluster.replica.commands import Steps
from services.cache.commands.table import Argv, lookup_command
from services.cache.dispatch.fast_path import FAST_PATHS
from services.cache.dispatch.session import Session
from services.cache.keyspace.buckets import KEYS_MAX
from services.cache.keyspace.database import Database, Effect
from services.cache.keyspace.slots import BRACE, LAST_SLOT, slot_of
from services.cache.node import Node
from services.cache.protocol.arguments import parse_float
from services.cache.protocol.reply import CommandError
from services.cache.replication.change_history import decode_effects_in_steps
from services.cache.values.hash import Hash
from services.cache.values.list import ListValue
from services.cache.values.numbers import DIGITS_MAX, intern_number
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet

BULK_ARGUMENTS_MAX = 1024
"""The argument count above which a replica applies a write through its command handler, in one pass."""
JOINED_ARGUMENTS_MAX = 128
"""The argument count up to which MSETs are joined. It bounds the time for which a step of effects holds the loop."""

_log = logging.getLogger(__name__)


def join_string_writes(effects: Sequence[Effect]) -> list[Effect]:
    """Joins consecutive MSETs on one database, so that the SETs of many clients are applied in bulk like a pipeline."""
    joined: list[Effect] = []
    mset: list[bytes] = []
    mset_database = 0
    for effect in effects:
        database, argv = effect
        if argv[0] != b"MSET":
            mset = []
            joined.append(effect)
        elif mset and database == mset_database and len(mset) + len(argv) <= JOINED_ARGUMENTS_MAX:
            mset += argv[1:]
        else:
            mset = list(argv)
            mset_database = database
            joined.append((database, mset))
    return joined


def _store_strings(database: Database, argv: Argv) -> None:
    """Applies an MSET. For speed, it computes the slots and writes to their buckets inline."""
    slots = database.slots
    deadlines = database.deadlines
    keys = argv[1::2]
    has_deadlines = deadlines.buckets
    added = 0
    if database.keyspace.views:
        database.keyspace.save_before_write(list(keys))
    for key, value in zip(keys, argv[2::2], strict=True):
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        slot = slots[slot_number]
        if key not in slot:
            added += 1
            if len(slot) == KEYS_MAX:
                slot = database.split_bucket(slot_number)
        elif has_deadlines:
            deadlines.remove_in_slot(slot_number, key)
        slot[key] = value if len(value) > DIGITS_MAX else intern_number(value, value)
    database.count += added


def _add_members(value: SetValue, argv: Argv) -> None:
    value.update(argv[2:], [b""] * (len(argv) - 2))


def _set_fields(value: Hash, argv: Argv) -> None:
    value.update(argv[2::2], argv[3::2])


def _set_scores(value: SortedSet, argv: Argv) -> None:
    value.update(argv[3::2], map(parse_float, argv[2::2]))


def _pop_count(argv: Argv) -> int:
    return int(argv[2]) if len(argv) > 2 else 1


_COLLECTIONS: Mapping[bytes, tuple[type, Callable[[Any, Argv], object]]] = {
    b"LPUSH": (ListValue, lambda value, argv: value.push(argv[2:], is_first=True)),
    b"RPUSH": (ListValue, lambda value, argv: value.push(argv[2:], is_first=False)),
    b"LPOP": (ListValue, lambda value, argv: value.pop(_pop_count(argv), is_first=True)),
    b"RPOP": (ListValue, lambda value, argv: value.pop(_pop_count(argv), is_first=False)),
    b"SADD": (SetValue, _add_members),
    b"HSET": (Hash, _set_fields),
    b"ZADD": (SortedSet, _set_scores),
}
"""Maps a command to the type of its key's value and the function that applies the command to that value."""
_POPS = frozenset({b"LPOP", b"RPOP"})


def _apply_directly(database: Database, argv: Argv) -> bool:
    """Applies a replicated write to the keyspace. Returns False, changing nothing, if it needs its handler."""
    name = argv[0]
    if name == b"MSET":
        if database.keyspace.has_observers or database.keyspace.memory is not None:
            return False
        _store_strings(database, argv)
        return True
    if name == b"SET" and len(argv) == 5 and argv[3] == b"PXAT":
        _, key, string, _, deadline_ms = argv
        if database.keyspace.memory is not None or not database.try_prepare_silent_write(key):
            return False
        database.put(key, string)
        database.deadlines.set(key, int(deadline_ms))
        return True
    collection = _COLLECTIONS.get(name)
    if collection is None or len(argv) > BULK_ARGUMENTS_MAX:
        return False
    if name == b"ZADD" and argv[2].isalpha():  # Only the handler parses the options of ZADD.
        return False
    value_type, apply_to_value = collection
    is_pop = name in _POPS
    value: Any = database.get_for_fast_path_write(argv[1], value_type, creates=not is_pop)
    if value is None:
        return False
    apply_to_value(value, argv)
    if is_pop and not value:
        database.remove(argv[1])
    return True


class EffectApplier:
    """Applies batches of replicated writes (effects), yielding to the event loop between steps."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._session = Session(node, 0)

    def apply(self, data: bytes) -> Steps[None]:
        """Applies an encoded batch of replicated writes. Readers are redirected until it is fully applied."""
        for step, effects in enumerate(decode_effects_in_steps(data)):
            if step > 0:
                self._node.is_partly_applied = True
                yield
            self._apply_effects(effects)
        self._node.is_partly_applied = False

    def _apply_effects(self, effects: Sequence[Effect]) -> None:
        node = self._node
        keyspace = self._node.keyspace
        # This node may be executing commands, even a long script, on other shards.
        saved_state = node.journal, keyspace.effects, keyspace.served_shards, keyspace.ready
        node.journal = keyspace.effects = keyspace.served_shards = None
        keyspace.ready = {}
        node.channels.is_applying_replicated_writes = True
        keyspace.now_ms = 0  # A key expires only when its writer removes it.
        try:
            databases = keyspace.databases
            applied_directly = 0
            for number, argv in effects:
                database = databases[number] if number < len(databases) else keyspace.ensure_database(number)
                if _apply_directly(database, argv):
                    applied_directly += 1
                else:
                    self._run_handler(database, argv)
            keyspace.changes += applied_directly
            keyspace.statistics.writes += applied_directly
        finally:
            node.channels.is_applying_replicated_writes = False
            node.journal, keyspace.effects, keyspace.served_shards, keyspace.ready = saved_state

    def _run_handler(self, database: Database, argv: Argv) -> None:
        session = self._session
        fast_path = FAST_PATHS.get(argv[0])
        session.database = database
        if fast_path is not None and fast_path(session, (argv,), []):
            return
        command = lookup_command(argv)
        assert command is not None
        try:
            self._node.call(session, command, argv)
        except CommandError as error:
            # Exiting here would stop every replica.
            _log.critical("an effect cannot be applied", extra={"command": command.name, "reason": str(error)})
