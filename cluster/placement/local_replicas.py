"""Opens and deletes this member's replicas as the placement table says, and reports their state to the allocator.

A replica is deleted only if a linearizable read of the table shows that the member holds it no longer. The table shows
that only after the shard's leader has confirmed a Raft configuration without the member.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from math import inf
from typing import Any

from cluster.placement.config import DEFAULT_REPLICAS
from cluster.placement.reports import LeaderReport, NodeReport, Poll
from cluster.raft.core.types import Configuration
from cluster.replica.interface import ReplicaError
from cluster.replica.member_table import Placement
from cluster.replica.range_shards import RangeShards
from cluster.replica.shards import Shard, ShardSet
from cluster.replica.table_view import TableView
from cluster.service.members import ClusterIdentity
from runtime.tasks import TaskScope, wait_for_event

CHECK_INTERVAL_S = 1.0
CONFIRM_TIMEOUT_S = 1.0
DRAIN_S = 60.0
"""The time after a request to remove a member for which its replicas keep moving away. The operator's tool repeats the
request, so an abandoned removal ends by itself.
"""

_log = logging.getLogger(__name__)


class LocalReplicas:
    """This member's part in the placement of a service's shards."""

    def __init__(self, identity: ClusterIdentity, view: TableView, zone: str, is_full: Callable[[], bool]) -> None:
        self.states: list[ShardSet[Any]] = []
        """The states whose shards can move."""
        self.keeps_all_replicas = False
        self._identity = identity
        self._view = view
        self._zone = zone
        self._is_full = is_full
        self._draining_until_s: dict[int, float] = {}
        self._changing: set[int] = set()
        """The groups whose replicas are being opened or deleted."""
        self._changed = asyncio.Event()
        view.observers.append(self._changed.set)
        identity.observers.append(self._changed.set)

    def drain(self, member: int) -> None:
        """Asks the allocator to move all replicas off a member."""
        self._draining_until_s[member] = asyncio.get_running_loop().time() + DRAIN_S

    def groups_in_transit(self) -> set[int]:
        """Returns the shards whose replicas on this member are arriving or leaving."""
        member_id = self._identity.member.id
        placements = self._view.table.shards
        groups = set()
        for state in self.states:
            for group in state.by_group:
                placement = placements.get(group)
                if placement is None:
                    continue
                is_leaving = member_id not in placement.voters
                if is_leaving or member_id == placement.joining:
                    groups.add(group)
        return groups

    def unopened_groups(self) -> list[int]:
        """Returns the shards that this member should hold, and has no replica of."""
        member_id = self._identity.member.id
        return [
            group
            for state, group, placement in self._placements()
            if member_id in placement.voters and group not in state.by_group
        ]

    def _placements(self) -> Iterator[tuple[ShardSet[Any], int, Placement]]:
        if not self._view.table.shards:
            return
        for state in self.states:
            for group in state.known_groups():
                if (placement := self._view.table.shards.get(group)) is not None:
                    yield state, group, placement

    # Following the table

    async def run(self) -> None:
        async with TaskScope("placement") as scope:
            while True:
                self._changed.clear()
                uses_placement = self._view.table.replicas > 0
                has_spare_members = len(self._identity.members) > DEFAULT_REPLICAS
                may_be_placed = uses_placement or has_spare_members or any(state.is_sparse for state in self.states)
                if may_be_placed:
                    await self._follow_table(scope)
                    self._changed.clear()  # A refresh of the table would otherwise start the next one.
                await wait_for_event(self._changed, CHECK_INTERVAL_S if may_be_placed else None)

    async def _follow_table(self, scope: TaskScope) -> None:
        member_id = self._identity.member.id
        is_current = False
        if self._view.is_remote or self._obsolete_replicas():
            is_current = await self._try_refresh()
        for state, group, placement in self._placements():
            is_missing = member_id in placement.voters and group not in state.by_group
            if is_missing and group not in self._changing:
                self._start(scope, group, state.open_moved_replica(group))
        if is_current:
            for state, group in self._obsolete_replicas():
                _log.info("deleting a replica that has moved to other nodes", extra={"group": group})
                self._start(scope, group, state.delete_replica(group))

    async def _try_refresh(self) -> bool:
        with suppress(ReplicaError):
            await self._view.refresh()
            return True
        return False

    def _obsolete_replicas(self) -> list[tuple[ShardSet[Any], int]]:
        member_id = self._identity.member.id
        # A removed member keeps its replicas. If no other member could take them, no leader confirmed its departure.
        if member_id in self._view.table.removed:
            return []
        return [
            (state, group)
            for state, group, placement in self._placements()
            if member_id not in placement.holders and group in state.by_group and group not in self._changing
        ]

    def _start(self, scope: TaskScope, group: int, change: Coroutine[Any, Any, None]) -> None:
        self._changing.add(group)
        scope.spawn(change, name=str(group)).add_done_callback(lambda _: self._changing.remove(group))

    # Reporting

    async def report(self, poll: Poll) -> NodeReport:
        for state in self.states:
            if isinstance(state, RangeShards):
                state.spread_bytes_max = poll.spread_bytes_max or inf
        shards = [(state, shard) for state in self.states for shard in state.shards]
        epochs = await asyncio.gather(*(self._completed_epoch(shard) for _, shard in shards))
        leader_reports = {}
        for (state, shard), epoch in zip(shards, epochs, strict=True):
            if shard.replica.leadership.is_self and shard.group in state.by_group:
                leader_reports[shard.group] = _leader_report(state, shard, epoch)
        # The shards are listed after the confirmations, so that a report of a completed move includes all shards that
        # had split off before it.
        known = {group: placement for state in self.states for group, placement in state.known_groups().items()}
        unplaced = {group: placement for group, placement in known.items() if group not in self._view.table.shards}
        now_s = asyncio.get_running_loop().time()
        draining = [member for member, until_s in self._draining_until_s.items() if until_s > now_s]
        open_groups = {group for state in self.states for group in state.by_group}
        warming_up = [shard.group for state in self.states for shard in state.shards if state.is_warming_up(shard)]
        return NodeReport(
            self._zone,
            self._is_full(),
            self.keeps_all_replicas,
            draining,
            sorted(open_groups | self._changing),
            leader_reports,
            unplaced,
            warming_up,
        )

    async def _completed_epoch(self, shard: Shard[Any]) -> int:
        """Returns the epoch of a shard's move if this member leads the shard and has completed the move, or else 0."""
        placement = self._view.table.shards.get(shard.group)
        replica = shard.replica
        if placement is None or not placement.is_moving or not _has_voters(shard, placement):
            return 0
        try:
            # A deposed leader does not know of later changes, which can have added a member again.
            await replica.read_barrier(timeout_s=CONFIRM_TIMEOUT_S)
        except ReplicaError:
            return 0
        return placement.epoch if _has_voters(shard, placement) else 0


def _has_voters(shard: Shard[Any], placement: Placement) -> bool:
    """Returns whether this member leads the shard, and its applied configuration has exactly the placement's voters."""
    replica = shard.replica
    is_settled = replica.leadership.is_self and not replica.group.core.has_pending_configuration
    return is_settled and replica.configuration == Configuration(frozenset(placement.voters))


def _leader_report(state: ShardSet[Any], shard: Shard[Any], completed_epoch: int) -> LeaderReport:
    replica = shard.replica
    recovering = {member for member, progress in replica.group.core.progress.items() if not progress.counts}
    lagging = (replica.lagging_members | recovering) & replica.configuration.voters
    size_bytes = state.size_bytes(shard)
    will_split = state.will_split(shard)
    return LeaderReport(replica.status.term, size_bytes, tuple(sorted(lagging)), will_split, completed_epoch)
