"""Crashes nodes at each failpoint of put, complete, delete and vacuum, one at a time."""

import asyncio
import contextlib
from collections.abc import Iterator
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import InvariantViolation
from runtime import failpoints
from runtime.sim import SimHost
from services.objects.drives import local, opening
from services.objects.protection import collector
from services.objects.simulation.safeguards import use_small_stripes_and_parts

FAILPOINT_HITS_MAX = 3
"""The maximum number of times that an armed failpoint is hit before it crashes the process."""
PASSED_S_MAX = 120.0
DOWN_S = 0.3
UP_S = 1.5
VOLUME_BYTES = 200_000


async def crash_at_each_failpoint(cluster: SimCluster) -> None:
    """Kills or powers off the node that hits each failpoint, then restarts it. Raises InvariantViolation if a failpoint
    is never hit.
    """
    random = cluster.world.random
    names = [name for name in failpoints.registered_names() if name.startswith(("objects.", "records.", "volume."))]
    random.shuffle(names)
    for name in names:
        ended = await _crash_at_failpoint(
            cluster, name, random.randint(1, FAILPOINT_HITS_MAX), power_lost=random.random() < 0.5
        )
        await asyncio.sleep(DOWN_S)
        cluster.boot(ended)
        await asyncio.sleep(UP_S)


async def _crash_at_failpoint(cluster: SimCluster, name: str, passes: int, *, power_lost: bool) -> SimHost:
    ended: asyncio.Future[SimHost] = asyncio.get_running_loop().create_future()

    def on_hit(host: SimHost) -> None:
        nonlocal passes
        passes -= 1
        if not passes:
            host.record_event(f"failpoint {name}")
            ended.set_result(host)
            if power_lost:
                host.crash()
            else:
                host.kill()

    cluster.world.sites.watch(name, on_hit)
    try:
        async with asyncio.timeout(PASSED_S_MAX):
            return await ended
    except TimeoutError:
        raise InvariantViolation("liveness", f"no node reaches the failpoint {name}") from None
    finally:
        cluster.world.sites.disarm(name)


@contextlib.contextmanager
def aggressive_garbage_collection() -> Iterator[None]:
    """Makes nodes that boot within the block collect garbage and vacuum continuously."""
    with (
        use_small_stripes_and_parts(),
        patch.object(opening, "VOLUME_BYTES_MAX", VOLUME_BYTES),
        patch.object(local, "POLL_INTERVAL_S", 1.0),
        patch.object(collector, "GRACE_MS", 2_000),
        patch.object(collector, "UNKNOWN_READS_GRACE_MS", 2_000),
        patch.object(collector, "COLLECT_INTERVAL_S", 1.0),
    ):
        yield
