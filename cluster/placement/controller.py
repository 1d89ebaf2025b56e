"""Runs the allocator on the leader of the member table: polls the members, and commits the changes of placement."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from math import inf

import grpc.aio
from msgspec.structs import replace
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.placement.allocator import Health, Move, NodeState, ShardState, plan_moves
from cluster.placement.config import DEFAULT_REPLICAS, PlacementSection
from cluster.placement.local_replicas import LocalReplicas
from cluster.placement.reports import LeaderReport, NodeReport, Poll, request_report
from cluster.placement.summary import PlacementSummary, ShardSummary
from cluster.raft.core import ProposalDropped
from cluster.replica.commands import CommandRefused, encode
from cluster.replica.interface import NoLeader
from cluster.replica.member_table import MemberEntry, Placement, SetInitialMembers, SetPlacement
from cluster.replica.table_view import TableView
from cluster.service.members import ClusterIdentity
from runtime.tasks import wait_for_event

POLL_INTERVAL_S = 1.0
COMMIT_POLL_S = 0.05
COMMIT_POLLS_MAX = 40
STALLED_S = 30.0
"""The time without a response after which a move to a node is abandoned."""
ELECTION_S = 10.0
"""The time without a leader after which a majority of a shard's replicas count as missing."""
SPREAD_BYTES_MIN = 1 << 20
"""The size up to which a range shard is not split to spread it."""

_log = logging.getLogger(__name__)


