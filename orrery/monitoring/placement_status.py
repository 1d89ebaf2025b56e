"""The placement of a service's shards, as `orrery status`, rolling restarts and the console see it."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from runtime.terminal import format_size

LISTED_MAX = 5
"""The number of shards that a message names."""


@dataclass(frozen=True, slots=True)
class ShardStatus:
    """The replicas of one shard. The fields are those of `ShardSummary`, and a contract with scripts."""

    group: int
    nodes: list[str]
    unavailable: list[str]
    missing: int
    leader: str
    size_bytes: int
    moving_to: str
    moving_from: list[str]
    declined: str

    @property
    def has_majority(self) -> bool:
        return 2 * len(self.unavailable) < len(self.nodes)

    @property
    def is_moving(self) -> bool:
        return bool(self.moving_to or self.moving_from)

    def needed_without(self, node: str, down: Collection[str]) -> list[str]:
        """Returns the shard's unavailable nodes if stopping `node` would end its majority, or else an empty list.

        It checks the current voters, and those after the move in progress.
        """
        after_move = {*self.nodes, self.moving_to} - {"", *self.moving_from}
        for voters in (set(self.nodes), after_move):
            absent = voters & {*self.unavailable, *down}
            available = voters - absent
            quorum = len(voters) // 2 + 1
            if node in available and len(available) == quorum:
                return sorted(absent)
        return []


@dataclass(frozen=True, slots=True)
class NodeLoad:
    """The replicas that one node holds."""

    node: str
    zone: str
    replicas: int
    leaders: int
    size_bytes: int
    arriving: int
    leaving: int


@dataclass(frozen=True, slots=True)
class PlacementStatus:
    """The placement of all shards of a service."""

    replicas: int
    """The number of replicas that each shard should have."""
    zones: dict[str, str]
    """The zone of each node; empty if it has none."""
    shards: list[ShardStatus]
    is_current: bool = True
    """Whether the allocator has reported it. Otherwise it is a node's copy of the table, without leaders and sizes."""

    def with_live_nodes(self, live: Collection[str]) -> "PlacementStatus":
        """Returns a copy in which the other nodes are unavailable. The allocator notices that only at its next poll."""
        wanted = min(self.replicas, len(self.zones))
        shards = []
        for shard in self.shards:
            unavailable = [node for node in shard.nodes if node in shard.unavailable or node not in live]
            available_count = len(shard.nodes) - len(unavailable)
            missing = max(shard.missing, wanted - available_count)
            leader = shard.leader if shard.leader in live else ""
            shards.append(replace(shard, unavailable=unavailable, missing=missing, leader=leader))
        return replace(self, shards=shards)

    @property
    def has_majorities(self) -> bool:
        """Whether every shard has a majority. Without any shards, no node that responds knows the placement."""
        return bool(self.shards) and all(shard.has_majority for shard in self.shards)

    @property
    def leaderless(self) -> list[ShardStatus]:
        return [shard for shard in self.shards if self.is_current and not shard.leader]

    @property
    def missing(self) -> int:
        return sum(shard.missing for shard in self.shards)

    @property
    def expected(self) -> int:
        return len(self.shards) * min(self.replicas, len(self.zones))

    def node_loads(self) -> list[NodeLoad]:
        loads = []
        for node, zone in sorted(self.zones.items()):
            held = [shard for shard in self.shards if node in shard.nodes]
            leaders = sum(shard.leader == node for shard in held)
            size_bytes = sum(shard.size_bytes for shard in held)
            arriving = sum(shard.moving_to == node for shard in self.shards)
            leaving = sum(node in shard.moving_from for shard in held)
            loads.append(NodeLoad(node, zone, len(held), leaders, size_bytes, arriving, leaving))
        return loads


@dataclass(frozen=True, slots=True)
class TableCopy:
    """A node's copy of the placement table."""

    version: int
    placement: PlacementStatus


def newest_placement(reports: Iterable[PlacementStatus | TableCopy | None]) -> PlacementStatus | None:
    """Returns the allocator's report, or else the newest copy of the table, or None if all nodes have all shards."""
    copies = []
    for report in reports:
        if isinstance(report, PlacementStatus):
            return report
        if report is not None:
            copies.append(report)
    if not copies:
        return None
    newest = max(copies, key=lambda copy: copy.version)
    return replace(newest.placement, is_current=False)


def placement_rows(placement: PlacementStatus) -> list[tuple[str, ...]]:
    """Returns the cells of each node: its name, zone, replicas, leaders, size and moves."""
    rows: list[tuple[str, ...]] = []
    for load in placement.node_loads():
        moves = []
        if load.arriving:
            moves.append(f"{load.arriving} in")
        if load.leaving:
            moves.append(f"{load.leaving} out")
        leaders = str(load.leaders) if placement.is_current else "-"
        size = format_size(load.size_bytes) if placement.is_current else "-"
        rows.append((load.node, load.zone or "-", str(load.replicas), leaders, size, ", ".join(moves) or "-"))
    return rows


def unavailable_message(service: str, placement: PlacementStatus) -> str:
    """Returns the warning that names the shards that reject requests, or an empty string."""
    if not placement.shards:
        return f"{service} rejects requests: no node that responds can read the placement of its shards."
    lost = [shard for shard in placement.shards if not shard.has_majority]
    if lost:
        nodes = ", ".join(sorted({node for shard in lost for node in shard.unavailable}))
        shards = _name_shards(lost, placement)
        return f"{service} has no majority in {shards}; unavailable: {nodes}. Requests for their data fail."
    if leaderless := placement.leaderless:
        return f"{service} has no leader now in {_name_shards(leaderless, placement)}. Requests for their data wait."
    return ""


def missing_message(service: str, placement: PlacementStatus) -> str:
    """Returns the warning about missing replicas, or an empty string."""
    degraded = [shard for shard in placement.shards if shard.missing]
    if not degraded:
        return ""
    nodes = ", ".join(sorted({node for shard in degraded for node in shard.unavailable}))
    cause = f"; down or catching up: {nodes}" if nodes else ""
    return f"{service} lacks replicas of {_name_shards(degraded, placement)}{cause}."


def move_messages(service: str, placement: PlacementStatus) -> list[str]:
    """Returns a line for each move in progress, and for each reason for which the allocator declines moves."""
    moving = [shard for shard in placement.shards if shard.is_moving]
    lines = []
    for shard in moving[:LISTED_MAX]:
        source = f" from {', '.join(shard.moving_from)}" if shard.moving_from else ""
        target = f" to {shard.moving_to}" if shard.moving_to else ""
        if source and target:
            verb = "moving"
        elif target:
            verb = "copying"
        else:
            verb = "removing"
        lines.append(f"{service} is {verb} a replica of shard {shard.group}{source}{target}.")
    if len(moving) > LISTED_MAX:
        lines.append(f"{service} has {len(moving) - LISTED_MAX} more moves in progress.")
    for reason in sorted({shard.declined for shard in placement.shards} - {""}):
        shards = [shard for shard in placement.shards if shard.declined == reason]
        lines.append(f"{service} is not moving {_name_shards(shards, placement)}: {reason}.")
    return lines


def _name_shards(shards: list[ShardStatus], placement: PlacementStatus) -> str:
    groups = ", ".join(str(shard.group) for shard in shards[:LISTED_MAX])
    if len(shards) > LISTED_MAX:
        groups += ", ..."
    return f"{len(shards)} of {len(placement.shards)} shards ({groups})"
