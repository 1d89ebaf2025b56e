"""Simulation scenarios of the cache.

    orrery sim run --scenario cache --seeds 1..50
    orrery sim run --scenario cache --seeds 1..50 --without holding     # replies are sent too early

After the faults end, the cluster must recover and all nodes must have the same keys.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from unittest.mock import AsyncMock, patch

from cluster.raft.driver import startup
from lab.sim.cluster import SimCluster
from lab.sim.faults.nemesis import Cluster
from lab.sim.faults.network import Isolate, IsolateLeader, PartitionHalves
from lab.sim.faults.processes import Kill, Pause, PowerLoss
from lab.sim.faults.schedule import inject_faults, inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.membership_changes import (
    MEMBER_SAFEGUARDS,
    MembershipOperator,
    kill_during_membership_change,
    replace_members_under_faults,
)
from lab.sim.scenario_config import InvariantViolation, Patch, ScenarioConfig, liveness_deadline, poll_until
from runtime import Runtime
from runtime.sim import SimHost, SimLimits, SwarmOptions, World
from services.cache.isolation import isolation
from services.cache.isolation.isolation import NetworkPartitionMode
from services.cache.keyspace.buckets import distinct_buckets
from services.cache.main import CacheService
from services.cache.protocol.client import Client, NoReply
from services.cache.replication import change_history, delegate, delegator, journal, large_chunks
from services.cache.replication.change_history import NEVER, ChangeHistory
from services.cache.replication.journal import Journal
from services.cache.replication.roles import Role, RoleStateMachine
from services.cache.replication.state import CacheState
from services.cache.simulation.cluster_client import ClusterClient
from services.cache.simulation.partition_merge import PartitionMergeWorkload
from services.cache.simulation.stale_read import probe_stale_read
from services.cache.simulation.workload import CacheWorkload, run_client

NODES = ("cache-1:6379", "cache-2:6379", "cache-3:6379")
NEWCOMERS = ("cache-4", "cache-5", "cache-6")
"""The replacement nodes in membership scenarios."""
CLIENTS = ("client-1", "client-2", "client-3", "client-4")
FAULTS_S = 25.0
CONVERGENCE_TIMEOUT_S = 60.0
WRITE_TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 2.0
"""The connect timeout in seconds. It is needed because a node without power does not refuse connections."""
POLL_INTERVAL_S = 0.2
COMPARISON_ATTEMPTS_MAX = 50
ROLES = ("leader", "follower")
LIMITS = SimLimits(virtual_s_max=400.0)
SMALL_LIMITS_FRACTION = 0.5
SYNCED_S = 1.2
"""The seconds to wait so that all earlier writes are synced to disk."""
SAFEGUARDS: Mapping[str, Patch] = {
    "holding": lambda: patch.object(Journal, "holds", False),
    "rebuilding": lambda: patch.multiple(RoleStateMachine, has_uncommitted_writes=False),
    "catching-up": lambda: patch.object(startup, "_has_lost_power", AsyncMock(return_value=False)),
}
"""Patches that each disable a safeguard. `holding`: replies wait for a majority. `rebuilding`: nodes discard
uncommitted writes. `catching-up`: after a power loss, a node does not vote as if its log were complete.
"""
DELEGATING_SAFEGUARDS: Mapping[str, Patch] = {"leasing": lambda: patch.object(Journal, "is_leased", True)}
"""Patches that each disable a delegation safeguard. `leasing` is the rule that reads require a lease."""
MERGING_SAFEGUARDS: Mapping[str, Patch] = {
    "dots": lambda: patch.multiple(NetworkPartitionMode, is_merged=lambda self, member, time: False, merged_until=0),
    "clocks": lambda: patch.object(ChangeHistory, "last", lambda self, *place: NEVER),
    "refusing": lambda: patch.object(isolation, "check_allowed_without_quorum", lambda *_: None),
}
"""Patches that each disable one safeguard. `dots`: an offline write that is sent twice is merged once. `clocks`:
timestamps order conflicts. `refusing`: nodes without a majority reject unmergeable commands.
"""
DEFAULTS: Mapping[str, object] = {}
DELEGATING = {"cache.lend_at": 1}
"""Settings under which the primary delegates shards."""
MERGING = {"cache.isolated": "merge", "cache.isolated_after_ms": 1500}
"""Settings for serving without a majority. The short delay produces more writes to merge."""


class CacheCluster(SimCluster):
    """A simulated three-node cache cluster."""

    services: dict[str, CacheService]

    def __init__(self, world: World, settings: Mapping[str, object]) -> None:
        super().__init__(world, {"cache": len(NODES)}, CLIENTS, {"cache": settings})
        self.addresses = list(NODES)

    def add_member(self, name: str, member_id: str) -> None:
        super().add_member(name, member_id)
        self.addresses.append(self.address(name))

    def remove_member(self, name: str) -> None:
        self.addresses.remove(self.address(name))
        super().remove_member(name)

    async def wait_until_all_active(self) -> None:
        """Waits until every node is an active member. Raises InvariantViolation."""
        async with liveness_deadline(self.world, CONVERGENCE_TIMEOUT_S, "a node has not joined the quorum"):
            await poll_until(self._all_nodes_have_role)

    async def wait_until_writable(self) -> None:
        """Waits until a write is acknowledged. Raises InvariantViolation."""

        async def write(runtime: Runtime) -> None:
            while True:
                try:
                    async with asyncio.timeout(CONNECT_TIMEOUT_S):
                        client = await Client.connect(runtime, self.world.random.choice(self.addresses))
                    answer = await client.execute(("SET", "visited", 1))
                    client.close()
                    if answer == b"OK":
                        return
                except (OSError, NoReply):
                    pass
                await asyncio.sleep(POLL_INTERVAL_S)

        async with liveness_deadline(self.world, WRITE_TIMEOUT_S, "no write is acknowledged"):
            await self.world.host("visitor").boot(write)

    async def _all_nodes_have_role(self) -> bool:
        running = [host for host in self.members if host.process and host.name in self.services]
        roles = [self.services[host.name].role() for host in running]
        if len(running) < len(self.members):
            return False
        return all(role in ROLES and leader for role, leader in roles)

    async def leader(self) -> SimHost | None:
        for name, service in self.services.items():
            if service.state.roles.role is Role.PRIMARY:
                return self.world.host(name)
        return None

    @property
    def is_merge_complete(self) -> bool:
        return all(service.replication.isolation.is_fully_merged for service in self.services.values())

    def describe_divergence(self) -> str:
        """Describes a key that differs between two nodes, or returns an empty string."""
        contents = [dict(_iter_keyspace(service.state)) for service in self.services.values()]
        for other in contents[1:]:
            for db_key in contents[0].keys() | other.keys():
                one = contents[0].get(db_key)
                another = other.get(db_key)
                if one != another:
                    return f"{db_key}: {one} and {another}"
        return ""


def _iter_keyspace(state: CacheState) -> Iterator[tuple[tuple[int, bytes], tuple[object, float | None]]]:
    for database in state.node.keyspace.databases:
        slots, deadlines = database.buckets_and_deadlines()
        for _, bucket in distinct_buckets(slots):
            for key, value in bucket.items():
                yield (database.number, key), (value, deadlines.get(key))


async def run_scenario(
    world: World,
    histories: HistoryCollection,
    plan: Callable[[CacheCluster], Awaitable[None]],
    settings: Mapping[str, object],
) -> None:
    """Runs clients while `plan` injects faults, then checks the data on all nodes."""
    cluster = CacheCluster(world, settings)
    recorder = histories.new_recorder("lists", "list-append")
    source = world.random_stream("workload")
    workload: CacheWorkload
    if settings is MERGING:
        workload = PartitionMergeWorkload(recorder, source, lambda: world.virtual_s)
    else:
        workload = CacheWorkload(recorder, source)
    stopping = asyncio.Event()
    cluster.boot_all()
    if settings is DELEGATING:
        await world.host("prober").boot(partial(probe_stale_read, cluster, cluster.services))
    # With delegation, all clients but the first use cluster mode, and the last one only reads.
    standalone_count = 1 if settings is DELEGATING else len(cluster.clients)
    clients = []
    for number, host in enumerate(cluster.clients):
        client = partial(run_client, workload=workload, who=host.name, stopping=stopping)
        if number < standalone_count:
            client = partial(client, nodes=cluster.addresses)
        else:
            nodes = [cluster.address(member.name, "cluster") for member in cluster.members]
            only_reads = host is cluster.clients[-1]
            client = partial(client, nodes=nodes, connect=ClusterClient.connect, only_reads=only_reads)
        clients.append(host.boot(client))
    await plan(cluster)
    cluster.heal()
    stopping.set()
    await _check_convergence(cluster, workload, clients)


async def _check_convergence(
    cluster: CacheCluster, workload: CacheWorkload, clients: Sequence[asyncio.Future[None]]
) -> None:
    auditor = cluster.world.host("auditor")

    async def audit_nodes(runtime: Runtime) -> None:
        for node in tuple(cluster.addresses):
            client = await Client.connect(runtime, node)
            auditor.record_event(await workload.audit(client))
            others = len(cluster.members) - 1
            copies = [
                await client.execute(("WAIT", others, 0)),
                await client.execute(("WAITAOF", 1, others, 0)),
            ]
            if copies != [others, [1, others]]:
                raise InvariantViolation("copies", f"WAIT and WAITAOF returned {copies}")
            client.close()

    async def audit(runtime: Runtime) -> None:
        while True:
            try:
                if cluster.is_merge_complete:
                    await audit_nodes(runtime)
                if cluster.is_merge_complete:
                    return
            except (OSError, NoReply):
                pass
            await asyncio.sleep(POLL_INTERVAL_S)

    async with liveness_deadline(cluster.world, CONVERGENCE_TIMEOUT_S, "the cluster has not recovered"):
        await asyncio.gather(*clients)
        await cluster.wait_until_all_active()  # A node that knows no primary yet may start serving stale values alone.
        await auditor.boot(audit)
    for _ in range(COMPARISON_ATTEMPTS_MAX):
        if not cluster.describe_divergence():
            break
        await asyncio.sleep(POLL_INTERVAL_S)
    else:
        raise InvariantViolation("convergence", f"nodes differ: {cluster.describe_divergence()}")
    if any(service.replication.consistency.differences for service in cluster.services.values()):
        raise InvariantViolation("comparison", "the consistency check found a replica that differs from the primary")
    await asyncio.sleep(POLL_INTERVAL_S)
    for name, service in cluster.services.items():
        if any(session.buffer_stats().unsent_bytes for session in service.state.node.sessions.values()):
            raise InvariantViolation("silence", f"{name} never released a held reply")


@contextmanager
def _lower_size_limits() -> Iterator[None]:
    """Temporarily lowers the cache's size limits, so that small values exercise the chunking code."""
    with (
        patch.multiple(journal, PART_BYTES=40, UNCOMMITTED_BYTES_MAX=80),
        patch.multiple(change_history, STEP_BYTES=0, STEP_EFFECTS=1),
        patch.multiple(large_chunks, PIECE_BYTES=100),
    ):
        yield


