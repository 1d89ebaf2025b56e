"""Removes the records that are no longer needed: those of deleted indexes, and old tombstones."""

import asyncio
from contextlib import suppress

from cluster.replica import ReplicaError
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.shards import Shard
from services.search.catalog.store import CatalogStore
from services.search.store.records import DropShard, PurgeTombstones, Records, index_id_of

COLLECT_INTERVAL_S = 5.0
TOMBSTONE_RETENTION_S = 600.0


class Collector:
    """Proposes the removals for the groups that this node leads."""

    def __init__(self, catalog: CatalogStore, groups: FixedShards[Records]) -> None:
        self._catalog = catalog
        self._groups = groups

    async def collect_deleted(self, group: Shard[Records]) -> None:
        """Deletes the records of deleted indexes. It runs on the leader of a group until it is cancelled."""
        while True:
            await asyncio.sleep(COLLECT_INTERVAL_S)
            with suppress(ReplicaError):
                suspects = await self.unknown_shards(list(group.state.headers()), fresh=False)
                if not suspects:
                    continue
                # An index is created before its first record, so a later linearizable read proves its deletion.
                for key in await self.unknown_shards(suspects, fresh=True):
                    await self._groups.propose(DropShard(key))

    async def purge_tombstones(self, group: Shard[Records]) -> None:
        """Purges tombstones older than `TOMBSTONE_RETENTION_S`. It runs on a group's leader until it is cancelled."""
        while True:
            headers = group.state.headers()
            await asyncio.sleep(TOMBSTONE_RETENTION_S)
            with suppress(ReplicaError):
                for key, header in headers.items():
                    while group.state.tombstones(key, before=header.sequence, count_max=1):
                        await self._groups.propose(PurgeTombstones(key, header.sequence))

    async def unknown_shards(self, keys: list[bytes], *, fresh: bool) -> list[bytes]:
        """Returns the shards that belong to no index of the catalog."""
        catalog = await self._catalog.read(fresh=fresh)
        index_ids = {index.id for index in catalog.indexes.values()}
        return [key for key in keys if index_id_of(key) not in index_ids]
