"""Determines the keyspace shards that a command reads or writes."""

from collections.abc import Collection

from services.cache.commands.table import Argv, Command, lookup_command
from services.cache.dispatch.session import Session
from services.cache.keyspace.slots import SHARDS, shard_of

ALL = frozenset(range(SHARDS))
_FLUSHES = frozenset({"flushall", "flushdb"})
_KEY_LISTING = frozenset({"keys", "scan"})
_IN_DATABASE_0 = frozenset({"copy", "exec", "move"})
"""Commands that may access database 0 regardless of the selected database."""


def shards_accessed_by(session: Session, command: Command, argv: Argv) -> Collection[int]:
    """Returns the shards of database 0 that a command may read or write, for a client not in cluster mode."""
    shards = _command_shards(command, argv)
    if session.database.number and shards is not ALL and command.name not in _IN_DATABASE_0:
        return frozenset()
    if command.name == "exec":
        queued = [(lookup_command(each), each) for each in session.modes.queued or ()]
        keys = {key for number, key in session.watched if not number}
        return {*map(shard_of, keys)}.union(
            *(_command_shards(found, each) for found, each in queued if found is not None)
        )
    return shards


def needs_all_keys(command: Command, argv: Argv) -> bool:
    """Returns whether a command in cluster mode affects all keys, or lists keys that the client is likely to use."""
    return command.name in _FLUSHES or command.name in _KEY_LISTING or (command.is_script and not command.keys_of(argv))


def shards_in_script(command: Command, argv: Argv) -> Collection[int]:
    """Returns the shards that a command called by a script accesses in cluster mode. A flush accesses all."""
    return ALL if command.name in _FLUSHES else {shard_of(key) for key in command.keys_of(argv)}


def _command_shards(command: Command, argv: Argv) -> Collection[int]:
    if command.name == "import|apply":
        return ALL
    is_sorting = command.name in {"sort", "sort_ro"} and not {b"BY", b"GET"}.isdisjoint(map(bytes.upper, argv[2:]))
    if command.is_script or is_sorting or command.name in _FLUSHES or command.name in {"swapdb", "sync"}:
        return ALL
    return {shard_of(key) for key in command.keys_of(argv)}