def _make_scenario(
    plan: Callable[[CacheCluster], Awaitable[None]],
    settings: Mapping[str, object] = DEFAULTS,
    safeguards: Mapping[str, Patch] = SAFEGUARDS,
    options: SwarmOptions | None = None,
) -> ScenarioConfig:
    async def run(world: World, histories: HistoryCollection) -> None:
        has_small_limits = world.random_stream("limits").random() < SMALL_LIMITS_FRACTION
        with _lower_size_limits() if has_small_limits else nullcontext():
            await run_scenario(world, histories, plan, settings)

    return ScenarioConfig(run, limits=LIMITS, safeguards=safeguards, options=options)


async def _inject_all_faults(cluster: CacheCluster) -> None:
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


async def _inject_primary_faults(cluster: CacheCluster) -> None:
    menu = (IsolateLeader, partial(Kill, "leader"), partial(Pause, "leader"), partial(PowerLoss, "leader"))
    await inject_faults(cluster, menu, for_s=FAULTS_S, gap_s=2.0, at_once_max=1)


async def _inject_partitions(cluster: CacheCluster) -> None:
    menu = (Isolate, IsolateLeader, PartitionHalves, Isolate, partial(Kill, "one"), partial(PowerLoss, "all"))
    await inject_faults(cluster, menu, for_s=2 * FAULTS_S, gap_s=3.0, hold_s_max=12.0, at_once_max=2)


