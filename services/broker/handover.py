"""Keeps running Kafka clients working when a snapshot is restored inside the process.

- Leader epochs continue, so a consumer with KIP-320 detects that the log was truncated, and moves to the restored end.
- Groups forget their members, which then rejoin. Until a member has done so, it gets no records, because it would get
  them again afterwards. Without a committed offset, it continues at the restored end, which `latest` could pass.
- Partitions forget the producers' sequence numbers, and no producer ID is issued again.
"""

import asyncio
from collections import Counter
from collections.abc import Container

from services.broker.catalog import AllocateProducerIds
from services.broker.groups.former_members import MemberCounts
from services.broker.groups.records import GroupGeneration, StoreGeneration
from services.broker.node import BrokerNode
from services.broker.shard.partitions import ForgetProducers


class Handover:
    """What the clients know of the broker that a restore stops."""

    def __init__(self, stopped: BrokerNode, connected_client_ids: Container[str]) -> None:
        self.term = max(shard.leadership.term for shard in stopped.shards)
        """The largest leader epoch."""
        self.is_complete = False
        self._completing = asyncio.Lock()
        self._next_producer_id = stopped.catalog.next_producer_id
        members = _count_members(stopped) | stopped.former_members.awaited
        self._members = Counter(
            (group, client_id) for group, client_id in members.elements() if client_id in connected_client_ids
        )

    async def complete(self, node: BrokerNode) -> None:
        """Removes the clients from the restored data, before any shard serves a request. Raises ReplicaError."""
        async with self._completing:
            if self.is_complete:
                return
            await node.catalog_shard.read_barrier()
            if (issued := self._next_producer_id - node.catalog.next_producer_id) > 0:
                await node.catalog_shard.propose(AllocateProducerIds(issued))
            for shard in node.shards:
                await shard.read_barrier()
                if any(partition.producers.known for partition in shard.partitions):
                    await shard.propose(ForgetProducers())
                for name, record in list(shard.groups.groups.items()):
                    if record.member_count:
                        empty = GroupGeneration(record.generation.number + 1, record.generation.protocol_type)
                        await shard.propose(StoreGeneration(name, record.revision, empty, node.now_ms(), [], 0))
            node.former_members.expect(self._members)
            self.is_complete = True


def _count_members(node: BrokerNode) -> MemberCounts:
    members: MemberCounts = Counter()
    for shard in node.shards:
        for name, record in shard.groups.groups.items():
            members.update((name, member.client_id) for member in record.generation.members)
            members.update((name, member.client_id) for member in (record.modern_members or {}).values())
    return members
