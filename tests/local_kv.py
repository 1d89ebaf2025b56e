"""A kv member for tests, without consensus or disk, served over real gRPC on a free loopback port.

async with LocalNode.start() as node:
    await node.kv.Put(PutRequest(key=b"a", value=b"1"))
    node.replica.set_leader(0)      # see cluster.replica.local for other controls
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from grpc import aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import (
    ClusterStub,
    KVStub,
    LeaseStub,
    MaintenanceStub,
    WatchStub,
)
from cluster.replica.local import LocalReplica
from cluster.service.members import ClusterIdentity, build_identity
from net.rpc.response_budget import ResponseBudget
from runtime import Clock, Randomness
from services.kv.api.peer import GrpcLessorClient
from services.kv.config import KvSection
from services.kv.lease.lessor import LessorClient
from services.kv.node import UserKeysRaftGroup, add_lessor_servicer
from services.kv.state_machine import KvStateMachine, Result

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import (
        ClusterAsyncStub,
        KVAsyncStub,
        LeaseAsyncStub,
        MaintenanceAsyncStub,
        WatchAsyncStub,
    )

GRPC_OVERHEAD_BYTES = 512 * 1024


class LocalNode:
    """A kv member, with a client stub for each of its services."""

    def __init__(
        self, node: UserKeysRaftGroup, replica: LocalReplica[Result], channel: aio.Channel, address: str
    ) -> None:
        self.node = node
        self.address = address
        """`host:port` of its client port, for clients of another service under test."""
        self.replica = replica
        self.channel = channel
        self.kv: KVAsyncStub = KVStub(channel)
        self.watch: WatchAsyncStub = WatchStub(channel)
        self.lease: LeaseAsyncStub = LeaseStub(channel)
        self.cluster: ClusterAsyncStub = ClusterStub(channel)
        self.maintenance: MaintenanceAsyncStub = MaintenanceStub(channel)

    @property
    def machine(self) -> KvStateMachine:
        """The member's state machine."""
        return self.node.machine

    @classmethod
    @asynccontextmanager
    async def start(
        cls,
        *,
        clock: Clock,
        random: Randomness,
        settings: KvSection | None = None,
        link: LessorClient | None = None,
    ) -> "AsyncIterator[LocalNode]":
        """Serves for the duration of the context. `link` connects to a remote leader; by default there is none."""
        identity: ClusterIdentity = build_identity("local", "kv-1", ["kv-1=127.0.0.1:1", "kv-2=127.0.0.1:2"])
        machine = KvStateMachine()
        replica: LocalReplica[Result] = LocalReplica(machine, member_id=identity.member.id)
        node = UserKeysRaftGroup(
            machine,
            replica,
            identity,
            settings or KvSection(),
            clock=clock,
            random=random,
            link=link or GrpcLessorClient(lambda _: None),
            transfer_leader=lambda _: asyncio.sleep(0),
            budget=ResponseBudget(),
        )
        node.client_urls = ("http://127.0.0.1:2379",)
        size_max = node.settings.request_bytes_max + GRPC_OVERHEAD_BYTES
        server = aio.server(options=(("grpc.max_receive_message_length", size_max), ("grpc.so_reuseport", 0)))
        node.add_client_servicers(server)
        node.add_leased_txn_servicer(server)
        add_lessor_servicer(server, [node])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        tasks = [asyncio.create_task(task()) for task in node.background_tasks()]
        options = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))
        try:
            async with aio.insecure_channel(f"127.0.0.1:{port}", options=options) as channel:
                yield cls(node, replica, channel, f"127.0.0.1:{port}")
        finally:
            await server.stop(None)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
