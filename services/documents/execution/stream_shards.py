"""Derives the shards of a stream from the splits of the item shards.

A stream shard is the part of an item shard's log between two splits. A split closes one stream shard and opens two,
whose parent it is.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.replica.interface import ReplicaError
from cluster.replica.range_state import ShardDescriptor
from services.documents.execution.store import Store, Unavailable
from services.documents.model.keys import prefix_end
from services.documents.state.catalog import Stream


class StreamShard(NamedTuple):
    """The records of a Raft group after the log index `start_index`, and before `end_index` if that is not 0."""

    group: int
    start_index: int
    end_index: int
    parent: str

    @property
    def id(self) -> str:
        return f"shardId-{self.start_index:020d}-{self.group:016x}"


async def stream_shards(store: Store, stream: Stream) -> list[StreamShard]:
    """Returns the shards of a stream, parents first, without those that were closed before the stream began."""
    descriptors = [each.descriptor for each in await store.all_shards(fresh=True)]
    shards = [
        shard
        for shard in _lineage(descriptors, stream.table.id)
        if not 0 < shard.end_index <= stream.earlier_splits.get(shard.group, 0)
    ]
    ids = {shard.id for shard in shards}
    return [shard if shard.parent in ids else shard._replace(parent="") for shard in shards]


async def last_splits(store: Store, prefix: bytes) -> dict[int, int]:
    """Returns the log index of the last split of each group that has had keys with the prefix.

    A stale replica misses some splits. The new stream then lists some empty closed shards, and loses no record.
    """
    try:
        descriptors = [each.descriptor for each in await store.all_shards(fresh=False)]
        return {shard.group: shard.end_index for shard in _lineage(descriptors, prefix) if shard.end_index}
    except ReplicaError:
        return {}


def _lineage(descriptors: Sequence[ShardDescriptor], prefix: bytes) -> list[StreamShard]:
    """Returns all past and present stream shards whose key ranges overlap the prefix, parents first."""
    by_group = {each.group: each for each in descriptors}
    found = []
    roots = [each for each in descriptors if not each.parent]
    highs = [*(root.low for root in roots[1:]), None]
    pending = [(root.group, 0, high, "") for root, high in zip(roots, highs, strict=True)]
    while pending:
        group, start_index, high, parent = pending.pop()
        if (descriptor := by_group.get(group)) is None:
            raise Unavailable("a shard is being split")
        if descriptor.low >= prefix_end(prefix) or (high is not None and high <= prefix):
            continue
        split = next((split for split in descriptor.splits if split.index > start_index), None)
        found.append(StreamShard(group, start_index, split.index if split else 0, parent))
        if split is not None:
            pending.append((group, split.index, split.key, found[-1].id))
            pending.append((split.child, split.index, high, found[-1].id))
    return sorted(found, key=lambda shard: shard.id)
