"""Development mode's reads, which see all acknowledged writes, as those of a single-process emulator do."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from services.documents.execution.items import ItemExecutor, Observation
from services.documents.execution.store import Store, Unavailable
from services.documents.execution.transactions import Coordinator
from services.documents.model.keys import ID_BYTES
from services.documents.model.operations import GetItem, RangeRead, Response

INDEX_WAIT_S_MAX = 10.0
POLL_S_MAX = 0.05


class ConsistentItemExecutor(ItemExecutor):
    """An executor whose reads are all strongly consistent. They consume the capacity that the client asked for."""

    async def read(self, key: bytes, *, consistent: bool) -> Observation:
        return await super().read(key, consistent=True)

    def try_read(self, get: GetItem) -> Response | None:
        return None

    async def read_many(self, gets: Sequence[GetItem]) -> list[bytes | None]:
        return await super().read_many([replace(get, consistent=True) for get in gets])

    async def read_range(self, read: RangeRead) -> Response:
        if read.index is not None and not read.index.is_local:
            await wait_for_writes(self.store, self.coordinator, read.table.id)
        return await self._read_page(read, consistent=True)


async def wait_for_writes(store: Store, coordinator: Coordinator, table_id: bytes) -> None:
    """Waits until a table and its global indexes have applied all writes that were acknowledged so far."""
    # A transaction is acknowledged before its writes enter the outboxes. Outboxes are read in all shards, because a
    # shard that has split still delivers the changes of keys that it no longer owns.
    shards = await store.all_shards(fresh=True)
    locks = {key: holder for shard in shards for key, holder in shard.locks.items() if key[:ID_BYTES] == table_id}
    if locks:
        await coordinator.release_decided(locks)
        shards = await store.all_shards(fresh=True)
    try:
        async with asyncio.timeout(INDEX_WAIT_S_MAX):
            await store.wait_for_delivery(shards, POLL_S_MAX)
    except TimeoutError:
        raise Unavailable("the global secondary indexes have not applied the latest writes") from None
