"""The broker's simulator scenarios.

    orrery sim run --scenario broker --seeds 1..50

After the faults end, all clients must be served again, and every partition is read from the beginning.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeAlias

from lab.sim.cluster import SimCluster
from lab.sim.faults.processes import PowerLoss
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import ScenarioConfig, liveness_deadline
from runtime.sim import SimLimits, SwarmOptions, World
from services.broker.simulation import queue_moves, queues, reassignment
from services.broker.simulation.compacted import POLICIES, CompactedTraffic
from services.broker.simulation.groups import TIMEOUT_MS, GroupWorkload
from services.broker.simulation.safeguards import SAFEGUARDS
from services.broker.simulation.traffic import CLIENTS, TopicWorkload
from services.broker.simulation.workload import BrokerWorkload
from services.broker.spec import SPEC

BROKERS = 3
STEADY_S = 3.0
FAULTS_S = 25.0
BAD_CLIENTS_S = 15.0
RECOVERY_S_MAX = 120.0
"""Maximum seconds to recover after the faults end."""
LIMITS = SimLimits(virtual_s_max=600.0)
POWER_LOSSES = 5
MESSAGES_PER_POWER_LOSS = 20
"""Number of cluster-wide power losses, and the messages acknowledged before each."""
COPY_BYTES_PER_S = 1000
"""Copy rate in the reassignment scenario, low enough that partitions are reassigned during a copy."""
DISK_FAULT_COUNT = 6

FaultPlan: TypeAlias = Callable[[SimCluster, TopicWorkload], Awaitable[None]]
"""A function that injects faults and returns when they have ended."""


async def inject_all_faults(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Injects a seed-dependent mix of all fault types."""
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


async def run_misbehaving_clients(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Waits without injecting faults, while the workload's producers and consumers misbehave."""
    await asyncio.sleep(BAD_CLIENTS_S)


async def inject_disk_faults(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Repeatedly wipes one broker's disk or flips a bit on it, and kills another broker in between."""
    random = cluster.world.random
    victim = random.choice(cluster.members)
    for _ in range(DISK_FAULT_COUNT):
        await asyncio.sleep(random.uniform(1, 6))
        victim.kill()
        data_files = [path for path in victim.disk.paths() if path.endswith((".data", "/checkpoint"))]
        paths = [path for path in data_files if victim.disk.content(path)]
        if not paths or random.random() < 0.2:
            victim.wipe()
        else:
            path = random.choice(paths)
            bit = random.randrange(8 * len(victim.disk.content(path)))
            victim.record_event(f"bit {bit} of {path} flipped")
            victim.disk.flip_bit(path, bit)
        cluster.boot(victim)
        await asyncio.sleep(random.uniform(0, 3))
        other = random.choice([member for member in cluster.members if member is not victim])
        other.kill()
        await asyncio.sleep(random.uniform(0, 3))
        cluster.boot(other)


async def inject_power_losses(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Repeatedly cuts the power to all brokers at once while records are being produced."""
    for _ in range(POWER_LOSSES):
        await traffic.wait_for_acks(MESSAGES_PER_POWER_LOSS)
        async with PowerLoss("all").on(cluster):
            await asyncio.sleep(0.1)


async def scenario(
    world: World,
    histories: HistoryCollection,
    plan: FaultPlan,
    *,
    is_cleaned: bool = False,
    has_group: bool = False,
    brokers: int = BROKERS,
    newcomers: Sequence[str] = (),
) -> None:
    """Runs traffic under a fault plan, then verifies all records. `newcomers` are the brokers that may join."""
    random = world.random
    settings = {
        "broker.snapshot_log_bytes": random.choice((4 << 10, 32 << 10, 64 << 20)),
        "broker.snapshot_trailing_entries": random.choice((0, 20, 5000)),
    }
    has_moves = brokers > BROKERS or bool(newcomers)
    if has_moves:
        # Only sealed, checkpointed segments are copied and evicted.
        settings["broker.snapshot_log_bytes"] = 4 << 10
    if brokers > BROKERS:
        settings["broker.copy_bytes_per_s"] = COPY_BYTES_PER_S
    if has_group:
        settings["broker.consumer_session_timeout_ms"] = TIMEOUT_MS
    cluster = SimCluster(world, {"broker": brokers}, (*CLIENTS, "auditor"), {"broker": settings})
    addresses = [cluster.address(name) for name in cluster.nodes]
    addresses += [f"{name}:{SPEC.standard_port}" for name in newcomers]
    traffic: TopicWorkload
    if has_group:
        traffic = GroupWorkload(addresses)
    elif is_cleaned:
        traffic = CompactedTraffic(addresses, random.choice(POLICIES))
    else:
        segment_bytes = random.choice((400, 4000, 1 << 30))
        traffic = BrokerWorkload(addresses, 400 if has_moves else segment_bytes, histories.new_recorder("log", "log"))
    cluster.boot_all()
    await world.host("auditor").boot(traffic.create_topic)
    clients = [world.host(name).boot(main) for name, main in traffic.clients().items()]
    await asyncio.sleep(STEADY_S)
    await plan(cluster, traffic)
    cluster.heal()
    traffic.stopping = True
    async with liveness_deadline(world, RECOVERY_S_MAX, "clients are not served"):
        await asyncio.gather(*clients)
        await world.host("auditor").boot(traffic.read_and_verify_all)
    cluster.verify_invariants()


def _make_scenario(plan: FaultPlan, options: SwarmOptions | None = None, **shape: Any) -> ScenarioConfig:
    """Returns a scenario that injects the faults of `plan`. `shape` holds keyword arguments for `scenario`."""
    play = partial(scenario, plan=plan, **shape)
    return ScenarioConfig(play, limits=LIMITS, safeguards=SAFEGUARDS, options=options)


SETTINGS = {
    "broker": _make_scenario(inject_all_faults),
    "broker-cleaned": _make_scenario(inject_all_faults, is_cleaned=True),
    "broker-clients": _make_scenario(run_misbehaving_clients, SwarmOptions()),
    "broker-groups": _make_scenario(inject_all_faults, has_group=True),
    "broker-bad-disk": _make_scenario(inject_disk_faults),
    "broker-darkness": _make_scenario(inject_power_losses, SwarmOptions(sync_latency_s=0.1)),
    "broker-members": _make_scenario(reassignment.replace_brokers, newcomers=reassignment.JOINING_BROKERS),
    "broker-replicas": _make_scenario(reassignment.reassign_partitions, brokers=5),
    "broker-queue-moves": ScenarioConfig(queue_moves.scenario, limits=LIMITS, safeguards=SAFEGUARDS),
    "broker-queues": ScenarioConfig(queues.scenario, limits=LIMITS, safeguards=SAFEGUARDS),
}
"""Scenario definitions, keyed by the names in `names.py`."""
