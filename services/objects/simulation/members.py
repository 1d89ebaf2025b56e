"""Adds and removes nodes under client traffic and concurrent faults."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from lab.sim.cluster import SimCluster
from lab.sim.faults.network import Isolate
from lab.sim.faults.processes import Kill, Pause, PowerLoss
from lab.sim.membership_changes import MembershipOperator
from services.objects.simulation.audit import CLOCK_JUMP_S

JOINING_NODES = ("objects-4", "objects-5")
FAULT_AFTER_S_MAX = 10.0
FAULT_S_MAX = 5.0
"""Maximum seconds from the start of a membership change to a fault, and maximum seconds that it lasts."""
ResultT = TypeVar("ResultT")


async def replace_nodes(cluster: SimCluster) -> None:
    """Replaces the cluster's initial nodes with new ones through membership changes."""
    changes = MembershipOperator(cluster, "objects")
    initial_nodes = list(cluster.nodes)
    for name in JOINING_NODES:
        member_id = await _run_change_under_fault(cluster, changes.add(name))
        # The other hosts' clocks were already advanced by two days.
        cluster.world.host(name).clock.step(CLOCK_JUMP_S)
        cluster.add_member(name, member_id)
    for old in cluster.world.random.sample(initial_nodes, len(JOINING_NODES)):
        await _run_change_under_fault(cluster, changes.remove(old))
        cluster.remove_member(old)


async def _run_change_under_fault(cluster: SimCluster, change: Coroutine[Any, Any, ResultT]) -> ResultT:
    random = cluster.world.random
    changing = asyncio.create_task(change)
    await asyncio.sleep(random.uniform(0, FAULT_AFTER_S_MAX))
    async with random.choice((Kill, Pause, Isolate, PowerLoss))().on(cluster):
        await asyncio.sleep(random.uniform(0, FAULT_S_MAX))
    return await changing
