"""Fault plans for the scenarios, injected while clients run.

A plan starts with a period of undisturbed traffic and ends the faults that it started. `KvCluster.heal` repairs the
rest.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from lab.sim.faults.disks import BitRot, WipeDisk
from lab.sim.faults.nemesis import Nemesis
from lab.sim.faults.network import Isolate, OneWayCut
from lab.sim.faults.processes import Kill, Pause
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.scenario_config import InvariantViolation
from services.kv.simulation.cluster import KvCluster

FaultPlan: TypeAlias = Callable[[KvCluster], Awaitable[None]]
"""A function that injects faults using the simulation's randomness, and returns when it has finished."""

FAULTS_S = 30.0
STEADY_S = 2.0
"""Seconds of traffic between a leader's election and the first fault, and between two faults."""
CORRUPTION_DETECTION_S_MAX = 3.0
QUARANTINE_PATH_MARKER = "/quarantined-"
ROTS = 3
WIPES = 4


async def swarm_faults(cluster: KvCluster) -> None:
    """Injects a random subset of all fault kinds."""
    await _wait_for_steady_state(cluster)
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


def sequential_faults(*makes: Callable[[], Nemesis], hold_s: float = 5.0) -> FaultPlan:
    """Returns a plan that injects one fault at a time, each for about `hold_s`, with undisturbed traffic in between."""

    async def inject(cluster: KvCluster) -> None:
        began_s = cluster.world.virtual_s
        while cluster.world.virtual_s < began_s + FAULTS_S:
            await _wait_for_steady_state(cluster)
            async with cluster.world.random.choice(makes)().on(cluster):
                await asyncio.sleep(cluster.world.random.uniform(0.2, 2.0) * hold_s)

    return inject


async def isolate_members(cluster: KvCluster) -> None:
    """Repeatedly partitions a member, together with a client, from the others."""
    random = cluster.world.random
    await _wait_for_steady_state(cluster)
    until_s = cluster.world.virtual_s + FAULTS_S
    while cluster.world.virtual_s < until_s:
        async with Isolate().on(cluster):
            await asyncio.sleep(random.uniform(1, 4))
        await asyncio.sleep(random.uniform(0, 2))


async def corrupt_logs(cluster: KvCluster) -> None:
    """Flips bits in closed log segments of one member at a time, which must quarantine and rebuild its log."""
    for _ in range(ROTS):
        await _wait_for_steady_state(cluster)
        nemesis = BitRot()
        await nemesis.inject(cluster)
        rotten = nemesis.corrupted_host
        if rotten is not None:
            await asyncio.sleep(CORRUPTION_DETECTION_S_MAX)
            if rotten not in cluster.corrupted and not any(
                QUARANTINE_PATH_MARKER in path for path in rotten.disk.paths()
            ):
                raise InvariantViolation("corruption", f"{rotten.name} runs on a damaged log")
        await nemesis.heal(cluster)
        await cluster.wait_until_recovered()


async def wipe_disks(cluster: KvCluster) -> None:
    """Repeatedly wipes a minority's disks. Between wipes, another member fails but keeps its disk."""
    random = cluster.world.random
    for _ in range(WIPES):
        await cluster.wait_until_recovered()
        await asyncio.sleep(random.uniform(0.5, STEADY_S))
        async with WipeDisk().on(cluster):
            await asyncio.sleep(random.uniform(0, 2))
        await asyncio.sleep(random.uniform(0, 1))
        async with random.choice((Kill, Pause, OneWayCut))().on(cluster):
            await asyncio.sleep(random.uniform(0, 3))
    await cluster.wait_until_recovered()


async def _wait_for_steady_state(cluster: KvCluster) -> None:
    await cluster.wait_for_leader()
    await asyncio.sleep(STEADY_S)
