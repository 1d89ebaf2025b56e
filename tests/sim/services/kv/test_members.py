"""Adding and removing kv members."""

import asyncio
from typing import TYPE_CHECKING

import grpc.aio
import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterStub, KVStub
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.kv.simulation.cluster import KvCluster, connect

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterAsyncStub


async def _member_ids(members: "ClusterAsyncStub") -> dict[str, int]:
    """Waits until all members have a name, and returns their IDs by name."""
    while True:
        listed = (await members.MemberList(pb.MemberListRequest(linearizable=True), timeout=5)).members
        if all(member.name for member in listed):
            return {member.name: member.ID for member in listed}
        await asyncio.sleep(0.1)


def test_added_members_replace_all_initial_members() -> None:
    """The last initial member loses its disk, including its member table, before it is removed."""

    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()

        async def main(runtime: Runtime) -> None:
            async with connect(runtime, "kv-1") as first, connect(runtime, "kv-4") as joined:
                members = ClusterStub(first)
                await _member_ids(members)
                await KVStub(first).Put(pb.PutRequest(key=b"k", value=b"v"), timeout=5)
                with pytest.raises(grpc.aio.AioRpcError, match="URL"):
                    await members.MemberAdd(pb.MemberAddRequest(peerURLs=["http://kv-4:2380?a"]), timeout=5)
                for name in ("kv-4", "kv-5"):
                    request = pb.MemberAddRequest(peerURLs=[f"http://{name}:2380"])
                    added = await members.MemberAdd(request, timeout=5)
                    cluster.add_member(name, f"{added.member.ID:x}")
                    await cluster.wait_until_recovered()
                members = ClusterStub(joined)
                for name in ("kv-1", "kv-2", "kv-3"):
                    await members.MemberRemove(pb.MemberRemoveRequest(ID=(await _member_ids(members))[name]), timeout=5)
                    cluster.remove_member(name)
                    if name == "kv-2":
                        last = world.host("kv-3")
                        last.kill()
                        last.wipe()
                        cluster.boot(last)
                        await cluster.wait_until_recovered()
                assert sorted(await _member_ids(members)) == ["kv-4", "kv-5"]
                assert (await KVStub(joined).Range(pb.RangeRequest(key=b"k"), timeout=5)).kvs[0].value == b"v"
                await KVStub(joined).Put(pb.PutRequest(key=b"k", value=b"w"), timeout=5)

        await world.host("operator").boot(main)

    run(1, scenario, options=SwarmOptions())


def test_empty_initial_members_wait_for_the_added_members() -> None:
    """Three of seven members lose their disks and start first. They are all the initial members."""

    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()

        async def main(runtime: Runtime) -> None:
            async with connect(runtime, "kv-1") as channel:
                await _member_ids(ClusterStub(channel))
                await KVStub(channel).Put(pb.PutRequest(key=b"k", value=b"v"), timeout=5)
                for number in range(4, 8):
                    request = pb.MemberAddRequest(peerURLs=[f"http://kv-{number}:2380"])
                    added = await ClusterStub(channel).MemberAdd(request, timeout=5)
                    cluster.add_member(f"kv-{number}", f"{added.member.ID:x}")
                    await cluster.wait_until_recovered()
                    await asyncio.sleep(1)  # The learner is promoted.
            for member in cluster.members:
                member.kill()
            for member in cluster.members[:3]:
                member.wipe()
                cluster.boot(member)
            await asyncio.sleep(5)
            async with connect(runtime, "kv-1") as channel:
                with pytest.raises(grpc.aio.AioRpcError):
                    await KVStub(channel).Put(pb.PutRequest(key=b"k", value=b"lost"), timeout=2)
                cluster.boot_all()
                await cluster.wait_until_recovered()
                assert (await KVStub(channel).Range(pb.RangeRequest(key=b"k"), timeout=5)).kvs[0].value == b"v"

        await world.host("operator").boot(main)

    run(1, scenario, options=SwarmOptions())
