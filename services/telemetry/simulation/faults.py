"""Fault injection plans for the telemetry simulation. Each plan returns when its faults have ended."""

import asyncio
from collections.abc import Callable

from cluster.replica.record_machine import APPLIED
from lab.sim.faults.network import Isolate
from lab.sim.faults.processes import Kill, Pause, PowerLoss
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.membership_changes import MembershipOperator
from lab.sim.scenario_config import liveness_deadline, poll_until
from runtime.sim import SimHost
from services.telemetry.main import RULES_GROUP
from services.telemetry.records.state import SEGMENT_SEALED
from services.telemetry.simulation.cluster import TelemetryCluster
from services.telemetry.tsdb.maintenance import BLOCK_BEGUN, BLOCK_COMMITTED, PAGES_WRITTEN

FAULTS_S = 12.0
STEP_S_MAX = 120.0
"""Maximum simulated seconds that a fault plan waits for an event, such as the sealing of a segment."""
DOWN_S_MAX = 1.5
SEAL_DELAY_S = 0.5
RESUMED_S = 3.0
"""The seconds that a resumed leader gets to propose the remaining pages of the block it is sealing."""


async def inject_all_faults(cluster: TelemetryCluster) -> None:
    """Injects a seed-dependent mix of all fault kinds."""
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


async def crash_while_sealing(cluster: TelemetryCluster) -> None:
    """Crashes the node that reaches each failpoint of sealing. Then delays a seal so that samples arrive during it.
    Finally pauses a leader that has written its pages, until its successor has committed another block.
    """
    random = cluster.world.random
    names = [BLOCK_BEGUN, PAGES_WRITTEN, BLOCK_COMMITTED, SEGMENT_SEALED, APPLIED]
    random.shuffle(names)
    for name in names:
        host = await _run_at_failpoint(cluster, name, random.choice((SimHost.crash, SimHost.kill)))
        await asyncio.sleep(random.uniform(0, DOWN_S_MAX))
        cluster.boot(host)
    leader = await _run_at_failpoint(cluster, BLOCK_BEGUN, SimHost.pause)
    await asyncio.sleep(SEAL_DELAY_S)
    leader.resume()
    committer = await _run_at_failpoint(cluster, BLOCK_COMMITTED, lambda _: None)
    cluster.verify_head_and_index(committer.name)
    former_leader = await _run_at_failpoint(cluster, PAGES_WRITTEN, SimHost.pause)
    await _run_at_failpoint(cluster, BLOCK_COMMITTED, lambda _: None, excluded=former_leader)
    former_leader.resume()
    await asyncio.sleep(RESUMED_S)


async def force_snapshot_installs(cluster: TelemetryCluster) -> None:
    """Keeps one member paused and then another one down, until each needs snapshots. The second may lose its disk, and
    loses power while it catches up.
    """
    random = cluster.world.random
    paused, stopped = random.sample(cluster.members, 2)
    await _wait_for_first_start(cluster)
    paused.pause()
    await _wait_for_compaction(cluster, paused)
    paused.resume()
    await _wait_for_catch_up(cluster, paused)
    stopped.crash()
    if random.random() < 0.5:
        stopped.wipe()
    await _wait_for_compaction(cluster, stopped)
    cluster.boot(stopped)
    await asyncio.sleep(random.uniform(0, DOWN_S_MAX))
    stopped.crash()
    cluster.boot(stopped)
    await _wait_for_catch_up(cluster, stopped)


async def replace_members(cluster: TelemetryCluster) -> None:
    """Replaces two of the initial members, with a fault during each change."""
    random = cluster.world.random
    operator = MembershipOperator(cluster, "telemetry")

    async def inject_fault() -> None:
        await asyncio.sleep(random.uniform(0, DOWN_S_MAX))
        fault_type = random.choice((Kill, Pause, Isolate, PowerLoss))
        async with fault_type().on(cluster):
            await asyncio.sleep(random.uniform(0, DOWN_S_MAX))

    async with liveness_deadline(cluster.world, STEP_S_MAX, "the members are not replaced"):
        replaced = random.sample([*cluster.nodes], 2)
        for new, old in zip(("telemetry-4", "telemetry-5"), replaced, strict=True):
            cluster.add_member(new, await operator.add(new))
            await inject_fault()
            await asyncio.gather(operator.remove(old), inject_fault())
            cluster.remove_member(old)


async def _run_at_failpoint(
    cluster: TelemetryCluster, name: str, action: Callable[[SimHost], object], excluded: SimHost | None = None
) -> SimHost:
    """Applies `action` to the first host, except `excluded`, that reaches the failpoint `name`. Returns that host."""
    reached: asyncio.Future[SimHost] = asyncio.get_running_loop().create_future()

    def on_hit(host: SimHost) -> None:
        if not reached.done() and host is not excluded:
            host.record_event(f"failpoint {name}")
            reached.set_result(host)
            action(host)

    cluster.world.sites.watch(name, on_hit)
    try:
        async with liveness_deadline(cluster.world, STEP_S_MAX, f"no node reaches the failpoint {name}"):
            return await reached
    finally:
        cluster.world.sites.disarm(name)


def _applied_indexes(cluster: TelemetryCluster, host: SimHost) -> dict[int, int]:
    """Returns the applied index of each Raft group except the rules group; empty while the host is starting."""
    service = cluster.services.get(host.name)
    groups = {} if service is None else service.host.raft.groups
    return {number: group.core.applied_index for number, group in groups.items() if number != RULES_GROUP}


async def _wait_for_first_start(cluster: TelemetryCluster) -> None:
    """Waits until every member votes in every group. A new group needs all three members to reach that state."""

    async def has_started() -> bool:
        for host in cluster.members:
            service = cluster.services.get(host.name)
            if service is None:
                return False
            if any(group.core.recovery_status for group in service.host.raft.groups.values()):
                return False
        return True

    async with liveness_deadline(cluster.world, STEP_S_MAX, "the members do not start"):
        await poll_until(has_started)


async def _wait_for_compaction(cluster: TelemetryCluster, lagging: SimHost) -> None:
    """Waits until the other members have discarded entries that `lagging` needs, in all groups that store records."""
    groups = cluster.services[lagging.name].host.raft.groups
    needed = {number: group.core.last_index + 1 for number, group in groups.items() if number != RULES_GROUP}

    async def is_compacted() -> bool:
        others = [cluster.services.get(host.name) for host in cluster.members if host is not lagging]
        return all(
            service is not None and service.host.raft.groups[number].core.first_index > index
            for service in others
            for number, index in needed.items()
        )

    async with liveness_deadline(cluster.world, STEP_S_MAX, "the logs are not compacted"):
        await poll_until(is_compacted)


async def _wait_for_catch_up(cluster: TelemetryCluster, host: SimHost) -> None:
    peer = next(other for other in cluster.members if other is not host)
    target = _applied_indexes(cluster, peer)

    async def has_caught_up() -> bool:
        applied = _applied_indexes(cluster, host)
        return all(applied.get(number, 0) >= index for number, index in target.items())

    async with liveness_deadline(cluster.world, STEP_S_MAX, f"{host.name} does not catch up"):
        await poll_until(has_caught_up)
