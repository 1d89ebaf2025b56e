"""Restored members and the members of the old cluster never form one cluster."""

import asyncio

import grpc.aio
import pytest

from cluster.membership.config import MembershipSection
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from cluster.raft.core.types import RecoveryStage
from cluster.service.members import cluster_id, member_id
from cluster.service.restore_generation import write_restore_generation
from lab.sim import cluster as sim_cluster
from orrery.backup.chunks import ChunkStore
from orrery.backup.encryption import Cipher
from orrery.backup.files import ChunkedReader, ChunkedWriter
from orrery.backup.service import service_backup
from plugin.backup.service import RestoredMember
from plugin.backup.source import PeerClient
from runtime.sim import SwarmOptions, run
from services.kv.simulation.cluster import KvCluster, connect
from tests.sim.services.test_backup import boot_idle_runtime
from tests.unit.orrery.backup.memory_storage import MemoryStorage

GENERATION = 7
NAMES = ("kv-1", "kv-2", "kv-3")


class BackedUpCluster:
    """A kv cluster with a backup in which `balance` is "old". The running cluster has "new"."""

    async def start(self, world):
        self.cluster = KvCluster(world)
        self.world = world
        self.operator = world.host("operator")
        self.runtime = await boot_idle_runtime(self.operator)
        self.cluster.boot_all()
        await self.cluster.wait_until_recovered()
        await self.put(b"old")
        await self.operator.spawn(self._back_up(), name="backup")
        await self.put(b"new")
        return self

    async def _back_up(self):
        runtime = self.runtime
        chunks = ChunkStore(MemoryStorage(), Cipher())
        net = wrap_with_cluster_auth(sim_cluster.MEMBERSHIP, runtime.net, runtime.random)
        addresses = {name: self.cluster.address(name, "peer") for name in NAMES}
        source = PeerClient("kv", addresses, net, runtime.clock, runtime.random)
        writer = ChunkedWriter(chunks, {}, None)
        self.groups = await service_backup("kv").back_up(source, writer, runtime.disk)
        index, _ = await writer.write_index()
        writer.close()
        await source.close()
        self.reader = lambda: ChunkedReader(chunks, {"kv": index}, None)

    def wipe(self, name):
        self.world.host(name).kill()
        self.world.host(name).wipe()

    async def restore(self, *names, is_late=False):
        """Replaces the disks of these members with the backup, and starts them."""
        token = sim_cluster.CLUSTER
        for name in names:
            self.wipe(name)
            runtime = await boot_idle_runtime(self.world.host(name))
            reader = self.reader()
            members = [
                RestoredMember(
                    each, member_id(token, each), cluster_id(token), runtime if each == name else None, is_late
                )
                for each in NAMES
            ]
            restoring = service_backup("kv").restore(reader, self.groups, members, self.runtime.disk)
            await self.operator.spawn(restoring, name="restore")
            await self.operator.spawn(
                write_restore_generation(runtime.disk, GENERATION, "the-backup"), name="generation"
            )
            reader.close()
            self.world.host(name).kill()
        self.cluster.boot_all()

    async def put(self, value, at="kv-1"):
        async def put():
            async with connect(self.runtime, at) as channel:
                await KVStub(channel).Put(PutRequest(key=b"balance", value=value), timeout=10)

        await self.operator.spawn(put(), name="put")

    async def balances(self):
        """Returns the result of a linearizable read at each member; None where it fails."""

        async def read(name):
            async with connect(self.runtime, name) as channel:
                try:
                    return (await KVStub(channel).Range(RangeRequest(key=b"balance"), timeout=3)).kvs[0].value
                except grpc.aio.AioRpcError:
                    return None

        await asyncio.sleep(10)
        return [await self.operator.spawn(read(name), name="read") for name in NAMES]


@pytest.fixture(params=["handshake", "raft only"])
def _with_and_without_handshake(request, monkeypatch):
    if request.param == "raft only":
        section = MembershipSection(keys=sim_cluster.MEMBERSHIP.keys, seal_outgoing=False, refuse_unsealed=False)
        monkeypatch.setattr(sim_cluster, "MEMBERSHIP", section)


@pytest.mark.usefixtures("_with_and_without_handshake")
def test_the_majority_ignores_a_member_of_another_generation():
    async def scenario(world):
        site = await BackedUpCluster().start(world)
        await site.restore("kv-3")
        assert await site.balances() == [b"new", b"new", None]
        assert "restored from backup the-backup" in site.cluster.services["kv-3"].notices()[0]
        await site.restore("kv-2")
        assert await site.balances() == [None, b"old", b"old"]

    run(1, scenario, options=SwarmOptions())


@pytest.mark.usefixtures("_with_and_without_handshake")
def test_empty_member_permanently_joins_restored_cluster():
    async def scenario(world):
        site = await BackedUpCluster().start(world)
        await site.restore("kv-2", "kv-3")
        site.wipe("kv-1")
        site.cluster.boot_all()
        assert await site.balances() == [b"old"] * 3
        world.host("kv-1").kill()
        site.cluster.boot_all()
        world.host("kv-2").kill()
        assert await site.balances() == [b"old", None, b"old"]

    run(2, scenario, options=SwarmOptions())


def test_late_restored_member_votes_only_after_catching_up():
    async def scenario(world):
        site = await BackedUpCluster().start(world)
        await site.restore(*NAMES)
        world.host("kv-2").kill()
        await asyncio.sleep(10)
        await site.put(b"newest")  # Only kv-1 and kv-3 have it.
        world.host("kv-1").kill()
        await site.restore("kv-3", is_late=True)
        world.host("kv-1").kill()
        assert await site.balances() == [None] * 3
        assert site.cluster.services["kv-3"].recovery_stage() is RecoveryStage.RECOVERING
        site.cluster.boot_all()
        assert await site.balances() == [b"newest"] * 3
        assert site.cluster.services["kv-3"].recovery_stage() is RecoveryStage.SETTLED

    run(3, scenario, options=SwarmOptions())
