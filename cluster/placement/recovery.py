"""Recovery from quorum loss for a service whose shards are on different members. All members must be stopped.

The newest surviving replica of each Raft group becomes its only voter. The other surviving replicas lose their vote
until they have caught up with it. The member table may have lost changes like any other state, and a stale table would
make members delete the only copy of a shard. Its log therefore gets commands that make it match the chosen replicas.

No replica is deleted, and an interrupted recovery can be repeated.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from cluster.placement.survivors import Survivor
from cluster.raft.driver.quorum_loss import StoredLog, force_single_voter, newest_log, withhold_votes
from cluster.replica.bootstrap import DIRECTORY
from cluster.replica.commands import encode
from cluster.replica.member_table import AddMember, MemberEntry, MemberTable, Placement, RemoveMember, SetPlacement
from cluster.replica.range_shards import CHILD_GROUPS
from cluster.replica.sessions import ENVELOPE, MEMBERS_VERSION

TABLE_GROUP = 1
"""The first Raft group of every service with replica placement."""


class Unrecoverable(Exception):
    """The surviving replicas do not make up the service's state. Nothing was changed."""


class RecoveryPlan(NamedTuple):
    """The changes with which a service regains its quorums."""

    sources: dict[int, Survivor]
    """The member with the newest replica of each Raft group."""
    without_majority: list[int]
    """The groups that can lose acknowledged writes. The newest replica of any other group has them all."""
    unapplied_splits: list[int]
    """The groups that splits will create when the logs are replayed. They start with their parents' former voters."""
    table_commands: list[bytes]


async def plan_recovery(
    survivors: Sequence[Survivor], members: Mapping[int, MemberEntry], table_directory: str
) -> RecoveryPlan:
    """Chooses the replicas from which a service continues, and changes nothing.

    `members` are all current members, with or without data. `table_directory` has the state of the first group, or is
    empty if that is in memory. Raises Unrecoverable, and the errors of `Survivor`.
    """
    sources = {}
    without_majority = []
    for group in sorted({group for survivor in survivors for group in survivor.logs}):
        logs = {survivor.id: survivor.logs[group] for survivor in survivors if group in survivor.logs}
        newest = newest_log(logs)
        sources[group] = next(survivor for survivor in survivors if survivor.id == newest)
        voting = {member for member, log in logs.items() if log.is_voting}
        if not logs[newest].has_majority(voting):
            without_majority.append(group)
    if TABLE_GROUP not in sources:
        raise Unrecoverable(f"no replica is left of Raft group {TABLE_GROUP}, which has the table of members")
    table = await sources[TABLE_GROUP].member_table(TABLE_GROUP, table_directory)
    removed = {group for survivor in survivors for group in survivor.removed}
    if not table.replicas:
        if removed:
            raise Unrecoverable(f"the replicas of Raft group {TABLE_GROUP} are older than the first move of a shard")
        return RecoveryPlan(sources, without_majority, [], [])
    shards, unapplied = await _follow_splits(table, sources, {*sources, *table.shards, *removed})
    required = {*shards, *table.shards, *removed}
    lost = sorted(required - sources.keys())
    if lost:
        raise Unrecoverable(f"no replica is left of {_describe(lost, table)}")
    orphans = sorted(sources.keys() - shards.keys() - {TABLE_GROUP})
    if orphans:
        raise Unrecoverable(
            f"shard {orphans[0]} was split off a shard whose surviving replicas are older than the split"
        )
    # An interrupted removal leaves a node that the table has already removed.
    members = {member: entry for member, entry in members.items() if member not in table.removed}
    on_removed_nodes = [group for group, source in sources.items() if source.id not in members]
    if on_removed_nodes:
        raise Unrecoverable(
            f"the newest replica of Raft group {on_removed_nodes[0]} is on a node that has been removed"
        )
    for group, placement in shards.items():
        voters = _choose_voters(sources[group].id, sources[group].logs[group], members)
        shards[group] = replace(placement, voters=voters, joining=0, leaving=(), epoch=placement.epoch + 1)
    return RecoveryPlan(sources, without_majority, unapplied, _table_commands(table, members, shards))


