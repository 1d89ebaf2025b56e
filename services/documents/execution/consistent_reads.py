"""Development mode's reads, which see all acknowledged writes, as those of a single-process emulator do."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from services.documents.execution.items import ItemExecutor, Observation
from services.documents.execution.store import Store, Unavailable
from services.documents.execution.transactions import Coordinator
from services.documents.model.keys import ID_BYTES
from services.documents.model.operations import GetItem, RangeRead, Response
from services.documents.state.records import Transaction
from services.documents.state.shard import ItemShard

INDEX_WAIT_S_MAX = 10.0
FIRST_POLL_S, POLL_S_MAX = 0.001, 0.05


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
    locks: dict[bytes, Transaction] = {}
    log_indexes: dict[int, int] = {}

    def collect_locks(state: ItemShard) -> None:
        locks.update((key, holder) for key, holder in state.locks.items() if key[:ID_BYTES] == table_id)

    def record_log_index(state: ItemShard) -> None:
        log_indexes[state.descriptor.group] = state.index

    # A transaction is acknowledged before its writes enter the outboxes. Outboxes are read in all shards, because a
    # shard that has split still delivers the changes of keys that it no longer owns.
    await store.visit_shards(collect_locks, fresh=True)
    if locks:
        await coordinator.release_decided(locks)
    await store.visit_shards(record_log_index, fresh=bool(locks))
    deadline_s, poll_s = store.clock.monotonic_s() + INDEX_WAIT_S_MAX, FIRST_POLL_S
    while not all(store.shards.by_group[group].state.has_delivered(at) for group, at in log_indexes.items()):
        if store.clock.monotonic_s() >= deadline_s:
            raise Unavailable("the global secondary indexes have not applied the latest writes")
        await asyncio.sleep(poll_s)
        poll_s = min(2 * poll_s, POLL_S_MAX)
