"""The `Metadata` implementation that calls other processes. `placed.py` has the one with local replicas."""

from typing import TypeAlias

from cluster.replica.remote import RemoteStateClient
from cluster.replica.state import StateReplica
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


class RemoteMetadata(RemoteStateClient[ShardState]):
    """The `Metadata` implementation of a tool, or of a process that `objects.metadata_nodes` does not name."""

    refused = S3Error
    unavailable_code = ErrorCode.SERVICE_UNAVAILABLE
