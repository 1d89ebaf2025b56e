"""The savepoints of a cache with one member. A rollback is one atomic write, and keeps the clients' connections."""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from cluster.replica import Replica
from runtime.clock_offset import wait_until
from runtime.tasks import wait_for_event
from services.cache.commands.server_state import SavedServerState
from services.cache.commands.stream_reads import rewind_blocked_xread
from services.cache.keyspace.saved_keys import SavedKeys
from services.cache.replication.journal import Journal
from services.cache.replication.state import CacheState

WAIT_S_MAX = 10.0
"""The longest wait for the primary role, the end of a script or a commit. After it, a restore uses the files."""


class _Savepoint(NamedTuple):
    epoch: int
    """The primary's epoch. Before a later one, the node may have rebuilt its keys from the log."""
    keys: SavedKeys
    server_state: SavedServerState


class CacheSavepoints:
    """Implements `cluster.service.savepoints.Savepoints`."""

    def __init__(self, state: CacheState, replica: Replica[object], journal: Journal) -> None:
        self._state = state
        self._node = state.node
        self._replica = replica
        self._journal = journal
        self._savepoints: dict[str, _Savepoint] = {}

    @property
    def _is_only_member(self) -> bool:
        return len(self._replica.current_and_pending_members) == 1

    async def set(self, name: str) -> None:
        await self.release(name)
        if not self._is_only_member:
            return
        node = self._node
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S_MAX):
                # A node that has just started has all of its keys only when its journal opens.
                await wait_until(lambda: self._journal.is_open and node.busy_script is None)
                self._savepoints[name] = _Savepoint(self._state.epoch, SavedKeys(node.keyspace), SavedServerState(node))

    async def release(self, name: str) -> None:
        savepoint = self._savepoints.pop(name, None)
        if savepoint is not None:
            savepoint.keys.close()

    async def roll_back(self, name: str) -> bool:
        savepoint = self._savepoints.get(name)
        if savepoint is None or not self._is_only_member:
            return False
        node = self._node
        node.guard.resume()  # The writes that CLIENT PAUSE has held are undone too.
        if node.busy_script is not None:
            node.busy_script.abort(b"a snapshot was restored")
        is_same_primary = self._journal.is_open and self._state.epoch == savepoint.epoch
        if not is_same_primary or not savepoint.server_state.can_roll_back:
            return False
        self._undo_changes(savepoint)
        committed = asyncio.Event()
        self._journal.call_when_replicated(committed.set)
        return await wait_for_event(committed, WAIT_S_MAX)

    def _undo_changes(self, savepoint: _Savepoint) -> None:
        node = self._node
        keyspace = node.keyspace
        keyspace.update_time()
        keyspace.expiry_held_until_ms = 0
        savepoint.server_state.roll_back()
        keyspace.listener = node.tracker.on_key_changed  # No keyspace notifications are published.
        try:
            savepoint.keys.roll_back()
        finally:
            node.refresh_fast_path()
        self._rewind_stream_readers()
        node.flush_effects()

    def _rewind_stream_readers(self) -> None:
        changed = self._node.keyspace.ready
        for waiting in self._node.waiting.values():
            for number, key in waiting.places:
                if (number, key) in changed and waiting.words[0].upper() == b"XREAD":
                    waiting.words = rewind_blocked_xread(waiting.session, waiting.words, key)
