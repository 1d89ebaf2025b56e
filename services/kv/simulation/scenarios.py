"""kv's scenarios, each of which combines a cluster, a workload, faults and checkers.

orrery sim run --scenario kv --seeds 1..50                              # all kinds of faults
orrery sim run --scenario kv-deposed --seeds 1..50                      # only partitions that isolate members
orrery sim run --scenario kv --seeds 1..200 --without confirm_reads     # with a safeguard disabled
"""

import dataclasses
import unittest.mock

from lab.sim.faults.clocks import ClockDrift, ClockStep
from lab.sim.faults.disks import FailingSync, FullDisk, SlowDisk
from lab.sim.faults.network import Bridge, Isolate, IsolateLeader, OneWayCut, RingMajority, SwizzleClog
from lab.sim.faults.processes import CrashAtFailpoint, Kill, Pause, PowerLoss
from lab.sim.faults.schedule import DRIFT_MAX
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import InvariantViolation, ScenarioConfig
from runtime.sim import SimLimits, SwarmOptions, World
from services.kv import main
from services.kv.simulation import targeted_faults
from services.kv.simulation.cluster import ClusterShape, KvCluster
from services.kv.simulation.convergence import check_convergence
from services.kv.simulation.faults import (
    FaultPlan,
    corrupt_logs,
    isolate_members,
    sequential_faults,
    swarm_faults,
    wipe_disks,
)
from services.kv.simulation.membership_changes import add_slow_member, replace_all_members
from services.kv.simulation.safeguards import SAFEGUARDS, small_log_patch
from services.kv.simulation.workload import KvWorkload
from services.kv.simulation.workload_mix import WorkloadMix
from storage.wal.wal import AFTER_WRITE, BEFORE_SEGMENT, BEFORE_WRITE

LIMITS = SimLimits(virtual_s_max=600.0)
TRAP_LIMITS = SimLimits(virtual_s_max=300.0, steps_max=300_000)
"""Simulation limits that also bound the steps, because members with a disabled safeguard may livelock."""
CALM = SwarmOptions()
MEMORY_BYTES_MAX = 4 << 10
"""The size limit in bytes of kv's in-memory state, small enough for a scenario to reach in seconds."""


async def run_scenario(
    world: World,
    histories: HistoryCollection,
    faults: FaultPlan,
    mix: WorkloadMix | None = None,
    shape: ClusterShape | None = None,
    patience_s: float = 120.0,
) -> KvWorkload:
    """Boots a cluster, runs the workload under faults, heals and converges. The caller checks the histories. Raises
    Contradiction.
    """
    cluster = KvCluster(world, shape, patience_s=patience_s)
    cluster.boot_all()
    workload = KvWorkload(cluster, histories, mix)
    workload.start()
    await faults(cluster)
    # Stop the clients with the faults, so that members are compared without concurrent writes.
    workload.stop()
    cluster.heal()
    await check_convergence(workload)
    if cluster.broken:
        raise InvariantViolation("invariant", f"members violated an invariant: {'; '.join(cluster.broken)}")
    return workload


def kv_scenario(
    faults: FaultPlan,
    options: SwarmOptions | None = None,
    *,
    mix: WorkloadMix | None = None,
    members: int = 3,
    shape: ClusterShape | None = None,
    patience_s: float = 120.0,
    limits: SimLimits = LIMITS,
    engines: bool = False,
) -> ScenarioConfig:
    """Returns a kv scenario with these faults. The seed picks any omitted options, workload or cluster shape."""

    async def run(world: World, histories: HistoryCollection) -> None:
        built = shape or ClusterShape.choose_random(world.random_stream("shape"), members, engines=engines)
        with unittest.mock.patch.object(main, "MEMORY_BYTES_MAX", MEMORY_BYTES_MAX):
            await run_scenario(world, histories, faults, mix, built, patience_s)

    return ScenarioConfig(run, limits=limits, safeguards=SAFEGUARDS, options=options, always=small_log_patch)


REGISTERS = WorkloadMix({"put": 2.0, "get": 2.0}, pause_s=0.1, groups=1, watchers=0, lists=0, locks=0, leases=0)
"""A small, fast put/get workload with which mutation tests quickly detect a disabled safeguard."""
LEASES = dataclasses.replace(REGISTERS, registers=0, leases=2)
CROWD = dataclasses.replace(REGISTERS, registers=6, groups=2)
WRITERS = dataclasses.replace(REGISTERS, weights={"put": 3.0, "get": 1.0}, registers=6)
SHORT_TERMS = ClusterShape(members=5, tick_ms=20, election_ms=200)


def _inject_clock_drift() -> ClockDrift:
    return ClockDrift("all", fraction_max=DRIFT_MAX)


