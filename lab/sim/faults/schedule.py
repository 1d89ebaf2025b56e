"""Injects a random sequence of overlapping faults."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeAlias

from lab.sim.faults import network
from lab.sim.faults.clocks import ClockDrift, ClockStep
from lab.sim.faults.disks import FailingSync, FullDisk, SlowDisk, heal_disk
from lab.sim.faults.nemesis import Cluster, Nemesis
from lab.sim.faults.processes import CrashAtFailpoint, Kill, Pause, PowerLoss
from storage.wal.wal import AFTER_WRITE, BEFORE_REMOVE, BEFORE_SEGMENT, BEFORE_WRITE

FaultFactories: TypeAlias = Sequence[Callable[[], Nemesis]]
"""The fault factories to choose from. Listing one twice doubles its probability."""


DRIFT_MAX = 0.02
"""Maximum clock drift, as a fraction. More could expire a lease early (see lab.checkers.lease)."""
ALL_FAULTS: FaultFactories = (
    network.PartitionHalves,
    network.Isolate,
    lambda: network.Isolate(open_way="in"),
    lambda: network.Isolate(open_way="out"),
    network.IsolateLeader,
    network.Bridge,
    network.OneWayCut,
    network.RingMajority,
    network.SwizzleClog,
    network.SlowNetwork,
    network.BreakConnections,
    lambda: network.BreakConnections(half_open=True),
    Kill,
    lambda: Kill("leader"),
    lambda: Kill("all"),
    PowerLoss,
    lambda: PowerLoss("leader"),
    lambda: PowerLoss("all"),
    lambda: CrashAtFailpoint(BEFORE_WRITE),
    lambda: CrashAtFailpoint(AFTER_WRITE, "leader"),
    lambda: CrashAtFailpoint(BEFORE_SEGMENT),
    lambda: CrashAtFailpoint(BEFORE_REMOVE),
    Pause,
    lambda: Pause("leader"),
    lambda: ClockStep("all"),
    lambda: ClockDrift(fraction_max=DRIFT_MAX),
    SlowDisk,
    lambda: SlowDisk("leader", factor=20),
    FailingSync,
    FullDisk,
)
"""The faults that a correct cluster must tolerate. It excludes the loss or corruption of synced data."""
FAULT_KINDS_MIN = 3
"""Minimum fault kinds per run. Runs with few kinds find bugs that many kinds mask (Groce et al., ISSTA 2012)."""


async def inject_swarm_faults(cluster: Cluster, more: FaultFactories = (), *, for_s: float) -> None:
    """Injects overlapping faults from a seeded subset of ALL_FAULTS, plus all kinds in `more`."""
    random = cluster.world.random
    kind_count = random.randint(FAULT_KINDS_MIN, len(ALL_FAULTS))
    menu = [*random.sample(ALL_FAULTS, kind_count), *more]
    await inject_faults(cluster, menu, for_s=for_s, gap_s=random.choice((0.7, 1.5, 3.0)))


async def inject_faults(
    cluster: Cluster,
    menu: FaultFactories,
    *,
    for_s: float,
    gap_s: float = 1.5,
    hold_s_max: float = 6.0,
    at_once_max: int = 3,
) -> None:
    """Injects faults from `menu` for `for_s` virtual seconds, then waits until all have healed.

    A new fault starts every `gap_s` seconds on average, unless `at_once_max` are active. Each lasts up to `hold_s_max`
    after its injection completes.
    """
    random = cluster.world.random
    world = cluster.world
    until_s = world.virtual_s + for_s
    active: set[asyncio.Task[None]] = set()

    async def hold_fault(nemesis: Nemesis, hold_s: float) -> None:
        async with nemesis.on(cluster):
            await asyncio.sleep(hold_s)

    async with asyncio.TaskGroup() as group:
        while world.virtual_s < until_s:
            await asyncio.sleep(random.expovariate(1 / gap_s))
            if len(active) >= at_once_max:
                continue
            create_nemesis = random.choice(menu)
            nemesis = create_nemesis()
            hold_s = random.uniform(0, hold_s_max)
            task = group.create_task(hold_fault(nemesis, hold_s), name=nemesis.name)
            active.add(task)
            task.add_done_callback(active.discard)


def heal_all(cluster: Cluster) -> None:
    """Clears every reversible fault, regardless of its source, and boots every member that is down."""
    cluster.world.record_event("everything is healed")
    cluster.world.net.heal()
    for member in cluster.members:
        heal_disk(member)
        if member.process is not None and member.process.paused:
            member.resume()
        member.set_clock_rate(member.initial_rate)
        if member.process is None:
            cluster.boot(member)
