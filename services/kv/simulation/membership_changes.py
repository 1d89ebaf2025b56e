"""Adds and removes members while clients run."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import grpc.aio

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterStub
from lab.sim.faults.processes import Kill
from lab.sim.membership_changes import replace_members_under_faults as replace_members
from lab.sim.membership_changes import require_cluster_available
from runtime import Runtime
from services.kv.simulation.cluster import KvCluster, connect
from services.kv.simulation.observer import PEER_PORT

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterAsyncStub

AnswerT = TypeVar("AnswerT")

ANSWER_S_MAX = 8.0
ASK_AGAIN_S = 0.2


async def replace_all_members(cluster: KvCluster) -> None:
    """Replaces the members one at a time, while other members fail."""
    await replace_members(
        cluster,
        cluster.spare_members,
        cluster.wait_until_recovered,
        cluster.wait_for_leader,
        partial(add_member, cluster),
        partial(remove_member, cluster),
    )


async def add_slow_member(cluster: KvCluster) -> None:
    """Adds a member that is slow to start, and kills another one. The remaining members must keep serving."""
    await cluster.wait_until_recovered()
    name = cluster.spare_members[0]
    member_id = await add_member(cluster, name)
    async with Kill().on(cluster):
        await require_cluster_available(cluster.wait_for_leader, "has not started yet")
    cluster.add_member(name, member_id)
    await cluster.wait_until_recovered()


async def add_member(cluster: KvCluster, name: str) -> str:
    """Adds a member to the kv cluster, and returns its member ID in hexadecimal."""
    url = f"http://{name}:{PEER_PORT}"

    async def attempt(members: "ClusterAsyncStub") -> str:
        known = await members.MemberList(pb.MemberListRequest(linearizable=True), timeout=ANSWER_S_MAX)
        found = next((member.ID for member in known.members if url in member.peerURLs), None)
        if found is None:
            added = await members.MemberAdd(pb.MemberAddRequest(peerURLs=[url]), timeout=ANSWER_S_MAX)
            found = added.member.ID
        return f"{found:x}"

    return await _retry_on_any_member(cluster, attempt)


async def remove_member(cluster: KvCluster, name: str) -> None:
    """Removes the member `name` from the kv cluster, retrying through the other members."""
    url = f"http://{name}:{PEER_PORT}"

    async def attempt(members: "ClusterAsyncStub") -> None:
        known = await members.MemberList(pb.MemberListRequest(linearizable=True), timeout=ANSWER_S_MAX)
        for member in known.members:
            if url in member.peerURLs:
                await members.MemberRemove(pb.MemberRemoveRequest(ID=member.ID), timeout=ANSWER_S_MAX)

    await _retry_on_any_member(cluster, attempt, but=name)


async def _retry_on_any_member(
    cluster: KvCluster, attempt: Callable[["ClusterAsyncStub"], Awaitable[AnswerT]], but: str = ""
) -> AnswerT:
    answers: list[AnswerT] = []

    async def retry_loop(runtime: Runtime) -> None:
        while not answers:
            name = cluster.world.random.choice([name for name in cluster.names if name != but])
            async with connect(runtime, name) as channel:
                try:
                    answers.append(await attempt(ClusterStub(channel)))
                except grpc.aio.AioRpcError as refused:
                    cluster.observer.host.record_event(f"{name} refuses a change: {refused.details()}")
                    await asyncio.sleep(ASK_AGAIN_S)

    await cluster.observer.run(retry_loop)
    return answers[0]
