"""Assembles the kv process from its components."""

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Sequence
from functools import partial
from typing import TypeVar

from cluster.jobs import run_job
from cluster.pipeline.grpc_calls import name_grpc_method
from cluster.replica.interface import DurableState, Leadership
from cluster.replica.replica import Replica
from cluster.service import Process
from cluster.service.replicated import TRANSFER_TIMEOUT_S, ReplicatedService
from cluster.telemetry import Check
from net.rpc.factories import RpcOptions
from runtime.clock_offset import Stage
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.kv.api.http import APIS, EtcdHttpApi, http_limits
from services.kv.api.json_parts import GatewayServer
from services.kv.api.peer import GrpcLessorClient
from services.kv.backend.engines import DIRECTORY, DurableKvState, open_engine, open_state
from services.kv.backend.relocation import StateRelocation
from services.kv.backend.state_log import LoggedState
from services.kv.config import KvConfig, KvSection
from services.kv.faults import EtcdFaultSupport
from services.kv.member_reconciler import KvMemberReconciler
from services.kv.metrics import (
    KvMetrics,
    register_recovery_metrics,
    register_round_trip_histogram,
    register_sync_histogram,
    register_traffic_metrics,
)
from services.kv.node import (
    SYSTEM_HISTORY_S,
    SYSTEM_OPERATIONS_MAX,
    KvGroup,
    SystemGroup,
    UserKeysRaftGroup,
    add_lessor_servicer,
)
from services.kv.permissions import PERMISSIONS
from services.kv.registry_migration import migrate_registry
from services.kv.retention import PeriodicRetention
from services.kv.savepoints import KvSavepoints
from services.kv.state_machine import KvStateMachine, Result
from services.kv.system_records import is_application_heartbeat

GroupT = TypeVar("GroupT", bound=KvGroup)

_log = logging.getLogger(__name__)

MEMORY_BYTES_MAX = 1 << 30
"""The data size in bytes above which engine `auto` moves the records from memory to disk."""
POLL_INTERVAL_S = 1.0
"""Seconds between checks of the size of the in-memory state."""
GRPC_OVERHEAD_BYTES = 512 * 1024
"""The margin in bytes above the request size limit within which requests get etcd's error, not gRPC's."""


