"""Makes the catalog and the shards consistent after `orrery recover`, which can leave each at a different time.

A coordinator and its partitions may disagree about a producer's epoch and transaction number. Every open transaction is
therefore aborted, and every transactional ID continues with a new producer ID. A committed offset may be beyond the end
of its partition, whose next records it would skip, so the offsets are clamped before any shard serves a request.
"""

import asyncio
from typing import Any

from cluster.replica.batching import split_batches
from cluster.replica.commands import Command, encode
from services.broker.catalog import PRODUCER_IDS_TO_SKIP, AllocateProducerIds
from services.broker.groups.offsets import ClampOffsets, RecoverGroups
from services.broker.node import BrokerNode
from services.broker.queues.commands import ForgetMovedMessages
from services.broker.shard.partitions import AbortOpenTransactions
from services.broker.shard.shard import DataShard
from services.broker.transactions.records import DeleteTransactionalIds


def recovery_commands(*, is_catalog: bool) -> list[bytes]:
    """Returns the commands that the catalog or a shard applies first after `orrery recover`."""
    commands: list[Command[Any, Any]]
    if is_catalog:
        commands = [AllocateProducerIds(PRODUCER_IDS_TO_SKIP)]
    else:
        commands = [DeleteTransactionalIds(), AbortOpenTransactions(), RecoverGroups(), ForgetMovedMessages()]
    return [command.prefix + encode(command) for command in commands]


class OffsetRecovery:
    """Clamps the committed offsets of all shards to the recovered logs. The survivor initially leads every shard."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._clamping = asyncio.Lock()

    async def complete(self) -> None:
        """Returns once the offsets are clamped, which is immediately without a recovery. Raises ReplicaError."""
        shards = self._node.shards
        async with self._clamping:
            if not any(shard.groups.has_unclamped_offsets for shard in shards):
                return
            for shard in (self._node.catalog_shard, *shards):
                await shard.read_barrier()
            for shard in shards:
                if shard.groups.has_unclamped_offsets:
                    for batch in split_batches(self._exceeded_ends(shard)):
                        await shard.propose(ClampOffsets(batch, is_last=False))
                    await shard.propose(ClampOffsets([], is_last=True))

    def _exceeded_ends(self, shard: DataShard) -> list[tuple[str, str, int, int]]:
        """Returns the group, topic, partition and log end offset of each committed offset that is beyond the log."""
        ends = []
        for group, record in shard.groups.groups.items():
            for name, topic in record.offsets.items():
                for number, committed in topic.partitions.items():
                    end = self._node.log_end_offset(name, number)
                    if committed.offset > end:
                        ends.append((group, name, number, end))
        return ends
