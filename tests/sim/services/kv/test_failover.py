"""kv accepts writes again within three seconds of its leader's crash."""

import asyncio
from contextlib import suppress

import grpc.aio
import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.kv.simulation.cluster import KvCluster, connect

GAP_S_MAX = 3.0


@pytest.mark.parametrize("seed", range(5))
def test_writes_resume_soon_after_the_leader_crashes(seed: int) -> None:
    async def crash_leader(world: World) -> None:
        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()
        leader = await cluster.wait_for_leader()
        survivor = next(member for member in cluster.members if member is not leader)
        acknowledged_s: list[float] = []

        async def write(runtime: Runtime) -> None:
            async with connect(runtime, survivor.name) as channel:
                while True:
                    with suppress(grpc.aio.AioRpcError):
                        await rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=b"key"), timeout=0.5)
                        acknowledged_s.append(world.virtual_s)
                    await asyncio.sleep(0.05)

        async def wait_for_writes(count: int) -> None:
            async with asyncio.timeout(60):
                while len(acknowledged_s) < count:
                    await asyncio.sleep(0.05)

        cluster.clients[0].boot(write)
        await wait_for_writes(1)
        leader.crash()
        crashed_s = world.virtual_s
        await wait_for_writes(len(acknowledged_s) + 2)  # The first write may have been committed before the crash.
        assert acknowledged_s[-1] - crashed_s < GAP_S_MAX

    run(seed, crash_leader, options=SwarmOptions())
