"""Savepoints of a simulated cache service, with its journal, its log and its connections."""

import asyncio

import pytest

from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.cache.main import CacheService
from services.cache.protocol.client import Client

STARTUP_S = 5.0


class _Cluster(SimCluster):
    """A cache whose nodes set a savepoint as soon as they have opened, before their logs are applied."""

    def __init__(self, world: World, members: int) -> None:
        super().__init__(world, {"cache": members}, ["client"])
        self._tasks: list[asyncio.Task[None]] = []

    def on_open(self, service: CacheService) -> None:
        self._tasks.append(asyncio.create_task(service.savepoints.set("start")))

    async def connect(self, runtime: Runtime) -> Client:
        self.boot_all()
        await asyncio.sleep(STARTUP_S)
        return await Client.connect(runtime, self.address("cache-1"))

    async def roll_back(self, name: str) -> bool:
        savepoints = self.services["cache-1"].savepoints
        return await self.members[0].spawn(savepoints.roll_back(name), name="rollback")


@pytest.mark.parametrize("seed", range(3))
def test_rollback_keeps_the_connection_and_survives_a_power_loss(seed: int) -> None:
    async def scenario(world: World) -> None:
        cluster = _Cluster(world, members=1)

        async def work(runtime: Runtime) -> None:
            client = await cluster.connect(runtime)
            await client.execute(("SET", "key", "saved", "EX", 1000), ("XADD", "stream", "1-1", "field", 1))
            cluster.members[0].kill()
            client = await cluster.connect(runtime)
            for _ in range(2):
                assert await client.execute(("FLUSHALL",), ("CONFIG", "SET", "timeout", 500), ("INCR", "new")) == 1
                assert await cluster.roll_back("start")
            cluster.members[0].crash()
            client = await cluster.connect(runtime)
            reads = ("MGET", "key", "new"), ("PERSIST", "key"), ("XLEN", "stream"), ("CONFIG", "GET", "timeout")
            assert await client.execute_all(*reads) == [[b"saved", None], 1, 1, [b"timeout", b"0"]]

        await cluster.clients[0].boot(work)

    run(seed, scenario, options=SwarmOptions())


def test_several_members_cannot_roll_back() -> None:
    async def scenario(world: World) -> None:
        cluster = _Cluster(world, members=3)
        cluster.boot_all()
        await asyncio.sleep(STARTUP_S)
        assert len(cluster.services) == 3
        for service in cluster.services.values():
            assert not await service.savepoints.roll_back("start")

    run(1, scenario, options=SwarmOptions())
