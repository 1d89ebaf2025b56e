"""The base class of sharded services whose replicas move, so that more nodes add capacity.

It opens its states like any `ShardedService`. The settings derive from `PlacementSection`. Once the service has more
members than replicas, `shards` lists only the local replicas, and requests for the others go to other members.
"""

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
from prometheus_client import Gauge

from cluster.jobs import spawn_job
from cluster.placement.config import DEFAULT_REPLICAS, PlacementSection
from cluster.placement.controller import PlacementController
from cluster.placement.local_replicas import LocalReplicas
from cluster.placement.reports import serve_reports
from cluster.placement.summary import summarize_table
from cluster.replica.commands import Command, CommandRefused
from cluster.replica.member_table import AddMember, MemberTable, RemoveMember
from cluster.replica.range_shards import CHILD_GROUPS
from cluster.replica.shard_router import ShardRouter
from cluster.replica.shards import Routing, ShardSet
from cluster.service import data_directory
from cluster.service.replicated import ConfigT
from cluster.service.sharded import ShardedService
from cluster.telemetry import Check
from runtime.tasks import TaskScope
from storage.atomic_file import replace_file

MARKER = "placement"
"""A file in the data directories that were created after replicas could move, in a cluster of more than three nodes."""


class PlacedService(ShardedService[ConfigT]):
    """A sharded service with replica placement."""

    local_replicas: LocalReplicas
    placement: PlacementController

    async def open(self) -> None:
        disk = self.process.runtime.disk
        settings = self.config.replication
        assert isinstance(settings, PlacementSection), "the service's section has the placement settings"
        is_large = len(self.identity.members) > DEFAULT_REPLICAS
        needs_marker = False
        if is_large:
            needs_marker = not await disk.exists(data_directory.FILE)
        await super().open()
        if needs_marker:
            await replace_file(disk, MARKER, b"")
        self.routing = Routing(self.table_view, ShardRouter(self.identity.member.id, self.channel))
        self.routing.router.register_rpc(self.internal_port.server)
        local = self.local_replicas = LocalReplicas(
            self.identity, self.table_view, settings.zone, lambda: bool(self.free_space.reject_reason)
        )
        has_marker = False
        if is_large:
            has_marker = await disk.exists(MARKER)
        local.keeps_all_replicas = not has_marker
        serve_reports(self.internal_port.server, local.report)
        self.placement = PlacementController(self.identity, self.table_view, local, settings, self.channel)
        self.process.metrics.register(self.placement)
        self.snapshot_service.initial_shards = lambda: [group for group in self._shards() if group not in CHILD_GROUPS]
        self.snapshot_service.is_in_transit = lambda group: group in local.groups_in_transit()
        Gauge(
            "orrery_placement_raft_groups",
            "Raft groups of the service that this node knows of, including those on other nodes.",
            registry=self.process.metrics,
        ).set_function(lambda: len({*self._shards(), *self.host.replicas}))

    def _shards(self) -> list[int]:
        return [group for state in self.local_replicas.states for group in state.known_groups()]

    def _on_state_opened(self, state: ShardSet[Any]) -> None:
        self.local_replicas.states.append(state)
        if self.host.first_group in state.known_groups():
            self.table_view.is_movable = True

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        if self.routing is not None and self.local_replicas.states:
            scope.spawn(self.routing.router.run(), name="shard router")
            scope.spawn(self.local_replicas.run(), name="local replicas")
            spawn_job(scope, "replica placement", self.placement.run)

    def is_placed(self, group: int) -> bool:
        return any(state.is_sparse and group in state.by_group for state in self.local_replicas.states)

    async def before_member_change(self, command: Command[MemberTable, Any]) -> None:
        if not self.local_replicas.states:
            return
        if isinstance(command, RemoveMember):
            self.local_replicas.drain(command.id)
        elif isinstance(command, AddMember):
            others = [member for member in self.identity.members if member.name != command.name]
            if len(others) >= DEFAULT_REPLICAS:  # The new member would otherwise get a replica of every shard.
                await self.placement.enable()
                if not self.table_view.table.replicas:
                    raise CommandRefused("Unhealthy", "all members must be running, with this release")

    def new_groups(self) -> Collection[int]:
        if self.routing is None:
            return ()
        return self.local_replicas.groups_in_transit().union(super().new_groups())

    def checks(self) -> list[Check]:
        if self.routing is None:  # The service is still being opened.
            return super().checks()
        placements = self.table_view.table.shards
        local_id = self.identity.member.id
        unopened = self.local_replicas.unopened_groups()
        missing = [str(group) for group in unopened if placements[group].joining != local_id]
        if not missing:
            return super().checks()
        return [*super().checks(), Check("has replicas", False, f"waiting to open shards {', '.join(missing)}")]

    def info_sections(self) -> Mapping[str, object]:
        sections = dict(super().info_sections())
        table = self.table_view.table
        if summary := self.placement.summary:
            sections["placement"] = msgspec.to_builtins(summary)
        elif any(state.is_sparse for state in self.local_replicas.states):
            # With it, `orrery status` can name the shards without a majority while no allocator runs.
            sections["placement_table"] = msgspec.to_builtins(summarize_table(table, self.identity.names))
        return sections
