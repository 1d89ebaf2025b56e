"""Scenarios of the document store.

orrery sim run --scenario documents --seeds 1..50
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from lab.sim.faults.clocks import ClockStep
from lab.sim.faults.processes import CrashAtFailpoint
from lab.sim.faults.schedule import ALL_FAULTS, FaultFactories, inject_faults
from lab.sim.histories import HistoryCollection
from lab.sim.placement import MOVE_FAULTS, NODES_MAX, MoveSchedule, fast_moves, placement_settings
from lab.sim.scenario_config import ScenarioConfig, liveness_deadline
from runtime import Runtime
from runtime.sim import SimHost, SimLimits, SwarmOptions, World
from services.documents.execution import batching, leader
from services.documents.execution.transactions import DECIDED, PREPARED
from services.documents.main import DocumentsService
from services.documents.simulation.audit import audit_table
from services.documents.simulation.client import RequestFailed, TableClient
from services.documents.simulation.faults import ShardFaults
from services.documents.simulation.races import CLEANUP_RACES, RACES, Gates, Race, Script
from services.documents.simulation.safeguards import SAFEGUARDS
from services.documents.simulation.workload import AccountsWorkload, create_table

CLIENTS = tuple(f"client-{number}" for number in range(1, 5))
PAUSE_S_MAX = 0.25
REQUEST_TIMEOUT_S = 0.7
AUDIT_TIMEOUT_S = 10.0
STEADY_S = 1.5
FAULTS_S = 5.0
HOLD_S_MAX = 2.5
RECOVERY_S_MAX = 300.0
FAULT_KINDS = 6
SHRINK_SHARE = 0.3
FAILPOINTS = (
    PREPARED,
    DECIDED,
    *(f"split.{step}" for step in ("checkpoint_opened", "child_flushed", "child_opened", "parent_updated")),
)


class DocumentsCluster(SimCluster):
    """Documents nodes whose shard requests are subject to `ShardFaults`."""

    def __init__(self, world: World, nodes: int = 3, *, has_moves: bool = False) -> None:
        settings = {
            "documents.tick_ms": 200,  # Heartbeats would otherwise dominate the CPU time of a run.
            "documents.snapshot_log_bytes": world.random.choice((8 << 10, 64 << 20)),
            "documents.snapshot_trailing_entries": world.random.choice((0, 200)),
        }
        zones = placement_settings("documents") if has_moves else {}
        super().__init__(world, {"documents": nodes}, (*CLIENTS, "auditor"), {"documents": settings, **zones})
        self.moves = MoveSchedule(self, "documents") if has_moves else None
        self.shard_faults = ShardFaults(world)
        self.gates = Gates()

    def on_open(self, service: DocumentsService) -> None:
        self.shard_faults.install(service.store.shards)
        self.gates.install(service.store.shards)
        if self.moves is not None:
            self.moves.watch(service)

    def connect(self, runtime: Runtime, timeout_s: float) -> closing[TableClient]:
        def addresses() -> list[str]:
            return [self.address(name, "dynamodb") for name in self.nodes]

        return closing(TableClient(runtime, addresses, "accounts", timeout_s))

    async def leader(self) -> SimHost | None:
        """Returns the leader of a random shard."""
        leaders = []
        for host in self.members:
            if host.process is None or host.name not in self.services:
                continue
            shards = self.services[host.name].store.shards.shards
            leaders += [host for shard in shards if shard.replica.leadership.is_self]
        return self.world.random.choice(leaders) if leaders else None


async def _inject_faults(cluster: DocumentsCluster, extra_faults: FaultFactories = ()) -> None:
    random = cluster.world.random
    # Tokens and shard iterators expire by wall time, so a step of all clocks would legitimately invalidate them.
    candidates = [fault for fault in ALL_FAULTS if not isinstance(fault(), ClockStep)]
    menu = random.sample(candidates, FAULT_KINDS)
    menu += [partial(CrashAtFailpoint, name) for name in random.sample(FAILPOINTS, 2)]
    menu += extra_faults
    cluster.shard_faults.is_active = True
    await asyncio.sleep(STEADY_S)
    await inject_faults(cluster, menu, for_s=FAULTS_S, gap_s=1.0, hold_s_max=HOLD_S_MAX)
    cluster.shard_faults.is_active = False


async def _inject_faults_during_moves(cluster: DocumentsCluster, moves: MoveSchedule) -> None:
    """Grows the cluster, and moves replicas during all other faults, the loss of a disk and the loss of a zone."""
    random = cluster.world.random
    for_s = STEADY_S + FAULTS_S
    async with liveness_deadline(cluster.world, RECOVERY_S_MAX, "the members have not changed"):
        await moves.grow()
        await asyncio.gather(
            _inject_faults(cluster, MOVE_FAULTS),
            moves.drain_at_random(for_s),
            moves.lose_disk(random.uniform(0, for_s)),
            moves.lose_zone(random.uniform(0, for_s), random.uniform(0, 2 * HOLD_S_MAX)),
        )


async def run_scenario(
    world: World,
    histories: HistoryCollection,
    *,
    races: Sequence[Race] = (),
    has_random_faults: bool = True,
    uses_tokens: bool = True,
    has_moves: bool = False,
) -> None:
    """Runs `races` and then the workload under random faults, and audits the table, its index and its stream."""
    nodes = world.random.choice((3, NODES_MAX)) if has_moves else 3
    cluster = DocumentsCluster(world, nodes, has_moves=has_moves)
    workload = AccountsWorkload(histories.new_recorder("accounts", "list-append"), PAUSE_S_MAX, uses_tokens=uses_tokens)

    async def prepare(runtime: Runtime) -> None:
        with cluster.connect(runtime, AUDIT_TIMEOUT_S) as client:
            await create_table(client)
            for race in races:
                with suppress(RequestFailed):
                    await race(Script(cluster, cluster.gates, workload, client))

    async def run_client(name: str, runtime: Runtime) -> None:
        with cluster.connect(runtime, REQUEST_TIMEOUT_S) as client:
            await workload.run_client(name, client)

    async def audit(runtime: Runtime) -> None:
        with cluster.connect(runtime, AUDIT_TIMEOUT_S) as client:
            await client.call_until_success("Scan", {"TableName": client.table, "ConsistentRead": True})
            await workload.write_and_read_all("auditor", client)
            await audit_table(client, workload.transfers)

    cluster.boot_all()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the requests before the random faults did not finish"):
        await world.host("auditor").boot(prepare)
    clients = []
    if has_random_faults:
        clients = [world.host(name).boot(partial(run_client, name)) for name in CLIENTS]
        if cluster.moves:
            await _inject_faults_during_moves(cluster, cluster.moves)
        else:
            await _inject_faults(cluster)
    workload.stopping = True
    cluster.heal()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the document store does not serve requests"):
        await asyncio.gather(*clients)
        if cluster.moves is not None:
            if world.random.random() < SHRINK_SHARE:
                await cluster.moves.shrink()
            await cluster.moves.settle()
        await world.host("auditor").boot(audit)
    cluster.verify_invariants()


@contextmanager
def _fast_moves_and_rounds() -> Iterator[None]:
    """Shortens the intervals of moves, and makes batches join the rounds of their leaders although clients are few."""
    with fast_moves(), patch.object(batching, "COMMIT_SIBLINGS_MIN", 1):
        yield


LIMITS = SimLimits(virtual_s_max=1200.0)
SETTINGS = {
    "documents": ScenarioConfig(run_scenario, LIMITS, SAFEGUARDS),
    "documents-races": ScenarioConfig(
        partial(run_scenario, races=RACES, has_random_faults=False), LIMITS, SAFEGUARDS, SwarmOptions()
    ),
    "documents-moves": ScenarioConfig(
        partial(run_scenario, has_moves=True), LIMITS, SAFEGUARDS, always=_fast_moves_and_rounds
    ),
    "documents-cleanup": ScenarioConfig(
        partial(run_scenario, races=CLEANUP_RACES, uses_tokens=False),
        LIMITS,
        SAFEGUARDS,
        SwarmOptions(),
        always=lambda: patch.multiple(leader, CLEANUP_INTERVAL_S=0.3, DECISION_RETENTION_S=0.2),
    ),
}
"""The configuration of each simulation scenario, by scenario name."""