class _PowerLossAfterSync(PowerLoss):
    """A power loss that waits until the nodes have synced the writes accepted during the previous outage."""

    async def _strike(self, cluster: Cluster) -> None:
        await asyncio.sleep(SYNCED_S)
        await super()._strike(cluster)


async def _replace_all_members(cluster: CacheCluster) -> None:
    members = MembershipOperator(cluster, "cache")
    await replace_members_under_faults(
        cluster, NEWCOMERS, cluster.wait_until_all_active, cluster.wait_until_writable, members.add, members.remove
    )


async def _lose_one_member(cluster: CacheCluster) -> None:
    await kill_during_membership_change(
        cluster,
        NEWCOMERS[0],
        MembershipOperator(cluster, "cache"),
        cluster.wait_until_all_active,
        cluster.wait_until_writable,
    )


async def _inject_delegation_faults(cluster: CacheCluster) -> None:
    with patch.multiple(delegator, REDELEGATION_DELAY_S=2.0), patch.multiple(delegate, IDLE_RETURN_S=5.0):
        await inject_swarm_faults(cluster, for_s=FAULTS_S / 2)
        await inject_faults(
            cluster, (Isolate, partial(Pause, "one")), for_s=FAULTS_S, gap_s=2.0, hold_s_max=6.0, at_once_max=1
        )


async def _inject_power_losses(cluster: CacheCluster) -> None:
    menu = (_PowerLossAfterSync, partial(_PowerLossAfterSync, "leader"), IsolateLeader, partial(Kill, "all"))
    await inject_faults(cluster, menu, for_s=FAULTS_S, gap_s=1.0, hold_s_max=3.0, at_once_max=1)


SETTINGS = {
    "cache": _make_scenario(_inject_all_faults),
    "cache-owner": _make_scenario(_inject_primary_faults),
    "cache-members": _make_scenario(_replace_all_members, safeguards=MEMBER_SAFEGUARDS),
    "cache-newcomer": _make_scenario(_lose_one_member, safeguards=MEMBER_SAFEGUARDS),
    "cache-lending": _make_scenario(_inject_delegation_faults, DELEGATING, DELEGATING_SAFEGUARDS),
    "cache-power": _make_scenario(_inject_power_losses, {"cache.acknowledge": "two"}),
    "cache-isolated": _make_scenario(
        _inject_partitions, MERGING, MERGING_SAFEGUARDS, SwarmOptions(connect_timeout_s=1.0, user_timeout_s=5.0)
    ),
}
"""The configuration of each simulation scenario, by scenario name."""
