"""Fault plans for the lock service. Each injects faults for a while, and `heal` in `scenarios.py` clears them."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from lab.sim.faults.processes import Pause
from lab.sim.faults.schedule import inject_swarm_faults
from runtime.sim import SimHost
from services.lock.simulation.cluster import PROCESSES, TTL_S, LockCluster

FAULTS_S = 20.0
RATE_EXPONENT_MAX = 2.0
"""The bound on simulated clock rates, which range from 2 ** -RATE_EXPONENT_MAX to 2 ** RATE_EXPONENT_MAX."""
STEP_S_MAX = 100.0

FaultPlan: TypeAlias = Callable[[LockCluster], Awaitable[None]]


async def inject_all_faults(cluster: LockCluster) -> None:
    """Injects every kind of fault, including client pauses longer than the session TTL."""
    await inject_swarm_faults(cluster, [lambda: Pause("client")] * 3, for_s=FAULTS_S)


async def pause_holders_past_ttl(cluster: LockCluster) -> None:
    """Pauses lock holders for longer than the session TTL, and then resumes them.

    They are also partitioned from the lock service, so that they are not notified of the loss before they write.
    """
    world = cluster.world
    until_s = world.virtual_s + FAULTS_S
    while world.virtual_s < until_s:
        await asyncio.sleep(world.random.uniform(0.2, 2))
        if not cluster.work.holders:
            continue
        paused = world.host(world.random.choice(sorted(cluster.work.holders)))
        for process in PROCESSES:
            world.net.cut(paused.name, process)
        paused.pause()
        await asyncio.sleep(world.random.uniform(4, 8))
        paused.resume()
        await asyncio.sleep(world.random.uniform(0, 2))
        world.net.heal()


async def inject_clock_faults(cluster: LockCluster) -> None:
    """Injects only clock faults: each host's clocks drift at a changing rate, and wall clocks are stepped.

    A client with a slow clock renews too late, and considers its session valid for longer than kv does.
    """
    world = cluster.world
    random = cluster.world.random
    hosts: list[SimHost] = [*cluster.members, *cluster.clients]

    def randomize_clock_rate(host: SimHost) -> None:
        host.set_clock_rate(2.0 ** random.uniform(-RATE_EXPONENT_MAX, RATE_EXPONENT_MAX))

    for host in hosts:
        randomize_clock_rate(host)
    until_s = world.virtual_s + FAULTS_S
    while world.virtual_s < until_s:
        await asyncio.sleep(random.expovariate(1.0))
        host = random.choice(hosts)
        if random.random() < 0.5:
            seconds = random.uniform(-STEP_S_MAX, STEP_S_MAX)
            host.record_event(f"wall clock stepped by {seconds:+.3f} s")
            host.clock.step(seconds)
        else:
            randomize_clock_rate(host)


async def inject_long_pauses(cluster: LockCluster) -> None:
    """Pauses clients, lock processes and kv members for longer than the session TTL.

    There are no other faults, so they catch up soon after resuming. Until then they act on stale state.
    """
    world = cluster.world
    random = cluster.world.random
    until_s = world.virtual_s + FAULTS_S
    while world.virtual_s < until_s:
        await asyncio.sleep(random.uniform(0.2, 2))
        holding = [world.host(name) for name in sorted(cluster.work.holders)]
        candidates = [random.choice(holding or cluster.clients), random.choice(cluster.clients)]
        candidates += [random.choice(cluster.hosts_of_service("lock")), random.choice(cluster.hosts_of_service("kv"))]
        paused = dict.fromkeys(random.sample(candidates, random.randint(1, len(candidates))))
        for host in paused:
            host.pause()
        await asyncio.sleep(random.uniform(1, 2.5) * TTL_S)
        for host in paused:
            host.resume()
            await asyncio.sleep(random.choice((0, random.uniform(0, 0.5))))
