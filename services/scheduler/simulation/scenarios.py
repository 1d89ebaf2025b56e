"""Scenarios of the scheduler, and the safety mechanisms that `--without` disables.

    orrery sim run --scenario scheduler --seeds 1..50

Runs are never early as long as a majority of the clocks is right, so the faults step the clock of only one node.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from unittest.mock import patch

from msgspec.structs import replace

from lab.sim.cluster import SimCluster
from lab.sim.faults.clocks import ClockDrift, ClockStep
from lab.sim.faults.schedule import ALL_FAULTS, inject_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import Patch, ScenarioConfig, liveness_deadline, poll_until
from runtime import Runtime
from runtime.sim import SimHost, SimLimits, World
from runtime.sim.clocks import EPOCH_S
from services.scheduler import dispatcher
from services.scheduler.main import SchedulerService
from services.scheduler.schedule import Run, Schedule, run_id
from services.scheduler.simulation.workload import SchedulerWorkload
from services.scheduler.state import SchedulerState

CLIENTS = ("client-1", "client-2")
PAUSE_S_MAX = 1.5
STEADY_S = 3.0
FAULTS_S = 20.0
RECOVERY_S_MAX = 300.0
STEP_S_MAX = 1000.0


class SchedulerCluster(SimCluster):
    """Three scheduler nodes whose clocks start at the true time."""

    def __init__(self, world: World, clients: tuple[str, ...], settings: Mapping[str, object] = {}) -> None:
        super().__init__(world, {"scheduler": 3}, clients, {"scheduler": settings})
        for host in self.members:
            host.initial_rate = 1.0
            host.set_clock_rate(1.0)
            host.clock.step(self.true_time_s() - host.clock.wall_s())

    def true_time_s(self) -> float:
        return EPOCH_S + self.world.virtual_s

    def addresses(self) -> list[str]:
        return [self.address(name) for name in self.nodes]

    async def leader(self) -> SimHost | None:
        for host in self.members:
            service = self.services.get(host.name)
            if host.process is not None and service is not None and service.store.shard.replica.leadership.is_self:
                return host
        return None


async def _inject_all_faults(cluster: SchedulerCluster) -> None:
    random = cluster.world.random
    host = await poll_until(cluster.leader)
    menu = [fault for fault in ALL_FAULTS if not isinstance(fault(), ClockStep | ClockDrift)]
    faults = asyncio.ensure_future(inject_faults(cluster, random.sample(menu, 8), for_s=FAULTS_S))
    while not faults.done():
        correction_s = cluster.true_time_s() - host.clock.wall_s()
        error_s = random.uniform(-STEP_S_MAX, STEP_S_MAX)
        host.clock.step(correction_s + error_s)
        await asyncio.wait([faults], timeout=random.uniform(1, 5))
    await faults


async def _fail_over(cluster: SchedulerCluster) -> None:
    leader = await poll_until(cluster.leader)
    leader.clock.step(STEP_S_MAX)
    await asyncio.sleep(STEADY_S)
    leader.crash()
    await asyncio.sleep(STEADY_S)
    cluster.boot(leader)
    await asyncio.sleep(STEADY_S)
    for service in [*cluster.services.values()]:
        host = cluster.world.host(service.config.node)
        state = service.durable_states[0]
        # Installing a snapshot closes the old engine, so a flush must wait for it.
        while getattr(state, "staging", None) is not None:  # noqa: ASYNC110 - an installation has no event
            await asyncio.sleep(0.01)
        await host.spawn(state.persist(), name="persist")
    for host in cluster.members:
        host.crash()
    await asyncio.sleep(1)


async def run_scenario(
    plan: Callable[[SchedulerCluster], Awaitable[None]], world: World, histories: HistoryCollection
) -> None:
    """Creates schedules under the faults of `plan`, and then checks that all their runs were delivered."""
    settings = {
        "scheduler.snapshot_log_bytes": world.random.choice((2 << 10, 64 << 20)),
        "scheduler.snapshot_trailing_entries": world.random.choice((0, 5000)),
    }
    cluster = SchedulerCluster(world, (*CLIENTS, "webhook", "auditor"), settings)
    recorder = histories.new_recorder("schedules", "register")
    workload = SchedulerWorkload(cluster.addresses, recorder, "simulated", cluster.true_time_s, PAUSE_S_MAX)

    async def serve_webhook(runtime: Runtime) -> None:
        await workload.start_webhook(runtime, "webhook:8080")
        await asyncio.Event().wait()

    world.host("webhook").boot(serve_webhook)
    cluster.boot_all()
    await asyncio.sleep(1)
    clients = [world.host(name).boot(partial(workload.run_client, name)) for name in CLIENTS]
    await asyncio.sleep(STEADY_S)
    await plan(cluster)
    workload.stopping = True
    cluster.heal()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the scheduler does not accept requests"):
        await asyncio.gather(*clients)
        await world.host("auditor").boot(workload.audit)
    cluster.verify_invariants()


_attempt = dispatcher.Dispatcher._attempt


async def _attempt_with_new_id(self: dispatcher.Dispatcher, run: Run, schedule: Schedule) -> Run | None:
    """Makes an attempt like a buggy dispatcher that gives each retry a new run ID."""
    unstable_id = run_id(run.schedule, run.time_ms or run.due_ms)
    result = await _attempt(self, replace(run, id=unstable_id), schedule)
    return None if result is None else replace(result, id=run.id)


def _local_time_ms(service: SchedulerService) -> int:
    return int(service.process.runtime.clock.wall_s() * 1000)


def _advance_from_now(schedule: Schedule, due_ms: int, now_ms: int) -> tuple[bool, int]:
    return True, schedule.due_after(now_ms, due_ms)


SAFEGUARDS: Mapping[str, Patch] = {
    "majority_clock": lambda: patch.object(SchedulerService, "now_ms", _local_time_ms),
    "resume_pending_runs": lambda: patch.object(
        SchedulerState, "index_pending_runs", lambda state: state.attempts.clear()
    ),
    "rebuild_due_index": lambda: patch.object(SchedulerState, "index_all_schedules", lambda _: None),
    "stable_run_id": lambda: patch.object(dispatcher.Dispatcher, "_attempt", _attempt_with_new_id),
    "retry_failed_runs": lambda: patch.object(
        dispatcher, "after_failure", lambda run, *_: replace(run, state="failed")
    ),
    "advance_from_due_time": lambda: patch.object(Schedule, "advance", _advance_from_now),
}
"""The patch that disables each safeguard. The patches inject these bugs:

- `majority_clock`: The scheduler's leader trusts its own clock.
- `resume_pending_runs`: A new leader does not deliver the runs that were in progress.
- `rebuild_due_index`: A restarted member does not index the due times of stored schedules.
- `stable_run_id`: A retry has a new run ID.
- `retry_failed_runs`: A run ends after its first failed attempt.
- `advance_from_due_time`: The next due time is computed from the current time, which drops late runs.
"""

LIMITS = SimLimits(virtual_s_max=1200.0)
SETTINGS = {
    "scheduler": ScenarioConfig(partial(run_scenario, _inject_all_faults), LIMITS, SAFEGUARDS),
    "scheduler-failover": ScenarioConfig(partial(run_scenario, _fail_over), LIMITS, SAFEGUARDS),
}
"""The configuration of each simulation scenario, by scenario name."""
