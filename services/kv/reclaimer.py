"""Removes compacted history incrementally in the background, and defragments the engine on request."""

import asyncio
from collections.abc import Callable

from runtime.tasks import wait_for_event
from runtime.timers import aligned_delay_s
from services.kv.mvcc.store import MvccStore

RECORDS_PER_STEP = 500
"""The number of compacted records reclaimed between yields to the event loop: about 1 ms of work."""
PAUSE_S = 0.005
"""The pause in seconds between steps that delete compacted records, for at most 20% of a core."""
IDLE_S = 1.0
"""Seconds between polls of an idle history reclaimer. A defragmentation request wakes it at once."""


class HistoryReclaimer:
    """The background task that physically removes compacted revisions from the store."""

    def __init__(self, store: Callable[[], MvccStore]) -> None:
        self._store = store
        self._waiting: list[asyncio.Event] = []
        """Events that wake the callers of `defragment` once the storage engine has been compacted."""
        self._called = asyncio.Event()
        self._flushed_revision = -1
        """The last compacted revision whose garbage was flushed from the engine's memory."""

    async def run(self) -> None:
        while True:
            store = self._store()
            more = store.reclaim_history(RECORDS_PER_STEP)
            try:
                await self._release_space(store)
            except OSError:
                # A snapshot may have replaced and closed this engine.
                if store is self._store():
                    raise
            await wait_for_event(self._called, PAUSE_S if more else aligned_delay_s(IDLE_S))
            self._called.clear()

    async def _release_space(self, store: MvccStore) -> None:
        """Compacts the engine if a caller awaits compaction; otherwise flushes it once all garbage is reclaimed."""
        if self._waiting:
            waiting = tuple(self._waiting)
            await store.engine.compact()
            for given_back in waiting:
                self._waiting.remove(given_back)
                given_back.set()
        elif not store.has_garbage and store.compact_revision != self._flushed_revision:
            # An on-disk engine keeps recent writes and removals in memory until its next flush.
            self._flushed_revision = store.compact_revision
            await store.engine.flush()

    async def reclaim_all(self) -> None:
        while self._store().has_garbage:
            moved = self._store().reclaim_history(RECORDS_PER_STEP)
            await asyncio.sleep(0 if moved else PAUSE_S)

    async def defragment(self) -> None:
        """Waits until all currently compacted history has been removed and its space freed.

        The engine's compaction runs in `run`, so cancelling the caller does not interrupt it.
        """
        await self.reclaim_all()
        given_back = asyncio.Event()
        self._waiting.append(given_back)
        self._called.set()
        await given_back.wait()