class KvService(ReplicatedService[KvConfig]):
    """A kv member, with two Raft groups: the user group, and the system group for Orrery's own metadata."""

    name = "kv"
    permissions = PERMISSIONS
    has_member_table = False
    _groups: tuple[UserKeysRaftGroup, SystemGroup] | None = None
    """The user and system Raft groups, once they are open."""
    _savepoints: KvSavepoints | None = None
    _tasks: Sequence[tuple[str, Callable[[], Coroutine[None, None, None]]]] = ()

    def __init__(self, process: Process, config: KvConfig) -> None:
        super().__init__(
            process,
            config,
            observe_sync=register_sync_histogram(process.metrics, process.runtime.clock.wall_s()),
            observe_round_trip=register_round_trip_histogram(process.metrics),
        )

    @staticmethod
    def name_grpc_method(path: str) -> tuple[str, str]:
        is_etcd = path.startswith(("/etcdserverpb.", "/v3lockpb.", "/v3electionpb."))
        return ("etcd", path.rpartition("/")[2]) if is_etcd else name_grpc_method(path)

    async def open(self) -> None:
        await super().open()
        kv = self.config.kv
        host = self.host
        process = self.process
        runtime = process.runtime
        is_first_start = not host.raft.has_recovered_group(UserKeysRaftGroup.group_id)
        durable = await open_state(
            kv.engine,
            runtime,
            keep=not is_first_start,
            replaceable=host.may_rebuild,
            progress=process.progress.callback_for_step("reading the state: byte"),
        )
        self.durable_states.append(durable)
        node, replica = await self._open_group(UserKeysRaftGroup, kv, durable)
        node.client_urls = (self.config.endpoints["etcd"],)
        # The system group is always in memory: its clients also cache all of it.
        keep = host.raft.has_recovered_group(SystemGroup.group_id)
        state = await open_state("memory", runtime, "system", keep=keep, replaceable=host.may_rebuild)
        self.durable_states.append(state)
        # The system group shares only the timing settings with the user group.
        settings = KvSection(
            members=kv.members,
            tick_ms=kv.tick_ms,
            election_ms=kv.election_ms,
            request_timeout_ms=kv.request_timeout_ms,
            txn_operations_max=SYSTEM_OPERATIONS_MAX,
        )
        system, system_replica = await self._open_group(SystemGroup, settings, state)
        _colocate_leaders(replica, system_replica)
        system.add_client_servicers(self.internal_port.server)
        add_lessor_servicer(self.internal_port.server, [node, system])
        calls = node.calls
        replicas = host.replicas
        calls.full_members = self.full_disks.members
        calls.disk_full_reason = lambda: self.full_disks.reject_reason
        system.calls.free_space_condition_failure = calls.disk_full_reason
        calls.reachable_members = self.retention_clock.responsive_members

        def participants() -> set[int]:
            members: set[int] = set()
            for group_replica in replicas.values():
                members.update(group_replica.current_and_pending_members)
            return members

        calls.participants = participants
        node.add_cluster_servicer(self.internal_port.server)
        reconciler = KvMemberReconciler(
            self.identity, node.machine, [replica, system_replica], self.internal_channel, self.internal_port.server
        )
        self._open_client_port(node)
        self._groups = node, system
        own_nodes = set() if process.colocation is None else process.colocation.nodes
        self.savepoints = self._savepoints = KvSavepoints(node, replica, system, process.disk, own_nodes)
        process.clock_offset.on_advance(Stage.EXPIRY, partial(self._shorten_leases, node, system, own_nodes))
        group_tasks = (*node.background_tasks(), *system.background_tasks())
        compact_user_group = partial(self._auto_compact, node, system)
        compact_system_group = partial(system.auto_compact, PeriodicRetention(SYSTEM_HISTORY_S))
        self._tasks = (
            *((task.__name__, task) for task in group_tasks),
            ("compact", partial(run_job, "compaction", compact_user_group)),
            ("forget", partial(run_job, "compaction", compact_system_group)),
            ("move to disk", partial(self._migrate_to_lsm_when_large, node.machine, replica)),
            ("members", reconciler.run),
        )
        KvMetrics(self.process.metrics, node)
        register_recovery_metrics(self.process.metrics, self.recovery_stage, lambda: len(host.raft.quarantined))

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        for name, task in self._tasks:
            scope.spawn(task(), name=name)

    async def _shorten_leases(self, users: UserKeysRaftGroup, system: SystemGroup, own_nodes: Collection[str]) -> None:
        """Applies an advance of the clock to the leases of applications."""
        step_s = self.process.clock_offset.step_s
        await users.lessor.skip_time(step_s, lambda _: True)
        await system.lessor.skip_time(step_s, partial(is_application_heartbeat, own_nodes=own_nodes))

    async def _auto_compact(self, users: UserKeysRaftGroup, system: SystemGroup) -> None:
        """Waits until the registry's records have left the user group, and then auto-compacts it if that is enabled."""
        await migrate_registry(users, system)
        retention = self.config.kv.retention
        if retention is not None:
            await users.auto_compact(retention)

    async def _migrate_to_lsm_when_large(self, machine: KvStateMachine, replica: Replica[Result]) -> None:
        """Moves the key-value data from the in-memory engine to the LSM engine when it outgrows memory."""
        runtime = self.process.runtime

        def switch_state() -> DurableState:
            self.durable_states[0] = target = relocation.switch_to_target()
            return target

        while self.config.kv.engine == "auto" and isinstance(machine.backend, LoggedState):
            source = machine.backend
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            size = source.engine.size_bytes
            members = self.identity.members
            # Stagger the limit by member, so that members relocate one at a time.
            rank = len([member for member in members if member.id < self.identity.member.id])
            limit = MEMORY_BYTES_MAX * (1 + rank / len(members))
            if size <= limit or not self.free_space.has_space_for(2 * size):
                continue
            _log.info("moving the records from memory to disk because of their size", extra={"bytes": size})
            # Hand over leadership first: the bulk writes stall this member briefly, which would trigger an election.
            await self.host.raft.transfer_leadership(timeout_s=TRANSFER_TIMEOUT_S)
            copy = await open_engine("lsm", runtime, DIRECTORY, keep=False)
            relocation = StateRelocation(machine, source, copy, runtime.disk)
            try:
                while not relocation.is_finished:
                    await relocation.copy_records()
                    replica.successor = switch_state
                    self.host.raft.take_snapshots()
                    await asyncio.sleep(POLL_INTERVAL_S)
            finally:
                replica.successor = None
                await relocation.clean_up()

    def checks(self) -> list[Check]:
        if self._groups is None:
            return []
        users, system = self._groups
        status = users.replica.status
        # Check both groups: an operator replacing disks one at a time waits for this, and could otherwise lose a group.
        recovery = users.replica.recovery_status or system.replica.recovery_status
        details = [recovery] if recovery else []
        if self.host.raft.quarantined:
            details.append(f"corrupt logs are quarantined for inspection in {', '.join(self.host.raft.quarantined)}")
        applied, end = self.replay_progress
        lag_detail = f"waiting for the log to be applied (entry {status.applied_index} of {status.commit_index})"
        if applied < end:
            lag_detail = f"waiting for the log to be replayed (entry {applied:,} of {end:,})"
        if users.has_caught_up:
            lag_detail = ""
        leader_detail = "" if status.leader else "waiting for a leader, which needs a quorum"
        system_detail = "" if system.replica.leadership.leader else "no leader: the registry cannot write"
        return [
            Check("takes part", not recovery, "; ".join(details)),
            Check("leader known", status.leader != 0, leader_detail),
            Check("caught up", users.has_caught_up, lag_detail),
            # User requests do not depend on the system group.
            Check("system group", True, system_detail),
        ]

    async def drain(self) -> None:
        await super().drain()
        for group in self._groups or ():
            group.stop_streams()

    async def close(self) -> None:
        if self._savepoints is not None:
            await self._savepoints.release_all()
        await super().close()

    async def _open_group(
        self, kind: type[GroupT], settings: KvSection, durable: DurableKvState
    ) -> tuple[GroupT, Replica[Result]]:
        machine = KvStateMachine(backend=durable)
        replica = await self.host.open_replica(kind.group_id, machine, durable)
        group = kind(
            machine,
            replica,
            self.identity,
            settings,
            clock=self.process.runtime.clock,
            random=self.process.runtime.random,
            link=GrpcLessorClient(self.channel, kind.group_id),
            transfer_leader=lambda target: self.host.raft.transfer_leadership(
                timeout_s=TRANSFER_TIMEOUT_S, group_id=kind.group_id, target=target
            ),
            budget=self.process.budget if kind is UserKeysRaftGroup else self.process.internal_budget,
        )
        return group, replica

    def _open_client_port(self, node: UserKeysRaftGroup) -> None:
        """Adds the client port: gRPC, and HTTP/1.1 for the JSON gateway and etcd's HTTP endpoints."""
        kv = self.config.kv
        process = self.process
        request_bytes_max = kv.request_bytes_max + GRPC_OVERHEAD_BYTES
        process.pipeline.protocol("etcd").fault_support = EtcdFaultSupport(node.calls)
        rpcs = GatewayServer(process.grpc_interceptor.metrics)
        process.grpc_interceptor.attach(rpcs)
        if process.users is not None:
            from services.kv.auth.wiring import DENIAL_STATUSES, enforce_permissions  # Most clusters have no users.

            enforce_permissions(node, process.users, process.runtime.random)
            process.grpc_interceptor.admission.denial_statuses = DENIAL_STATUSES
        http = EtcdHttpApi(process.pipeline, node.calls, rpcs, process.metrics, kv.etcd_version)
        port = process.grpc_port(
            kv.listen,
            APIS,
            options=RpcOptions(message_bytes_max=request_bytes_max),
            rest=(http, http_limits(request_bytes_max)),
            allowed_origins=kv.allowed_origins,
        )
        node.add_client_servicers(rpcs)
        node.add_client_servicers(port.server)
        register_traffic_metrics(process.metrics, port.server.traffic, self.transport.counters)


def _colocate_leaders(users: Replica[Result], system: Replica[Result]) -> None:
    """Keeps the leaders of the system and user Raft groups on one member, so that heartbeats are batched."""

    def campaign_if_leader(leadership: Leadership) -> None:
        # Campaign only on user group elections: a system group election is also a leadership change, and would loop.
        if leadership.is_self and not system.leadership.leader:
            system.campaign()

    def transfer_to_user_leader(_: Leadership) -> None:
        leader = users.leadership.leader
        if system.leadership.is_self and leader not in (0, system.member_id):
            system.transfer_leadership(leader)

    users.on_leadership(campaign_if_leader)
    users.on_leadership(transfer_to_user_leader)
    system.on_leadership(transfer_to_user_leader)
