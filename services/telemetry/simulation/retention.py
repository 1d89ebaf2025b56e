"""A scenario that makes retention race with a write that uses the ID of a deleted series."""

import asyncio
from contextlib import closing
from functools import partial

from lab.sim.scenario_config import poll_until
from runtime import Runtime
from services.telemetry.simulation.client import Record, TelemetryClient, Unavailable
from services.telemetry.simulation.cluster import TelemetryCluster
from services.telemetry.simulation.workload import TelemetryWorkload

SETTINGS: dict[str, object] = {"tsdb.retention_s": 1200, "tsdb.downsampled_retention_s": 0}
EXPIRED_AGE_MS = 2_400_000
"""The age of test samples that are past the retention period but still young enough to be accepted."""
REQUEST_QUEUED_S = 0.3


async def write_to_deleted_series(cluster: TelemetryCluster, workload: TelemetryWorkload, runtime: Runtime) -> None:
    """Writes an expired sample through a follower, and cuts the follower off until retention has deleted the series.
    The follower receives a current sample of that series just before the network heals.

    The ledger does not know the expired sample, so a read that returns it is a violation.
    """
    now_ms = int(runtime.clock.wall_s() * 1000)
    world = cluster.world
    leader = await poll_until(cluster.leader)
    follower = world.random.choice([host for host in cluster.members if host is not leader])
    others = [host for host in cluster.members if host is not follower]
    address = cluster.address(follower.name)

    async def write_expired_sample(client: TelemetryClient) -> bool:
        try:
            await client.write(address, Record("sample", "reused", now_ms - EXPIRED_AGE_MS, 1))
        except Unavailable:
            return False
        return True

    async def is_deleted() -> bool:
        return all(cluster.services[host.name].tsdb.state.manifest.epoch for host in others)

    with closing(TelemetryClient(runtime.net, workload.run)) as client:
        await poll_until(partial(write_expired_sample, client))
        world.net.partition([follower.name], [host.name for host in others])
        await poll_until(is_deleted)
        asyncio.get_running_loop().call_later(REQUEST_QUEUED_S, world.net.heal)
        await workload.write_without_retry(client, "client", address, Record("sample", "reused", now_ms, 2))
        world.net.heal()  # After an early rejection, this process ends before its timer fires.