def _kill_leader() -> Kill:
    return Kill("leader")


def _targeted_scenario(
    faults: FaultPlan, options: SwarmOptions, *, mix: WorkloadMix = REGISTERS, shape: ClusterShape | None = None
) -> ScenarioConfig:
    """Returns a scenario with fixed options, a small workload and short limits, to expose one safeguard quickly."""
    return kv_scenario(faults, options, mix=mix, shape=shape or ClusterShape(), patience_s=30.0, limits=TRAP_LIMITS)


SETTINGS = {
    "kv": kv_scenario(swarm_faults),
    "kv-5": kv_scenario(swarm_faults, members=5),
    "kv-engines": kv_scenario(swarm_faults, engines=True),
    "kv-engines-power-loss": kv_scenario(
        sequential_faults(PowerLoss, lambda: PowerLoss("leader"), lambda: PowerLoss("all"), hold_s=2.0), engines=True
    ),
    "kv-deposed": _targeted_scenario(isolate_members, CALM),
    "kv-isolate-leader": kv_scenario(sequential_faults(IsolateLeader)),
    "kv-one-way": kv_scenario(
        sequential_faults(OneWayCut, lambda: Isolate(open_way="in"), lambda: IsolateLeader(open_way="out")), members=5
    ),
    "kv-swizzle-clog": kv_scenario(sequential_faults(SwizzleClog)),
    "kv-bridge": kv_scenario(sequential_faults(Bridge), members=5),
    "kv-ring": kv_scenario(sequential_faults(RingMajority), members=5),
    "kv-kill": kv_scenario(sequential_faults(Kill, _kill_leader, lambda: Kill("all"), hold_s=2.0)),
    "kv-power-loss": kv_scenario(
        sequential_faults(PowerLoss, lambda: PowerLoss("leader"), lambda: PowerLoss("all"), hold_s=2.0)
    ),
    "kv-crash-points": kv_scenario(
        sequential_faults(
            lambda: CrashAtFailpoint(BEFORE_WRITE, "leader"),
            lambda: CrashAtFailpoint(AFTER_WRITE, "leader"),
            lambda: CrashAtFailpoint(AFTER_WRITE),
            lambda: CrashAtFailpoint(BEFORE_SEGMENT),
            hold_s=2.0,
        )
    ),
    "kv-pause": kv_scenario(sequential_faults(Pause, lambda: Pause("leader"))),
    "kv-slow-disk": kv_scenario(sequential_faults(SlowDisk, lambda: SlowDisk("leader", factor=500))),
    "kv-bad-disk": kv_scenario(sequential_faults(FailingSync, FullDisk, lambda: FailingSync("leader"), hold_s=2.0)),
    "kv-clocks": kv_scenario(sequential_faults(_inject_clock_drift, lambda: ClockStep("all"), ClockStep)),
    "kv-bit-rot": kv_scenario(corrupt_logs, shape=ClusterShape()),
    "kv-members": kv_scenario(replace_all_members, shape=ClusterShape(newcomers=3)),
    "kv-newcomer": _targeted_scenario(add_slow_member, CALM, shape=ClusterShape(newcomers=1)),
    "kv-wipe": kv_scenario(wipe_disks),
    "kv-wipe-5": kv_scenario(wipe_disks, members=5),
    "kv-darkness": _targeted_scenario(
        targeted_faults.inject_total_power_loss, SwarmOptions(sync_latency_s=0.1), mix=CROWD
    ),
    "kv-stale-candidate": _targeted_scenario(targeted_faults.inject_stale_candidate, CALM),
    "kv-wiped-voter": _targeted_scenario(targeted_faults.inject_wiped_voter, CALM),
    "kv-double-vote": _targeted_scenario(targeted_faults.double_vote, SwarmOptions(latency_s=0.01), shape=SHORT_TERMS),
    "kv-last-word": _targeted_scenario(
        targeted_faults.isolate_after_response, SwarmOptions(latency_s=0.02, sync_latency_s=0.1), mix=CROWD
    ),
    "kv-long-tail": _targeted_scenario(targeted_faults.uncommitted_log_tail, CALM, shape=ClusterShape(members=5)),
    "kv-leases": _targeted_scenario(sequential_faults(_kill_leader, IsolateLeader, hold_s=1.0), CALM, mix=LEASES),
    "kv-lease-clocks": _targeted_scenario(sequential_faults(lambda: ClockStep("all"), ClockStep), CALM, mix=LEASES),
    "kv-figure-8": _targeted_scenario(
        targeted_faults.raft_figure_8_faults,
        SwarmOptions(latency_s=0.02, latency_sigma=0.0),
        mix=WRITERS,
        shape=SHORT_TERMS,
    ),
}
"""The configuration of each simulation scenario, by scenario name."""