async def _follow_splits(
    table: MemberTable, sources: Mapping[int, Survivor], existing: set[int]
) -> tuple[dict[int, Placement], list[int]]:
    """Returns the shards that descend from the initial ones in the chosen replicas, and the unapplied splits."""
    shards = {group: placement for group, placement in table.shards.items() if group not in CHILD_GROUPS}
    pending = list(shards)
    unapplied = []
    while pending:
        group = pending.pop()
        state = shards[group].state
        if group not in sources or not state:
            continue
        applied, logged = await sources[group].splits(group, f"{state}/{group}")
        unapplied += [split.child for split in logged if split.child not in existing]
        applied_elsewhere = [split for split in logged if split.child in existing]
        for split in (*applied, *applied_elsewhere):
            shards[split.child] = table.shards.get(split.child) or Placement((), state=state, low=split.key)
            pending.append(split.child)
    return shards, unapplied


def _choose_voters(source: int, log: StoredLog, members: Mapping[int, MemberEntry]) -> tuple[int, ...]:
    """Returns the members that should hold a shard. The allocator corrects their number afterwards."""
    remaining_voters = log.configuration.voters & members.keys()
    return tuple(sorted({source, *remaining_voters}))


def _describe(groups: Sequence[int], table: MemberTable) -> str:
    """Returns a list of shards, with the nodes that the table has for them."""
    by_nodes: dict[str, list[str]] = {}
    for group in groups:
        holders = table.shards[group].holders if group in table.shards else ()
        names = sorted(table.present[member].name for member in holders if member in table.present)
        nodes = ", ".join(names) or "unknown nodes"
        by_nodes.setdefault(nodes, []).append(str(group))
    descriptions = []
    for nodes, shards in by_nodes.items():
        noun = "shards" if len(shards) > 1 else "shard"
        descriptions.append(f"{noun} {', '.join(shards)} (last on {nodes})")
    return "; ".join(descriptions)


def _table_commands(
    table: MemberTable, members: Mapping[int, MemberEntry], shards: dict[int, Placement]
) -> list[bytes]:
    """Returns the commands that give `table` these members and shards, and applies them to it."""
    commands = []

    def add(command: AddMember | RemoveMember | SetPlacement) -> None:
        command.apply(table)
        sessionless_envelope = ENVELOPE.pack(MEMBERS_VERSION, 0, 0, 0, 0)
        commands.append(sessionless_envelope + encode(command))

    # A former member must hold no shard, and must be gone before a new one can take its name.
    add(SetPlacement(table.version, tuple(table.present), table.replicas, shards, {}))
    for member in sorted(table.present.keys() - members.keys()):
        add(RemoveMember(member))
    for member in sorted(members.keys() - table.present.keys()):
        add(AddMember(members[member].name, members[member].address, member))
    return commands


async def execute_recovery(
    plan: RecoveryPlan, survivors: Sequence[Survivor], commands: Callable[[int, int], Sequence[bytes]]
) -> None:
    """Rewrites the survivors' logs. See `force_single_voter` for `commands` and the errors."""
    terms = {}
    for group in plan.sources:
        terms[group] = max(survivor.logs[group].term for survivor in survivors if group in survivor.logs)

    def all_commands(group: int, term: int) -> list[bytes]:
        if group == TABLE_GROUP:
            return [*plan.table_commands, *commands(group, term)]
        return list(commands(group, term))

    # No group may have two quorums at any time, so this comes first.
    for survivor in survivors:
        behind = [group for group in survivor.logs if plan.sources[group] is not survivor]
        await withhold_votes(survivor.runtime, DIRECTORY, behind)
    for survivor in survivors:
        source_terms = {group: terms[group] for group, source in plan.sources.items() if source is survivor}
        await force_single_voter(survivor.runtime, DIRECTORY, survivor.id, all_commands, source_terms)
