"""The placement of a service's shards as operators see it. It is the section `placement` of a node's information."""

from collections.abc import Mapping

from msgspec import Struct

from cluster.replica.member_table import MemberTable


class ShardSummary(Struct, frozen=True):
    """The replicas of one shard. Nodes are given by name."""

    group: int
    nodes: list[str]
    """The nodes that hold a replica, without the one that is receiving it."""
    unavailable: list[str]
    """The holders that do not respond, are behind or are recovering."""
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


def summarize_table(table: MemberTable, names: Mapping[int, str]) -> dict[str, object]:
    """Returns a table's version, and its placement without the facts that only the allocator has, such as leaders."""

    def named(members: set[int]) -> list[str]:
        return sorted(names.get(member, f"{member:x}") for member in members)

    shards = []
    for group, each in sorted(table.shards.items()):
        nodes = named(set(each.holders) - {each.joining})
        leaving = named(set(each.leaving))
        shards.append(ShardSummary(group, nodes, [], 0, "", 0, names.get(each.joining, ""), leaving, ""))
    zones = {entry.name: table.zones.get(member, "") for member, entry in table.present.items()}
    return {"version": table.version, "placement": PlacementSummary(table.replicas, zones, shards)}
