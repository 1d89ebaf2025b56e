"""A directed check of the read lease: a delegate that is cut off must not serve a value that was overwritten elsewhere.

Random faults rarely show this, because one pending write on that node holds back all its later replies.
"""

import asyncio
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from itertools import count

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import InvariantViolation
from runtime import Runtime
from services.cache.keyspace.slots import shard_of
from services.cache.main import CacheService
from services.cache.protocol.client import Client, NoReply
from services.cache.replication.roles import Role

PROBE_S_MAX = 20.0
"""Seconds after which the stale-read check ends without a result, for example on a very slow network."""
POLL_INTERVAL_S = 0.2


async def probe_stale_read(cluster: SimCluster, services: Mapping[str, CacheService], runtime: Runtime) -> None:
    """Checks for stale reads from a shard delegate. Requires an idle cluster. Raises InvariantViolation."""

    def node_in(role: Role) -> str:
        """Returns the name of a node that has the role, or an empty string."""
        for name, service in services.items():
            if service.state.roles.role is role:
                return name
        return ""

    with suppress(OSError, NoReply), ExitStack() as cleanup:

        async def connect(address: str) -> Client:
            return cleanup.enter_context(closing(await Client.connect(runtime, address)))

        async with asyncio.timeout(PROBE_S_MAX):
            while not (primary := node_in(Role.PRIMARY)):  # noqa: ASYNC110  # A role change has no event.
                await asyncio.sleep(POLL_INTERVAL_S)
            # Commands in cluster mode make the primary delegate shards.
            load = await connect(cluster.address(primary, "cluster"))
            while not (delegate := node_in(Role.DELEGATE)):
                await load.execute(("PING",))
                await asyncio.sleep(POLL_INTERVAL_S)
            served = services[delegate].replication.shards.served_shards
            candidate_keys = (b"probe-%d" % number for number in count())
            key = next(key for key in candidate_keys if served[shard_of(key)])
            reader = await connect(cluster.address(delegate, "cluster"))
            writer = await connect(cluster.address(primary))
            if await reader.execute(("SET", key, "old")) != b"OK":
                return
            for other in sorted(services.keys() - {delegate}):
                cluster.world.net.cut(delegate, other)
                cleanup.callback(cluster.world.net.heal_link, delegate, other)
            if await writer.execute(("SET", key, "new")) != b"OK":
                return
            value = await reader.execute(("GET", key), within_s=1.0)
            if value == b"old":
                raise InvariantViolation("registers", f"{delegate} served a value that {primary} had overwritten")
