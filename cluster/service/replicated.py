"""The base class of replicated services: Raft groups on one log, a data directory, and a peer port.

In addition to the methods of `Service`, a subclass opens its groups:

    async def open(self) -> None:
        await super().open()
        self.seats = await self.replicate(1, Seats())        # see `cluster.replica.commands`
        ...                                                  # or `self.host.open_replica` with any state machine

All internal traffic uses `internal_port`, which accepts only processes that have the cluster key.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, TypeVar

import grpc.aio
from prometheus_client import Gauge

from cluster.clock.offset_file import persist_offset
from cluster.jobs import spawn_job
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import add_SnapshotsServicer_to_server
from cluster.raft.core.types import RecoveryStage, Role
from cluster.raft.driver import HostOptions
from cluster.raft.driver.stream_transport import StreamTransport
from cluster.replica.command_machine import StructStateMachine, StructT
from cluster.replica.commands import Command, CommandRefused
from cluster.replica.host import ReplicaHost
from cluster.replica.idle_reclaimer import IdleSpaceReclaimer
from cluster.replica.interface import DurableState
from cluster.replica.member_table import MemberTable
from cluster.replica.remote import RemoteStateClient, serve_state
from cluster.replica.replica import Replica
from cluster.replica.snapshot_service import SnapshotService
from cluster.replica.state import LocalReplicatedState, ReplicatedState, StateReplica
from cluster.replica.table_view import TableView
from cluster.service.cluster_clocks import RetentionClock
from cluster.service.config import ReplicatedConfig
from cluster.service.data_directory import claim_data_directory
from cluster.service.features import FeatureGate, Features
from cluster.service.fixed_settings import FixedSettings
from cluster.service.framework import Service
from cluster.service.free_space import FreeSpaceMonitor
from cluster.service.full_disks import FullDiskTracker
from cluster.service.member_service import MemberService, MemberTableReconciler, member_table_service_name
from cluster.service.members import Member
from cluster.service.process import Process
from cluster.service.quorum import QuorumDetector, RaftQuorumDetector
from cluster.service.restore_generation import RestoreGenerationManager
from cluster.telemetry import Check
from cluster.telemetry.samples import COUNTER, Sample, ScrapeTimeCollector
from net.rpc.factories import create_channel
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s

REPLAY_INTERVAL_S = 0.5
RECLAIM_INTERVAL_S = 5.0
TRANSFER_TIMEOUT_S = 1.0
HEARTBEAT_TICKS_MAX = 3
"""Maximum ticks between heartbeats. The interval is shortened so that an election timeout spans at least three."""


ConfigT = TypeVar("ConfigT", bound=ReplicatedConfig)


class ReplicatedService(Service[ConfigT]):
    """A service that owns the log, transport and clocks that all its Raft groups share."""

    data_format = 1
    """The format version of the data directory. A directory with another version is rejected at startup."""
    fixed_settings: tuple[str, ...] = ()
    """The `fixed_settings` of the service's spec. The data directory records them, and rejects other values."""
    leader_reads_alone = False
    """Whether leaders serve lease reads without contacting a quorum; see `RaftConfig` for the cost."""
    log_bytes_max = HostOptions().log_bytes_max
    """The maximum bytes of a Raft group's in-memory log, beyond which new entries are rejected."""
    busy_s_max = 0.0
    """Maximum time for which a member may block its event loop without being considered dead; see `HostOptions`."""
    counts_unsynced: bool | None = None
    """Whether log entries are acknowledged before they are synced; sets `HostOptions.counts_unsynced`."""
    has_member_table = True
    """Whether the first group's log holds the member table. A service that stores its members elsewhere needs its own
    `MemberReconciler`.
    """
    features: Sequence[str] = ()
    """The features that the previous release lacks. `feature_gate` returns whether all members support one."""
    established_features: Sequence[str] = ()
    """The features that are only reported, because the previous release disables those that a member does not list."""
    host: ReplicaHost
    """The replica host, which owns the Raft log and its groups. It is available after `open`."""
    table_view: TableView
    snapshot_service: SnapshotService

    def __init__(
        self,
        process: Process,
        config: ConfigT,
        *,
        observe_sync: Callable[[float], None] | None = None,
        observe_round_trip: Callable[[int, float], None] | None = None,
    ) -> None:
        """Creates the service. `observe_sync` receives the duration of each synced log write, in seconds.
        `observe_round_trip` receives a member's ID and the round-trip time of a heartbeat.
        """
        super().__init__(process, config)
        settings = config.replication
        self.identity = config.identity()
        self._observe_sync = observe_sync
        self._host_replicas: Mapping[int, Replica[object]] = {}
        self.durable_states: list[DurableState] = []
        """The on-disk state machines that a subclass has opened. They are persisted and closed at shutdown."""
        self.replica_nodes: dict[int, Collection[str]] = {}
        """The nodes that hold a replica of each Raft group, by group ID. Groups on all members are omitted."""
        self._channels: dict[str, grpc.aio.Channel] = {}
        self.internal_port = process.internal_port(settings.peer_listen or self.identity.member.peer_address)
        self.transport = StreamTransport(
            member_id=self.identity.member.id,
            cluster_id=self.identity.cluster_id,
            addresses=self.identity.addresses,
            net=process.inner_net,
            server=self.internal_port.server,
            random=process.runtime.random,
            on_round_trip=observe_round_trip,
        )
        self._generation = RestoreGenerationManager(
            process.generation, self.transport, self.identity.cluster_id, process.runtime.disk
        )
        self.retention_clock = RetentionClock(
            process.runtime.clock, lambda: self.identity.others, self.channel, process.metrics
        )
        """The clock that decides when data has exceeded its retention period and may be deleted."""
        self.retention_clock.register_rpc(self.internal_port.server)
        features = Features(f"orrery.{self.name}.v1.Features", "List", (*self.established_features, *self.features))
        features.register_rpc(self.internal_port.server)
        self.feature_gate = FeatureGate(features, lambda: [self.channel(member.id) for member in self.identity.others])
        self.free_space = FreeSpaceMonitor(process.waiting_disk, config.disk, process.metrics)
        self.full_disks = FullDiskTracker(
            self.identity,
            self.free_space,
            lambda: [replica.configuration.voters for replica in self._host_replicas.values()],
            self.channel,
            self._transfer_leaderships,
            self._reject_requests,
            lambda: sum(replica.group.since_snapshot.size_bytes for replica in self._host_replicas.values()),
        )
        """The tracker of members with full disks. Callers must check its `reject_reason` before accepting a write."""
        self.full_disks.register_rpc(self.internal_port.server)
        self._fixed_settings = FixedSettings(
            {key: attrgetter(key)(config) for key in self.fixed_settings},
            process.runtime.disk,
            self._other_addresses,
            self._new_channel,
        )

    async def open(self) -> None:
        """Claims the data directory and reads the log.

        Raises DirectoryInUse, WrongDataDirectory, SyncFailed, and FatalError for a wrong fixed setting.
        """
        settings = self.config.replication
        runtime = self.process.runtime
        election_ticks = max(5, settings.election_ms // settings.tick_ms)
        await self.free_space.check()
        await claim_data_directory(runtime.disk, self.identity, self.data_format)
        await persist_offset(self.process.clock_offset, self.process.disk)
        self.host = await ReplicaHost.open(
            runtime,
            "raft",
            member_id=self.identity.member.id,
            voters=[] if self.config.added_member_id else [member.id for member in self.identity.members],
            transport=self.transport,
            options=HostOptions(
                tick_s=settings.tick_ms / 1000,
                election_ticks=election_ticks,
                leader_reads_alone=self.leader_reads_alone,
                log_bytes_max=self.log_bytes_max,
                busy_s_max=self.busy_s_max,
                counts_unsynced=self.counts_unsynced,
                snapshot_reserve_bytes=self.free_space.reserved_bytes // 4,
                has_added_members=bool(settings.added_members),
                heartbeat_ticks=min(HEARTBEAT_TICKS_MAX, election_ticks // 3),
                snapshot_log_bytes=settings.snapshot_log_bytes,
                trailing_entries=settings.snapshot_trailing_entries,
            ),
            observe_sync=self._observe_sync,
            names=self.identity.names,
            progress=self.process.progress.callback_for_step("reading the log: byte"),
        )
        await self._generation.open(self.host.raft)
        if self.fixed_settings:
            self._fixed_settings.register_rpc(self.internal_port.server)
            await self._fixed_settings.open(self._implied_settings())
        snapshots = self.snapshot_service = SnapshotService(self.host, runtime.disk, self.process.metrics)
        await snapshots.load_last_backup_time()
        add_SnapshotsServicer_to_server(snapshots, self.internal_port.server)
        self._host_replicas = self.host.replicas
        self.host.on_replica_opened.append(self._on_replica_opened)
        self.host.on_replica_removed.append(self._on_replica_removed)
        self.host.raft.disk_full_members = self.full_disks.members
        if self.has_member_table:
            name = member_table_service_name(self.name)
            view = self.table_view = TableView(name, self.host, self.identity.addresses, self.channel)
            members = MemberService(name, self.identity, self._host_replicas, view, self.channel, self._check_removal)
            members.has_unopened_groups = self.has_unopened_groups
            members.before_change = self.before_member_change
            serve_state(self.internal_port.server, name, MemberTable, members)
        self._register_group_gauge()
        self._register_batch_counters()

    def _register_batch_counters(self) -> None:
        counters = self.host.raft.counters
        wal = self.host.raft.wal.statistics
        ScrapeTimeCollector(
            self.process.metrics,
            "orrery_raft_",
            None,
            Sample(COUNTER, "appended_entries", "Entries appended to the Raft log.", lambda: counters.entries_appended),
            Sample(COUNTER, "log_writes", "Writes to the Raft log, which all groups share.", lambda: wal.writes),
            Sample(COUNTER, "loop_iterations", "Iterations of the Raft host loop.", lambda: counters.turns),
        )

    def _register_group_gauge(self) -> None:
        groups = Gauge(
            "orrery_raft_groups",
            "Number of Raft groups, by this member's role.",
            labelnames=("role",),
            registry=self.process.metrics,
        )
        for role in Role:
            groups.labels(role.name.lower()).set_function(partial(self._count_groups_with_role, role))

    def settings_for_last_group(self, group: int) -> Mapping[str, object]:
        """Returns the fixed settings with which `group` is the service's last Raft group."""
        return {}

    def _implied_settings(self) -> Mapping[str, object]:
        """Returns the fixed settings that the log shows. Groups that never had an election do not count, because they
        may have been opened with a wrong setting.
        """
        raft = self.host.raft
        if raft.tombstones.groups:
            return {}
        used_groups = raft.used_recovered_groups
        if not used_groups:
            return {}
        return self.settings_for_last_group(used_groups[-1])

    def has_unopened_groups(self) -> bool:
        """Returns whether this process is about to open another Raft group."""
        return False

    def new_groups(self) -> Collection[int]:
        """Returns the Raft groups that are being created or moved, and need no leader for this member to be ready."""
        return ()

    def is_placed(self, group: int) -> bool:
        """Returns whether the placement table decides the voters of a local Raft group."""
        return False

    async def before_member_change(self, command: Command[MemberTable, Any]) -> None:
        """Lets a subclass prepare for an operator's change. It is called again for each retry. Raises ReplicaError."""

    def _on_replica_opened(self, replica: Replica[object]) -> None:
        replica.reject_requests(self.process.redirect_reason)
        replica.on_leadership(lambda _: self.process.quorum.poll_now())

    def _on_replica_removed(self, replica: Replica[object]) -> None:
        self.durable_states[:] = [state for state in self.durable_states if state is not replica.durable]
        self.replica_nodes.pop(replica.group.group_id, None)

    def _count_groups_with_role(self, role: Role) -> int:
        return sum(group.core.role is role for group in self.host.raft.groups.values())

    async def replicate(
        self, group: int, state: StructT, *, nodes: Collection[str] = (), name: str = ""
    ) -> ReplicatedState[StructT]:
        """Opens an in-memory replicated state in Raft group `group`, with `state` as its initial value.

        The members in `nodes` (default: all) have replicas, and the others call them remotely. `name` is part of the
        internal gRPC service's name and must not change between releases. It defaults to the name of the state's class.
        """
        name = f"orrery.{self.name}.v1.{name or type(state).__name__}"
        if nodes:
            self.replica_nodes[group] = nodes
        voters = [member.id for member in self.identity.members if not nodes or member.name in nodes]
        if self.identity.member.id not in voters:
            return RemoteStateClient(name, self.channel, voters)
        machine = StructStateMachine(state)
        replica = await self.host.open_replica(group, machine, voters=voters)
        replicas = LocalReplicatedState([StateReplica(replica, machine)])
        serve_state(self.internal_port.server, name, type(state), replicas)
        return replicas

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self.host.run(), name="replicas")
        scope.spawn(self._report_replay_progress(), name="replay")
        if self.fixed_settings:
            scope.spawn(self._fixed_settings.run(), name="fixed settings")
        if self.process.generation.current() is None:
            scope.spawn(self._generation.run(self.host.raft), name="generation")
        spawn_job(scope, "clock comparison", self.retention_clock.run)
        if self.features:
            spawn_job(scope, "feature detection", self.feature_gate.run)
        scope.spawn(self.free_space.run(), name="free space")
        scope.spawn(self.full_disks.run(), name="full disks")
        scope.spawn(self._reclaim_space_loop(), name="reclaim space")
        scope.spawn(IdleSpaceReclaimer(self.host, self.free_space.has_space_for).run(), name="idle space")
        if self.has_member_table:
            replicas = list(self._host_replicas.values())
            reconciler = MemberTableReconciler(
                self.identity,
                replicas,
                self.internal_channel,
                self.internal_port.server,
                view=self.table_view,
                replica_nodes=self.replica_nodes,
                is_placed=self.is_placed,
                step_down=self.step_down,
            )
            self.host.on_replica_opened.append(reconciler.add_replica)
            self.host.on_replica_removed.append(reconciler.remove_replica)
            scope.spawn(reconciler.run(), name="members")

    async def step_down(self) -> None:
        """Lets a subclass finish its work as leader before this process transfers leadership. No-op by default."""

    async def resume_leading(self) -> None:
        """Resumes the leader's work after `step_down`, if the transfer failed and this process is still leader."""

    def _reject_requests(self, reason: str) -> None:
        """Redirects clients to the other members, or stops doing so if `reason` is empty."""
        for replica in self._host_replicas.values():
            replica.reject_requests(reason)
        self.process.redirect_clients(reason)

    async def _transfer_leaderships(self) -> None:
        """Transfers leadership of this member's Raft groups to other members that have free disk space."""
        replicas = self._host_replicas.values()
        if any(replica.leadership.is_self for replica in replicas):
            await self.step_down()
            await self.host.raft.transfer_leadership(timeout_s=TRANSFER_TIMEOUT_S)
            if any(replica.leadership.is_self for replica in replicas):
                await self.resume_leading()

    async def _check_removal(self, member: Member) -> str:
        """Returns the result of `still_needed`. Raises CommandRefused if no other member could take over a replica."""
        if any(member.name in nodes for nodes in self.replica_nodes.values()):
            raise CommandRefused(
                "FixedReplica",
                f"{member.name} cannot be removed: the settings of {self.name} assign replicas to it by name, and no"
                " other node would take them over. To replace its disk or machine, stop it and start a node with the"
                " same name and an empty data directory",
            )
        return await self.still_needed(member)

    async def still_needed(self, member: Member) -> str:
        """Returns the reason that a member cannot be removed yet, or an empty string. It is called repeatedly, and may
        start the work that unblocks the removal.
        """
        return ""

    async def _reclaim_space_loop(self) -> None:
        """Takes snapshots periodically while the disk is full, to reclaim space; normally new entries trigger them."""
        while True:
            await asyncio.sleep(aligned_delay_s(RECLAIM_INTERVAL_S))
            if self.free_space.reject_reason:
                self.host.raft.take_snapshots()

    def role(self) -> tuple[str, str]:
        """Returns this member's role or recovery stage in its first Raft group, and that group's leader's name."""
        first = self._host_replicas.get(self.host.first_group) if self._host_replicas else None
        if first is None:
            return "", ""
        leadership = first.leadership
        stage = self.recovery_stage()
        role = "leader" if leadership.is_self else "follower"
        if stage is not RecoveryStage.SETTLED:
            role = stage.name.lower()
        elif self.identity.member.id in first.configuration.learners:
            role = "learner"
        leader = self.identity.member_by_id(leadership.leader)
        return role, leader.name if leader is not None else ""

    def recovery_stage(self) -> RecoveryStage:
        """Returns the recovery stage of the first Raft group that is still recovering, or SETTLED if none is."""
        has_placed_groups = any(map(self.is_placed, self._host_replicas))
        new_groups = self.new_groups() if has_placed_groups else ()
        for group_id, group in self.host.raft.groups.items():
            if group_id in new_groups:
                continue
            stage = group.core.recovery_state.stage
            if stage is not RecoveryStage.SETTLED:
                return stage
        return RecoveryStage.SETTLED

    def checks(self) -> list[Check]:
        """Returns the readiness checks: this member participates in all its Raft groups, and each has a leader."""
        new = self.new_groups()
        recovery = ""
        leaderless = []
        has_replicas = False
        for group, replica in self._host_replicas.items():
            if group not in new:
                has_replicas = True
                recovery = recovery or replica.recovery_status
                if not replica.leadership.leader:
                    leaderless.append(str(group))
        if not has_replicas:
            return []
        waiting = ""
        if leaderless:
            *others, last = leaderless
            groups = f"Raft groups {', '.join(others)} and {last}" if others else f"Raft group {last}"
            waiting = f"waiting for a leader in {groups}"
        return [Check("takes part", not recovery, recovery), Check("leaders known", not leaderless, waiting)]

    def notices(self) -> list[str]:
        """Returns warnings about this member's clock and disk, and about a restored member that has no leader."""
        notices = list(self.retention_clock.notices())
        if self.free_space.reject_reason:
            notices.append(self.free_space.reject_reason)
        has_leader = any(replica.leadership.leader for replica in self._host_replicas.values())
        if self._generation.backup and not has_leader:
            notices.append(
                f"restored from backup {self._generation.backup}, it joins only members restored from the same backup;"
                " to rejoin members that were not, start it with an empty data directory"
            )
        return notices

    def quorum_detector(self) -> QuorumDetector | None:
        if not self._host_replicas:
            return super().quorum_detector()
        election_s = self.config.replication.election_ms / 1000
        return RaftQuorumDetector(
            self._host_replicas, election_s, self.retention_clock.responsive_members, self.new_groups
        )

    def info_sections(self) -> Mapping[str, object]:
        """Returns the nodes that should hold replicas, and those of them that are not voters of all their groups."""
        expected: set[str] = set()
        missing: set[str] = set()
        members = self.identity.members
        for group, replica in self._host_replicas.items():
            voters = replica.configuration.voters  # Empty until a new member has received the log.
            if voters and not self.is_placed(group):
                nodes = set(self.replica_nodes.get(group) or (member.name for member in members))
                expected |= nodes
                missing |= nodes - {member.name for member in members if member.id in voters}
        return {"replicas": sorted(expected), "missing_replicas": sorted(missing)}

    def count_changes(self) -> int:
        logged = self.host.raft.counters.entries_appended
        # Some writes change only the leader's memory, such as a consumer's request to join a group.
        return super().count_changes() + logged + self.process.request_metrics.count_writes()

    def stays_member_after_stop(self) -> bool:
        return not self.identity.is_removed

    @property
    def replay_progress(self) -> tuple[int, int]:
        """The progress of the startup replay over all groups, as (applied entries, total entries)."""
        groups = self.host.raft.groups.values()
        total = sum(group.replay_end for group in groups)
        applied = sum(min(group.core.applied_index, group.replay_end) for group in groups)
        return applied, total

    async def _report_replay_progress(self) -> None:
        report = self.process.progress.callback_for_step("replaying: entry")
        while True:
            applied, end = self.replay_progress
            report(applied, end)
            if applied == end:
                return
            await asyncio.sleep(REPLAY_INTERVAL_S)

    def channel(self, member_id: int) -> grpc.aio.Channel | None:
        """Returns a channel to a member's internal port, for RPCs outside the log, or None for an unknown ID."""
        address = self.identity.addresses.get(member_id)
        return None if address is None else self.internal_channel(address)

    def internal_channel(self, address: str) -> grpc.aio.Channel:
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = self._new_channel(address)
        return channel

    def _other_addresses(self) -> list[str]:
        """Returns the peer addresses of the other members.

        They include `added_members`, because a founding member with an empty log knows them only from its settings.
        """
        addresses = {member.peer_address for member in self.identity.others}
        for entry in self.config.replication.added_members:
            name, _, id_and_address = entry.partition("=")
            _, _, address = id_and_address.partition("@")
            if name != self.config.node:
                addresses.add(address)
        return sorted(addresses)

    def _new_channel(self, address: str) -> grpc.aio.Channel:
        return create_channel(address, net=self.process.inner_net, random=self.process.runtime.random)

    async def drain(self) -> None:
        """Transfers Raft leadership before shutdown, so that clients need not wait for an election."""
        await self.host.raft.transfer_leadership(timeout_s=TRANSFER_TIMEOUT_S)

    async def finish(self) -> None:
        """Closes the Raft log and persists the state machines, so that the next start needs no replay."""
        await self.host.stop()
        for state in self.durable_states:
            await state.persist()

    async def close(self) -> None:
        for state in self.durable_states:
            await state.close()
        for channel in self._channels.values():
            await channel.close()
