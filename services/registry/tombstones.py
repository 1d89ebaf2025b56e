"""Garbage-collects tombstones, so that short-lived names do not fill kv.

It first writes a watermark, the minimum for every blocking-query index, and then removes older tombstones. The cost is
that every blocking query wakes once.
"""

import asyncio
import itertools
import logging

from runtime.timers import aligned_delay_s
from services.registry.catalogue import MemoryCatalogue
from services.registry.interface import StoreUnavailable
from services.registry.records import Key, KeyKind, Tombstone
from services.registry.store import RegistryStore
from services.registry.write_plans import WritePlan, add_revision_guard

TOMBSTONES_MAX = 20_000
"""The tombstone count above which old tombstones are removed. Each takes a few hundred bytes."""
REMOVAL_BATCH_SIZE = 60
"""Tombstones removed per transaction. kv allows 128 operations and as many comparisons."""
POLL_INTERVAL_S = 60.0

_log = logging.getLogger(__name__)


class TombstoneCollector:
    """Removes tombstones of services and nodes. Only the registry process whose name sorts first does the work."""

    def __init__(self, copy: MemoryCatalogue, store: RegistryStore, name: str) -> None:
        self._copy = copy
        self._store = store
        self._name = name

    async def run(self) -> None:
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            processes = self._copy.processes()
            if not processes or processes[0] != self._name or self._copy.staleness.is_stale:
                continue
            tombstones = self._copy.count(KeyKind.SERVICE_TOMBSTONE) + self._copy.count(KeyKind.NODE_TOMBSTONE)
            if tombstones > TOMBSTONES_MAX:
                try:
                    _log.info("old tombstones were removed", extra={"tombstones": await self.collect()})
                except StoreUnavailable as error:
                    _log.debug("cannot remove tombstones now", extra={"reason": str(error)})

    async def collect(self) -> int:
        """Removes the existing tombstones and returns the number removed. Raises StoreUnavailable."""
        watermark = WritePlan()
        watermark.put(Key(KeyKind.WATERMARK, ""), Tombstone())
        revision = (await self._store.commit(watermark)).revision
        tombstones = iter([*self._copy.keys(KeyKind.SERVICE_TOMBSTONE), *self._copy.keys(KeyKind.NODE_TOMBSTONE)])
        removed = 0
        while batch := tuple(itertools.islice(tombstones, REMOVAL_BATCH_SIZE)):
            plan = WritePlan()
            for key in batch:
                stored = self._copy.get_stored(key)
                if stored is not None and stored.revision < revision:
                    add_revision_guard(plan, self._copy, key)
                    plan.remove(key)
            # A concurrently rewritten tombstone fails its whole batch, which is left for the next collection.
            if plan.writes and (await self._store.commit(plan)).done:
                removed += len(plan.writes)
        return removed
