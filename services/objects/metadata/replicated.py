"""`Metadata` implementations: local replicas, remote replicas, and in-memory for tests."""

from typing import TypeAlias

from cluster.replica import LocalReplica
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.remote import RemoteStateClient
from cluster.replica.state import LocalReplicatedState, StateReplica
from services.objects.errors import S3Error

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
from services.objects.metadata.interface import ShardState, shard_of

NAME = "orrery.objects.v1.Metadata"
"""The gRPC service name for metadata requests between processes."""
Shard: TypeAlias = StateReplica[ShardState]


class ReplicatedMetadata(LocalReplicatedState[ShardState]):
    """An implementation of `Metadata` for a process that has a replica of every metadata shard."""

    refused = S3Error

    def is_leader_for(self, bucket: str) -> bool:
        """Returns whether this process believes that it leads the bucket's shard."""
        return self.shards[shard_of(bucket, len(self.shards))].replica.leadership.is_self


class RemoteMetadata(RemoteStateClient[ShardState]):
    """The `Metadata` implementation of a process without replicas, which sends requests to other processes."""

    refused = S3Error


def local_metadata(shards: int = 1) -> ReplicatedMetadata:
    """Returns in-memory metadata for tests: the real state machines without a Raft log."""
    machines = [in_memory_state_machine(ShardState) for _ in range(shards)]
    return ReplicatedMetadata([Shard(LocalReplica(machine), machine) for machine in machines])
