"""Scenarios of the telemetry service.

    orrery sim run --scenario telemetry --seeds 1..50

The ledger checks every read. After the faults, every node must return all acknowledged records, and the replicas must
have identical records.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import ScenarioConfig, liveness_deadline, poll_until
from runtime.sim import SimLimits, World
from services.telemetry.simulation import faults, retention
from services.telemetry.simulation.client import KINDS
from services.telemetry.simulation.cluster import TelemetryCluster, shrink_storage_units
from services.telemetry.simulation.safeguards import SAFEGUARDS
from services.telemetry.simulation.workload import TelemetryWorkload

RUN = "simulated"
WRITERS = [(name, kind) for name in ("client-1", "client-2") for kind in KINDS]
PAUSE_S_MAX = 0.8
STEADY_S = 3.0
RECOVERY_S_MAX = 120.0
LIMITS = SimLimits(virtual_s_max=1200.0)
SHORT_LOGS: dict[str, object] = {"telemetry.snapshot_log_bytes": 2 << 10, "telemetry.snapshot_trailing_entries": 0}


async def run_scenario(
    plan: Callable[[TelemetryCluster], Awaitable[None]],
    settings: dict[str, object],
    world: World,
    histories: HistoryCollection,
) -> None:
    """Runs traffic under the faults of `plan`, and then checks all stored data."""
    cluster = TelemetryCluster(world, [*(f"{name}-{kind}" for name, kind in WRITERS), "auditor"], settings)
    recorder = histories.new_recorder("records", "register")
    workload = TelemetryWorkload(cluster.addresses, recorder, RUN, PAUSE_S_MAX)
    cluster.boot_all()
    clients = [world.host(f"{name}-{kind}").boot(partial(workload.run_client, name, kind)) for name, kind in WRITERS]

    async def inject_faults() -> None:
        await asyncio.sleep(STEADY_S)
        await plan(cluster)
        workload.stopping = True
        cluster.heal()

    await asyncio.gather(inject_faults(), *clients)
    await _verify_stored_data(cluster, workload)


async def run_retention_scenario(world: World, histories: HistoryCollection) -> None:
    """Writes to series that retention is deleting, and then checks all stored data."""
    cluster = TelemetryCluster(world, ["client", "auditor"], retention.SETTINGS)
    workload = TelemetryWorkload(cluster.addresses, histories.new_recorder("records", "register"), RUN, PAUSE_S_MAX)
    cluster.boot_all()
    async with liveness_deadline(world, RECOVERY_S_MAX, "expired series are not deleted"):
        await world.host("client").boot(partial(retention.write_to_deleted_series, cluster, workload))
    await _verify_stored_data(cluster, workload)


async def _verify_stored_data(cluster: TelemetryCluster, workload: TelemetryWorkload) -> None:
    world = cluster.world
    async with liveness_deadline(world, RECOVERY_S_MAX, "not every node accepts writes and returns all records"):
        await world.host("auditor").boot(workload.audit)
    async with liveness_deadline(world, RECOVERY_S_MAX, "the replicas do not apply the same entries"):
        await poll_until(cluster.compare_replicas)
    cluster.verify_invariants()


def _make_scenario(
    plan: Callable[[TelemetryCluster], Awaitable[None]], settings: dict[str, object] | None = None
) -> ScenarioConfig:
    return ScenarioConfig(partial(run_scenario, plan, settings or {}), LIMITS, SAFEGUARDS, always=shrink_storage_units)


SETTINGS = {
    "telemetry": _make_scenario(faults.inject_all_faults),
    "telemetry-sealing": _make_scenario(faults.crash_while_sealing),
    "telemetry-catch-up": _make_scenario(faults.force_snapshot_installs, SHORT_LOGS),
    "telemetry-members": _make_scenario(faults.replace_members),
    "telemetry-retention": ScenarioConfig(run_retention_scenario, LIMITS, SAFEGUARDS, always=shrink_storage_units),
}
"""The configuration of each simulation scenario, by scenario name."""