class PlacementController(Collector):
    """The allocator's driver. It keeps nothing that another member would need in order to take over."""

    def __init__(
        self,
        identity: ClusterIdentity,
        view: TableView,
        local: LocalReplicas,
        settings: PlacementSection,
        channel: Callable[[int], grpc.aio.Channel | None],
    ) -> None:
        self.summary: PlacementSummary | None = None
        """The result of the last poll, while this member runs the allocator."""
        self._identity = identity
        self._view = view
        self._local = local
        self._settings = settings
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._responded_s: dict[int, float] = {}
        self._leaderless_since_s: dict[int, float] = {}
        self._throttled_until_s: dict[int, float] = {}
        self._sizes: dict[int, int] = {}
        self._declined: dict[int, str] = {}
        self._spread_bytes_max = 0
        self._moves_started = 0
        self._changed = asyncio.Event()
        view.observers.append(self._changed.set)
        identity.observers.append(self._changed.set)

    async def run(self) -> None:
        while True:
            self._changed.clear()
            if not self._view.table.replicas and len(self._identity.members) <= DEFAULT_REPLICAS:
                await wait_for_event(self._changed, None)
                continue
            if not self._is_leader():
                self.summary = None
                self._responded_s.clear()
                self._leaderless_since_s.clear()
                self._declined.clear()
            elif self._view.table.replicas:
                await self._run_round()
            else:
                with suppress(CommandRefused, NoLeader):
                    await self.enable()
            await asyncio.sleep(POLL_INTERVAL_S)

    def _is_leader(self) -> bool:
        return (replica := self._view.replica) is not None and replica.leadership.is_self

    def _member_ids(self) -> tuple[int, ...]:
        return tuple(sorted(self._view.table.present or self._identity.addresses))

    async def _poll(self, members: tuple[int, ...]) -> dict[int, NodeReport]:
        poll = Poll(self._spread_bytes_max)
        own = self._identity.member.id
        reports = await asyncio.gather(
            *(
                self._local.report(poll) if each == own else request_report(self._channel(each), poll)
                for each in members
            )
        )
        return {member: report for member, report in zip(members, reports, strict=True) if report is not None}

    async def enable(self) -> None:
        """Records that all members hold all shards, from which the allocator starts. It does nothing unless all members
        respond and can move replicas. Raises NoLeader.
        """
        members = self._member_ids()
        reports = {} if self._view.table.replicas else await self._poll(members)
        if len(reports) < len(members) or self._view.table.replicas:
            return
        keeps_all = any(report.keeps_all_replicas for report in reports.values())
        replicas = self._settings.replicas or max(DEFAULT_REPLICAS, len(members) * keeps_all)
        shards = {group: replace(each, voters=members) for group, each in _unplaced_shards(reports).items()}
        zones = {member: report.zone for member, report in reports.items()}
        founders = {each.id: MemberEntry(each.name, each.peer_address) for each in self._identity.members}
        if not await self._commit(SetInitialMembers(founders), SetPlacement(0, members, replicas, shards, zones)):
            raise NoLeader("the placement of replicas was not committed in time")
        _log.info("replicas can now move between nodes", extra={"replicas": replicas})

    async def _commit(self, *commands: SetInitialMembers | SetPlacement) -> bool:
        """Proposes changes, and returns whether the table has changed in time."""
        version = self._view.table.version
        if (replica := self._view.replica) is None:
            return False
        with suppress(ProposalDropped):
            for command in commands:
                replica.propose_table_command(encode(command))
            for _ in range(COMMIT_POLLS_MAX):
                await asyncio.sleep(COMMIT_POLL_S)
                if self._view.table.version != version:
                    return True
        return False

    async def _run_round(self) -> None:
        version = self._view.table.version
        members = self._member_ids()
        reports = await self._poll(members)
        table = self._view.table
        if table.version != version or not self._is_leader():
            return
        leaders = _newest_leaders(reports)
        self._sizes.update((group, report.size_bytes) for group, (_, report) in leaders.items())
        changes = self._observed_changes(reports, leaders)
        placements = table.shards | changes
        replicas = self._settings.replicas or table.replicas
        nodes = [self._node_state(member, reports) for member in members]
        shards = [self._shard_state(group, each, leaders.get(group), reports) for group, each in placements.items()]
        spread_bytes_max = self._choose_spread_limit(len(members), replicas)
        plan = plan_moves(nodes, shards, replicas)
        self._log_declined(plan.declined)
        self._summarize(placements, leaders, nodes, replicas)
        # The members have not yet said which shards exceed a new limit, so a move could copy one that will split.
        moves = plan.moves if bool(spread_bytes_max) == bool(self._spread_bytes_max) else []
        self._spread_bytes_max = spread_bytes_max
        changes |= {move.group: _apply_move(placements[move.group], move) for move in moves}
        zones = {member: report.zone for member, report in reports.items() if report.zone != table.zones.get(member)}
        is_changed = changes or zones or replicas != table.replicas
        if is_changed and await self._commit(SetPlacement(version, members, replicas, changes, zones)):
            for move in moves:
                self._on_move_started(move)

    def _observed_changes(
        self, reports: Mapping[int, NodeReport], leaders: Mapping[int, tuple[int, LeaderReport]]
    ) -> dict[int, Placement]:
        """Returns the placements of the shards that splits have created, and of those whose moves are complete."""
        table = self._view.table
        changes = {}
        for group, each in _unplaced_shards(reports).items():
            if group not in table.shards:
                voters = tuple(member for member in each.voters if member in table.present)
                changes[group] = replace(each, voters=voters or self._member_ids())
        for group, each in table.shards.items():
            if group in leaders and leaders[group][1].completed_epoch == each.epoch:
                changes[group] = replace(each, joining=0, leaving=(), epoch=each.epoch + 1)
                _log.info("a move is complete", extra={"group": group, "nodes": self._names(each.voters)})
        return changes

    def _node_state(self, member: int, reports: Mapping[int, NodeReport]) -> NodeState:
        now_s = self._loop.time()
        report = reports.get(member)
        if report is not None or member not in self._responded_s:
            self._responded_s[member] = now_s
        health = Health.UP
        silent_s = now_s - self._responded_s[member]
        if silent_s >= self._settings.node_dead_s:
            health = Health.DEAD
        elif report is None:
            health = Health.STALLED if silent_s >= STALLED_S else Health.DOWN
        return NodeState(
            member,
            self._view.table.zones.get(member, "") if report is None else report.zone,
            health,
            is_draining=any(member in each.draining for each in reports.values()),
            is_full=report is not None and report.is_full,
            is_throttled=now_s < self._throttled_until_s.get(member, -inf),
        )

    def _shard_state(
        self,
        group: int,
        placement: Placement,
        leader: tuple[int, LeaderReport] | None,
        reports: Mapping[int, NodeReport],
    ) -> ShardState:
        return ShardState(
            group,
            placement.voters,
            self._sizes.get(group, 0),
            placement.joining,
            placement.is_moving,
            has_leader=leader is not None,
            is_lagging=leader is not None and bool(leader[1].lagging),
            is_splitting=leader is not None and leader[1].will_split,
            obsolete_copies=[
                each for each in reports if group in reports[each].groups and each not in placement.holders
            ],
            warming_up=[each for each in placement.voters if each in reports and group in reports[each].warming_up],
        )

    def _choose_spread_limit(self, members: int, replicas: int) -> int:
        """Returns the size at which a range shard is a third of what each member should store."""
        if members <= replicas:
            return 0
        if self._sizes.keys() != self._view.table.shards.keys():  # The total is not known.
            return self._spread_bytes_max
        return max(SPREAD_BYTES_MIN, sum(self._sizes.values()) * replicas // (3 * members))

    def _on_move_started(self, move: Move) -> None:
        size_bytes = self._sizes.get(move.group, 0)
        self._moves_started += 1
        self._throttled_until_s[move.target] = self._loop.time() + size_bytes / self._settings.move_bytes_per_s
        nodes = {"source": self._names(move.sources), "target": self._identity.names.get(move.target, "")}
        _log.info("moving a replica", extra={"group": move.group, **nodes, "bytes": size_bytes, "reason": move.reason})

    def _log_declined(self, declined: dict[int, str]) -> None:
        for group, reason in declined.items():
            if self._declined.get(group) != reason:
                _log.info("declined to move a replica", extra={"group": group, "reason": reason})
        self._declined = declined

    def _names(self, members: tuple[int, ...]) -> list[str]:
        return sorted(self._identity.names.get(member, f"{member:x}") for member in members)

    def _summarize(
        self,
        placements: Mapping[int, Placement],
        leaders: Mapping[int, tuple[int, LeaderReport]],
        nodes: list[NodeState],
        replicas: int,
    ) -> None:
        names = self._identity.names
        shards = []
        down = {node.id for node in nodes if node.health is not Health.UP}
        now_s = self._loop.time()
        before = self._leaderless_since_s
        self._leaderless_since_s = {group: before.get(group, now_s) for group in placements if group not in leaders}
        for group, placement in sorted(placements.items()):
            leader, report = leaders.get(group, (0, None))
            holders = set(placement.holders) - {placement.joining}
            unavailable = holders & down.union(report.lagging if report else ())
            available = len(holders - unavailable)
            if now_s - self._leaderless_since_s.get(group, now_s) >= ELECTION_S:
                available = min(available, len(holders) // 2)  # Only a leader knows which replicas are recovering.
            shard = ShardSummary(
                group,
                self._names(tuple(holders)),
                self._names(tuple(unavailable)),
                max(0, min(replicas, len(nodes)) - available),
                names.get(leader, ""),
                self._sizes.get(group, 0),
                names.get(placement.joining, ""),
                self._names(placement.leaving),
                self._declined.get(group, ""),
            )
            shards.append(shard)
        zones = {names.get(node.id, ""): node.zone for node in nodes}
        self.summary = PlacementSummary(replicas, zones, shards)

    def collect(self) -> Iterator[Metric]:
        shards = self.summary.shards if self.summary is not None else []
        yield GaugeMetricFamily(
            "orrery_placement_missing_replicas",
            "Replicas that the shards lack or cannot use, according to the node that runs the allocator.",
            sum(shard.missing for shard in shards),
        )
        yield GaugeMetricFamily(
            "orrery_placement_moving_shards",
            "Shards with a move in progress, according to the node that runs the allocator.",
            sum(bool(shard.moving_to or shard.moving_from) for shard in shards),
        )
        yield CounterMetricFamily("orrery_placement_moves", "Moves that this node has started.", self._moves_started)


def _unplaced_shards(reports: Mapping[int, NodeReport]) -> dict[int, Placement]:
    shards: dict[int, Placement] = {}
    for report in reports.values():
        shards |= {group: each for group, each in report.unplaced.items() if each.voters or group not in shards}
    return shards


def _newest_leaders(reports: Mapping[int, NodeReport]) -> dict[int, tuple[int, LeaderReport]]:
    """Returns the leader of each shard, with its report."""
    led = [(group, (member, each)) for member, report in reports.items() for group, each in report.led.items()]
    return dict(sorted(led, key=lambda entry: entry[1][1].term))


def _apply_move(placement: Placement, move: Move) -> Placement:
    voters = {*placement.voters, move.target} - {0, *move.sources}
    leaving = {*placement.leaving, *move.sources} - {move.target}
    return replace(
        placement,
        voters=tuple(sorted(voters)),
        joining=move.target,
        leaving=tuple(sorted(leaving)),
        epoch=placement.epoch + 1,
    )
