"""`Metadata` implementations: a client of other processes, and in-memory for tests. See also `placed.py`."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from cluster.replica import LocalReplica
from cluster.replica.commands import Query, ResultT
from cluster.replica.interface import Leadership
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.remote import RemoteStateClient
from cluster.replica.state import LocalReplicatedState, StateReplica
from services.objects.errors import ErrorCode, S3Error

# All modules that have commands or queries.
from services.objects.metadata import (  # noqa: F401
    blob_index,
    buckets,
    cluster,
    event_origins,
    garbage,
    objects,
    repair_state,
    uploads,
)
from services.objects.metadata.interface import ShardState

NAME = "orrery.objects.v1.Metadata"
"""The gRPC service name for metadata requests between processes."""
Shard: TypeAlias = StateReplica[ShardState]


class ReplicatedMetadata(LocalReplicatedState[ShardState]):
    """An implementation of `ShardedMetadata` for tests, with a local replica of every shard."""

    refused = S3Error

    def __init__(self, shards: Sequence[Shard]) -> None:
        super().__init__(shards)
        self.shard_count = len(shards)

    async def query_number(self, number: int, query: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        return await self.shards[number].query(query, fresh=fresh)

    def leads(self, number: int) -> bool:
        return self.shards[number].replica.leadership.is_self

    def on_leadership(self, number: int, callback: Callable[[Leadership], None]) -> None:
        self.shards[number].replica.on_leadership(callback)


class RemoteMetadata(RemoteStateClient[ShardState]):
    """The `Metadata` implementation of a tool, or of a process that `objects.metadata_nodes` does not name."""

    refused = S3Error
    unavailable_code = ErrorCode.SERVICE_UNAVAILABLE


def local_metadata(shards: int = 1) -> ReplicatedMetadata:
    """Returns in-memory metadata for tests: the real state machines without a Raft log."""
    machines = [in_memory_state_machine(ShardState) for _ in range(shards)]
    return ReplicatedMetadata([Shard(LocalReplica(machine), machine) for machine in machines])
