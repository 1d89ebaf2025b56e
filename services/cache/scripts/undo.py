"""Rolls back the writes of an aborted script.

Before a script's command changes a key, the old value is saved. That is free for strings and small collections, which
are immutable `bytes`. Large values would have to be copied for every script although few are aborted, so a script that
changes one is not rolled back: its writes remain, on all nodes alike.
"""

from services.cache.commands.table import Argv, Command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import DbKey, Effect
from services.cache.values.value import CollectionValue, copy_of

COPIED_ELEMENTS_MAX = 1000
"""Maximum elements of a value that is copied for rollback. Changing a larger one prevents rollback."""
_ACROSS_DATABASES = frozenset({"move", "copy", "flushdb", "flushall", "swapdb"})
"""Commands that can modify another database, or keys other than those named in their arguments."""


class UndoLog:
    """The previous values of the keys that a script has changed."""

    def __init__(self, session: Session) -> None:
        self._session = session
        effects = session.keyspace.effects
        self._effects_before = 0 if effects is None else len(effects)
        self._before: dict[DbKey, tuple[object, int | None]] = {}
        """The value (None if the key did not exist) and the deadline of each key before its first change."""
        self.is_possible = True

    def save_keys(self, command: Command, argv: Argv) -> None:
        database = self._session.database
        if command.name in _ACROSS_DATABASES:
            self.is_possible = False
        if not self.is_possible:
            return
        for key in command.keys_of(argv):
            db_key = (database.number, key)
            if db_key in self._before:
                continue
            value = database.peek(key)
            if isinstance(value, CollectionValue) and len(value) > COPIED_ELEMENTS_MAX:
                self.is_possible = False
                return
            self._before[db_key] = copy_of(value), database.deadlines.get(key)

    def roll_back(self) -> None:
        """Restores all saved keys, if possible, and drops the script's effects so that replicas never see them."""
        keyspace = self._session.keyspace
        if not self.is_possible:
            return
        memory = keyspace.memory
        keys = [key for _, key in self._before]
        keyspace.save_before_write(keys)
        size_before = memory.size_of_keys(keys) if memory is not None else 0
        for (number, key), (value, deadline_ms) in self._before.items():
            database = keyspace.databases[number]
            database.remove(key)
            if value is not None:
                database.put(key, value)
            if deadline_ms is not None:
                database.deadlines.set(key, deadline_ms)
        if memory is not None:
            memory.used += memory.size_of_keys(keys) - size_before
        if keyspace.effects is not None:
            effects = keyspace.effects[self._effects_before :]
            keyspace.effects[self._effects_before :] = [effect for effect in effects if self._is_expiration(effect)]

    def _is_expiration(self, effect: Effect) -> bool:
        """Returns whether an effect removes a key that is still gone after the rollback, because it has expired."""
        number, argv = effect
        database = self._session.keyspace.databases[number]
        is_expiration = argv[0] == b"PEXPIREAT" and argv[2] == b"0"
        if not is_expiration:
            return False
        key = argv[1]
        return key not in database.bucket_of(key)
