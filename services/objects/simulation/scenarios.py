"""Scenarios of the object store.

    orrery sim run --scenario objects --seeds 1..50

After the faults, every object must be readable and listed at every node, and readable while one node is down. Finally
everything is deleted, and no data or metadata may remain.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeAlias

from lab.sim.cluster import SimCluster
from lab.sim.faults.processes import PowerLoss
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import Patch, ScenarioConfig, liveness_deadline
from runtime import Runtime
from runtime.sim import SimLimits, SwarmOptions, World
from services.objects.simulation import audit
from services.objects.simulation.client import SETTINGS as KEYS
from services.objects.simulation.concurrent_moves import inject_stale_move
from services.objects.simulation.crash_points import aggressive_garbage_collection, crash_at_each_failpoint
from services.objects.simulation.drives import inject_drive_faults, inject_full_drive
from services.objects.simulation.events import EventWorkload
from services.objects.simulation.members import replace_nodes
from services.objects.simulation.placement import PlacementCluster, fast_moves_and_small_stripes, move_replicas
from services.objects.simulation.safeguards import SAFEGUARDS, use_small_stripes_and_parts
from services.objects.simulation.versions import VersionedWorkload
from services.objects.simulation.workload import (
    ContendedKeyWorkload,
    ErasureCodedWorkload,
    ObjectsWorkload,
    WriteOnceWorkload,
)

NODES = 3
CLIENTS = ("client-1", "client-2", "client-3")
STEADY_S = 2.0
FAULTS_S = 15.0
CONVERGED_S_MAX = 300.0
LIMITS = SimLimits(virtual_s_max=1200.0)
POWER_LOSSES = 4
UPTIME_S_MAX = 4.0
"""The number of cluster-wide power losses, and the maximum extra uptime in seconds between them."""
CALM_S = 10.0
FIRST_REPAIR_SCAN_S = 10.0
"""Seconds within which the first repair scan is expected to complete."""

FaultPlan: TypeAlias = Callable[[SimCluster], Awaitable[None]]


async def inject_all_faults(cluster: SimCluster) -> None:
    """Injects a seed-dependent mix of all fault kinds."""
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


async def inject_power_losses(cluster: SimCluster) -> None:
    """Cuts the power of all nodes at once during uploads."""
    for _ in range(POWER_LOSSES):
        async with PowerLoss("all").on(cluster):
            await asyncio.sleep(0.1)
        await asyncio.sleep(2 + cluster.world.random.uniform(0, UPTIME_S_MAX))


async def run_without_faults(cluster: SimCluster) -> None:
    """Waits without injecting faults."""
    await asyncio.sleep(CALM_S)


async def scenario(
    world: World, histories: HistoryCollection, plan: FaultPlan, kind: type[ObjectsWorkload], check_interval_s: float
) -> None:
    """Runs traffic under faults, then checks all stored data."""
    random = world.random
    settings: dict[str, object] = {
        **KEYS,
        "objects.snapshot_log_bytes": random.choice((4 << 10, 32 << 10, 64 << 20)),
        "objects.snapshot_trailing_entries": random.choice((0, 20, 5000)),
        "objects.check_interval_s": check_interval_s,
        "objects.drive_lost_s": 20.0,
    }
    cluster: SimCluster
    if plan is move_replicas:
        cluster = PlacementCluster(world, (*CLIENTS, "auditor"), settings)
    else:
        cluster = SimCluster(world, {"objects": NODES}, (*CLIENTS, "auditor"), {"objects": settings})
    work = kind(lambda: [cluster.address(name) for name in cluster.nodes], histories.new_recorder("kv", "kv"))
    auditor = world.host("auditor")

    async def read_without_one_node() -> None:
        survivor = random.choice([member for member in cluster.members if member.process is not None])
        await auditor.boot(partial(work.verify_node, cluster.address(survivor.name)))

    cluster.boot_all()
    async with liveness_deadline(world, CONVERGED_S_MAX, "the buckets cannot be created"):
        await auditor.boot(work.create_buckets)
    # Fragments older than the first scan are never treated as orphans, and clocks will be skewed by minutes.
    await asyncio.sleep(FIRST_REPAIR_SCAN_S)
    for host in (*cluster.members, *cluster.clients):
        host.clock.step(audit.CLOCK_JUMP_S)
    clients = [world.host(name).boot(partial(work.run, name)) for name in CLIENTS]
    await asyncio.sleep(STEADY_S)
    await plan(cluster)
    work.stopping = True
    if plan is inject_stale_move:
        # Once the mover is back, a repair would hide the damage.
        async with liveness_deadline(world, CONVERGED_S_MAX, "objects are unreadable while the late mover is down"):
            await asyncio.gather(*clients)
            await read_without_one_node()
    cluster.heal()
    async with liveness_deadline(world, CONVERGED_S_MAX, "not every node can read every object"):
        await asyncio.gather(*clients)
        await auditor.boot(work.verify_all_nodes)
    if isinstance(cluster, PlacementCluster):
        async with liveness_deadline(world, CONVERGED_S_MAX, "objects are unreadable, or the replicas do not settle"):
            await cluster.age_fragments()
            await auditor.boot(partial(work.verify_node, work.nodes[0]))
            await cluster.settle()
    async with liveness_deadline(
        world, CONVERGED_S_MAX, "objects are not repaired, or unreadable while one node is down"
    ):
        if plan is inject_drive_faults:
            # Only the scrubber finds damage in parity fragments.
            await asyncio.sleep(check_interval_s)
        await auditor.boot(partial(audit.wait_until_repaired, cluster))
        random.choice(cluster.members).kill()
        await read_without_one_node()
        cluster.boot_all()
        while cluster.nodes.keys() - cluster.services.keys():  # noqa: ASYNC110 - a boot has no event
            await asyncio.sleep(0.1)
    async with liveness_deadline(world, CONVERGED_S_MAX, "replicas differ, or objects cannot be deleted"):
        await auditor.boot(work.check_version_deletions)
        await audit.compare_replicas(cluster)
        await auditor.boot(partial(audit.delete_everything, work.nodes, work.buckets))
    await auditor.boot(partial(audit.wait_until_garbage_collected, cluster))
    cluster.verify_invariants()


async def events_scenario(world: World, _histories: HistoryCollection) -> None:
    """Changes objects under faults, then checks that the webhook has received every event."""
    settings = {**KEYS, "objects.snapshot_log_bytes": 4 << 10, "objects.snapshot_trailing_entries": 0}
    cluster = SimCluster(world, {"objects": NODES}, (*CLIENTS, "webhook"), {"objects": settings})
    work = EventWorkload(lambda: [cluster.address(name) for name in cluster.nodes], "events")

    async def serve(runtime: Runtime) -> None:
        await work.start_webhook(runtime, "webhook:80")
        await asyncio.Event().wait()

    cluster.boot_all()
    world.host("webhook").boot(serve)
    async with liveness_deadline(world, CONVERGED_S_MAX, "notifications cannot be configured"):
        await world.host(CLIENTS[0]).boot(partial(work.configure, "webhook:80"))
    clients = [world.host(name).boot(work.run) for name in CLIENTS]
    await asyncio.sleep(STEADY_S)
    await inject_all_faults(cluster)
    work.stopping = True
    cluster.heal()
    async with liveness_deadline(world, CONVERGED_S_MAX, "the objects cannot be read"):
        await asyncio.gather(*clients)
        await world.host(CLIENTS[0]).boot(work.audit)
    cluster.verify_invariants()


def _make_scenario(
    plan: FaultPlan,
    options: SwarmOptions | None = None,
    kind: type[ObjectsWorkload] = ObjectsWorkload,
    check_interval_s: float = 20.0,
    always: Patch = use_small_stripes_and_parts,
) -> ScenarioConfig:
    async def run(world: World, histories: HistoryCollection) -> None:
        await scenario(world, histories, plan, kind, check_interval_s)

    return ScenarioConfig(run, limits=LIMITS, safeguards=SAFEGUARDS, options=options, always=always)


SETTINGS = {
    "objects": _make_scenario(inject_all_faults),
    "objects-versions": _make_scenario(inject_all_faults, kind=VersionedWorkload),
    "objects-darkness": _make_scenario(inject_power_losses, SwarmOptions(sync_latency_s=0.1)),
    "objects-contested": _make_scenario(
        run_without_faults, SwarmOptions(sync_latency_s=0.1), ContendedKeyWorkload, check_interval_s=0.5
    ),
    "objects-drives": _make_scenario(inject_drive_faults),
    "objects-full-drive": _make_scenario(inject_full_drive, kind=WriteOnceWorkload),
    "objects-members": _make_scenario(replace_nodes),
    "objects-placement": _make_scenario(move_replicas, always=fast_moves_and_small_stripes),
    "objects-moves": _make_scenario(inject_stale_move, SwarmOptions(), ErasureCodedWorkload),
    "objects-events": ScenarioConfig(events_scenario, limits=LIMITS, safeguards=SAFEGUARDS),
    "objects-crash-points": _make_scenario(
        crash_at_each_failpoint, SwarmOptions(), always=aggressive_garbage_collection
    ),
}
"""Scenario definitions by the names in `names.py`."""
