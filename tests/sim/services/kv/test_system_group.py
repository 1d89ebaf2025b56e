"""Both kv Raft groups have the same leader, initially and after each failure, so that heartbeats are batched."""

import asyncio

import grpc

from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import StatusRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import MaintenanceStub
from lab.sim.cluster import MEMBERSHIP
from net.rpc.factories import create_channel
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.kv.simulation.cluster import KvCluster, connect

FOLLOWED_S_MAX = 5.0


async def leaders(runtime: Runtime, member: str) -> tuple[int, int]:
    """Returns the leader IDs of the user group and the system group, as seen by `member`."""
    net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random)
    found = []
    for channel in connect(runtime, member), create_channel(f"{member}:2380", net=net, random=runtime.random):
        async with channel:
            found.append((await MaintenanceStub(channel).Status(StatusRequest(), timeout=1)).leader)
    return found[0], found[1]


def test_user_and_system_groups_share_a_leader() -> None:
    seen: list[int] = []

    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()
        for _ in range(3):
            leading = await cluster.wait_for_leader()
            witness = next(member.name for member in cluster.members if member is not leading)

            async def main(runtime: Runtime, witness: str = witness) -> None:
                async with asyncio.timeout(FOLLOWED_S_MAX):
                    while True:
                        try:
                            users, system = await leaders(runtime, witness)
                        except grpc.RpcError:
                            users = 0
                            system = 0
                        if users and users == system:
                            break
                        await asyncio.sleep(0.1)
                seen.append(users)

            await world.host(f"asker-{len(seen)}").boot(main)
            leading.kill()
            await asyncio.sleep(3)
            cluster.boot(leading)
            await cluster.wait_until_recovered()

    run(1, scenario, options=SwarmOptions())
    assert len(seen) == 3
    assert seen[0] != seen[1] != seen[2]
