"""The placement of a service's shards as operators see it. It is the section `placement` of a node's information."""

from msgspec import Struct


class ShardSummary(Struct, frozen=True):
    """The replicas of one shard. Nodes are given by name."""

    group: int
    nodes: list[str]
    """The nodes that hold a replica, without the one that is receiving it."""
    unavailable: list[str]
    """Those of `nodes` that do not respond, are behind or are recovering."""
    missing: int
    """The number of further available replicas that the shard should have."""
    leader: str
    size_bytes: int
    moving_to: str
    moving_from: list[str]
    declined: str
    """The reason that the allocator does not make a move that the shard needs."""


class PlacementSummary(Struct, frozen=True):
    """The placement of all shards."""

    replicas: int
    zones: dict[str, str]
    """The zone of each member; empty if it has none."""
    shards: list[ShardSummary]
