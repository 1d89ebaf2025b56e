"""Delivers the changes in a shard's outbox to the shards of the global indexes, in order and exactly once.

The destination remembers the last position that it has applied from each source, so it ignores a repeated or late
delivery. After a split, the child delivers nothing until its ancestors have delivered their older changes.
"""

import asyncio
from contextlib import suppress

from cluster.replica.batching import first_batch
from cluster.replica.interface import ReplicaError
from cluster.replica.shards import Shard
from runtime.tasks import wait_for_event
from services.documents.execution.store import RETRY_INTERVAL_S, Store
from services.documents.state.maintenance import AcknowledgeIndexChanges, ApplyIndexChanges
from services.documents.state.records import IndexChange
from services.documents.state.shard import ItemShard

DELIVERY_CHANGES_MAX = 500
IDLE_S = 1.0
"""The longest wait for a change. A split or a snapshot replaces the state, and with it the wake-up callback."""


async def ancestors_have_delivered(store: Store, shard: Shard[ItemShard]) -> bool:
    """Returns whether all changes that were made before the shard split off have been delivered."""
    descriptor = shard.state.descriptor
    with suppress(ReplicaError):
        while descriptor.parent and (low := store.shards.low_key_by_group.get(descriptor.parent)) is not None:
            parent = await store.progress_of(low, fresh=False)
            if not parent.has_delivered(descriptor.first_index):
                return False
            descriptor = parent.descriptor
    return not descriptor.parent


async def deliver_index_changes(store: Store, shard: Shard[ItemShard]) -> None:
    """Delivers a shard's index changes until it is cancelled."""
    while not shard.state.descriptor.group or not await ancestors_have_delivered(store, shard):  # noqa: ASYNC110
        await asyncio.sleep(RETRY_INTERVAL_S)
    has_changes = asyncio.Event()
    while True:
        has_changes.clear()
        shard.state.on_index_change = has_changes.set
        if not (changes := first_batch(shard.state.undelivered(), items_max=DELIVERY_CHANGES_MAX)):
            await wait_for_event(has_changes, IDLE_S)
        elif not await _try_deliver(store, shard, changes):
            await asyncio.sleep(RETRY_INTERVAL_S)


async def _try_deliver(store: Store, shard: Shard[ItemShard], changes: list[IndexChange]) -> bool:
    with suppress(ReplicaError):
        applied = await store.propose_by_shard(
            changes, lambda change: change.key, lambda part: ApplyIndexChanges(shard.group, part, store.now_ms())
        )
        if all(applied):
            await shard.propose(AcknowledgeIndexChanges(changes[-1].position))
            store.metrics.index_changes.inc(len(changes))
            return True
    return False
