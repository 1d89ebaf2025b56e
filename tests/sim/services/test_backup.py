"""A cluster restored from a live backup has the data at the time of the backup, and no later writes.

Method: a service's members accept writes, one is killed, and a backup is taken. They continue until all disks are
wiped, then restart from the backup.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub
from cluster.raft.driver.quorum_loss import has_other_commits
from cluster.service.members import cluster_id, member_id
from lab.checkers.backup_restore import history_after_restore
from lab.checkers.check import check_history
from lab.sim.cluster import CLUSTER, MEMBERSHIP, SimCluster
from lab.sim.histories import HistoryCollection
from orrery.backup.chunks import ChunkStore
from orrery.backup.encryption import Cipher
from orrery.backup.files import ChunkedReader, ChunkedWriter
from orrery.backup.service import service_backup
from plugin.backup.files import GroupRecord
from plugin.backup.service import RestoredMember
from plugin.backup.source import PeerClient
from runtime import Runtime
from runtime.sim import SimHost, SwarmOptions, World, run
from services.broker.operations.backup import BrokerBackup
from services.broker.simulation.traffic import CLIENTS
from services.broker.simulation.workload import BrokerWorkload
from services.cache.protocol.client import Client, NoReply
from services.cache.simulation import scenarios as cache
from services.cache.simulation.workload import CacheWorkload, run_client
from services.kv import commands
from services.kv.simulation.cluster import KvCluster, connect
from tests.sim.services.objects import test_lifecycle as objects
from tests.unit.orrery.backup.memory_storage import MemoryStorage


async def boot_idle_runtime(host: SimHost) -> Runtime:
    """Boots an idle process on `host` and returns its runtime, which is valid until the host is killed."""
    booted: asyncio.Future[Runtime] = asyncio.get_running_loop().create_future()

    async def main(runtime: Runtime) -> None:
        booted.set_result(runtime)
        await asyncio.Event().wait()

    host.boot(main)
    return await booted


async def back_up_wipe_and_restore(
    cluster: SimCluster, services: str, meanwhile: Callable[[], Awaitable[None]], *, kills_member: bool = True
) -> None:
    """Backs up comma-separated services in order, runs `meanwhile`, wipes all members, and restores the backup."""
    chunks = ChunkStore(MemoryStorage(), Cipher())
    if kills_member:
        cluster.members[0].kill()
    operator = cluster.world.host("operator")
    runtime = await boot_idle_runtime(operator)

    async def take_backup() -> ChunkedReader:
        net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random)
        writer = ChunkedWriter(chunks, {}, None)
        indexes = {}
        for service in services.split(","):
            addresses = {host.name: cluster.address(host.name, "peer") for host in cluster.hosts_of_service(service)}
            source = PeerClient(service, addresses, net, runtime.clock, runtime.random)
            writer.begin_service()
            groups[service] = await service_backup(service).back_up(source, writer, runtime.disk)
            indexes[service], _ = await writer.write_index()
            await source.close()
        writer.close()
        return ChunkedReader(chunks, indexes, None)

    groups: dict[str, dict[int, GroupRecord]] = {}
    reader = await operator.spawn(take_backup(), name="copies")
    await meanwhile()
    for member in cluster.members:
        member.kill()
        member.wipe()
    for service, records in groups.items():
        new = [
            RestoredMember(host.name, member_id(CLUSTER, host.name), cluster_id(CLUSTER), await boot_idle_runtime(host))
            for host in cluster.hosts_of_service(service)
        ]
        # Restore each member separately, as containers do.
        for made in new:
            alone = [each if each is made else each._replace(runtime=None) for each in new]
            await operator.spawn(service_backup(service).restore(reader, records, alone, runtime.disk), name="restores")
    reader.close()
    for member in cluster.members:
        member.kill()
    cluster.boot_all()


@pytest.mark.parametrize("is_slow", [False, True])
def test_broker(is_slow: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each transaction is in the backup completely or not at all, even if reading the shards outlasts their pause."""
    take_group = BrokerBackup.back_up_group

    async def take_group_slowly(*arguments):
        await asyncio.sleep(0.2)
        return await take_group(*arguments)

    if is_slow:
        monkeypatch.setattr(BrokerBackup, "back_up_group", take_group_slowly)
        monkeypatch.setattr("services.broker.operations.backup.PAUSE_MS", 150)

    async def scenario(world: World) -> None:
        histories = HistoryCollection(lambda: int(world.virtual_s * 1e9))
        cluster = SimCluster(world, {"broker": 3}, (*CLIENTS, "auditor"))
        addresses = [cluster.address(name) for name in cluster.nodes]
        workload = BrokerWorkload(addresses, 4000, histories.new_recorder("log", "log"))
        auditor = world.host("auditor")
        cluster.boot_all()
        await auditor.boot(workload.create_topic)
        clients = [world.host(name).boot(main) for name, main in workload.clients().items()]
        await workload.wait_for_acks(200)

        async def write_after_backup() -> None:
            times.append(world.virtual_s)
            await workload.wait_for_acks(50)
            workload.stopping = True
            await asyncio.gather(*clients)

        times = [world.virtual_s]
        await back_up_wipe_and_restore(cluster, "broker", write_after_backup)
        times.append(world.virtual_s)
        await auditor.boot(workload.read_and_verify_all)
        history = history_after_restore(histories.subjects["log"].history(), *(int(time * 1e9) for time in times))
        verdict = check_history("log", history)
        assert verdict.answer == "yes", verdict
        assert any(operation.f == "drain" and operation.output for operation in history.operations)

    run(1, scenario, options=SwarmOptions())


def test_cache() -> None:
    """Backs up in-memory keys that change continuously."""

    async def scenario(world: World) -> None:
        histories = HistoryCollection(lambda: int(world.virtual_s * 1e9))
        cluster = SimCluster(world, {"cache": 3}, cache.CLIENTS)
        workload = CacheWorkload(histories.new_recorder("lists", "list-append"), world.random_stream("workload"))
        stopping = asyncio.Event()

        async def read(runtime: Runtime) -> None:
            while True:
                try:
                    client = await Client.connect(runtime, cache.NODES[0])
                    return await workload.read_lists(client)
                except (OSError, NoReply):
                    await asyncio.sleep(0.2)

        async def write_after_backup() -> None:
            times.append(world.virtual_s)
            await asyncio.sleep(2)
            stopping.set()
            await asyncio.gather(*clients)

        cluster.boot_all()
        clients = [
            host.boot(partial(run_client, workload=workload, nodes=cache.NODES, who=host.name, stopping=stopping))
            for host in cluster.clients
        ]
        await asyncio.sleep(5)
        times = [world.virtual_s]
        await back_up_wipe_and_restore(cluster, "cache", write_after_backup)
        times.append(world.virtual_s)
        await world.host("auditor").boot(read)
        history = history_after_restore(histories.subjects["lists"].history(), *(int(time * 1e9) for time in times))
        verdict = check_history("list-append", history)
        assert verdict.answer == "yes", verdict

    run(1, scenario, options=SwarmOptions())


def test_kv() -> None:
    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        client = world.host("client-1")

        revision = 0

        async def put(runtime: Runtime) -> None:
            async with connect(runtime, "kv-2") as channel:
                await LeaseStub(channel).LeaseGrant(LeaseGrantRequest(ID=7, TTL=600))
                await KVStub(channel).Put(PutRequest(key=b"kept", value=b"1", lease=7))

        async def put_later(runtime: Runtime) -> None:
            nonlocal revision
            async with connect(runtime, "kv-2") as channel:
                revision = (await KVStub(channel).Put(PutRequest(key=b"later", value=b"2"))).header.revision

        async def verify(runtime: Runtime) -> None:
            async with connect(runtime, "kv-2") as channel:
                found = await KVStub(channel).Range(RangeRequest(key=b"\0", range_end=b"\0"))
                assert [(pair.key, pair.value, pair.lease) for pair in found.kvs] == [(b"kept", b"1", 7)]
                assert found.header.revision > revision + 1_000_000
                lease = await LeaseStub(channel).LeaseTimeToLive(LeaseTimeToLiveRequest(ID=7, keys=True))
                assert list(lease.keys) == [b"kept"]

        cluster.boot_all()
        await cluster.wait_until_recovered()
        await client.boot(put)
        await back_up_wipe_and_restore(cluster, "kv", lambda: client.boot(put_later))
        await cluster.wait_until_recovered()
        await client.boot(verify)
        # A restored cluster keeps the usual safety rule: two wiped members do not bootstrap a new cluster.
        for lost in cluster.members[1:]:
            lost.kill()
            lost.wipe()
        cluster.boot_all()
        await asyncio.sleep(30)
        assert await cluster.leader() is None

    run(1, scenario, options=SwarmOptions())


def test_objects() -> None:
    """The new cluster has two fewer nodes, and takes over their drives."""

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 5}, ["client"], objects.SETTINGS)
        client = cluster.clients[0]
        bodies = {f"/data/{number}": bytes([number]) * 300_000 for number in range(6)}

        async def put(runtime: Runtime) -> None:
            await objects.request_until_success(runtime, "objects-2", "PUT", "/data")
            for path, body in bodies.items():
                await objects.request_until_success(runtime, "objects-2", "PUT", path, body)

        async def shrink() -> None:
            cluster.remove_member("objects-4")
            cluster.remove_member("objects-5")
            cluster._removed_nodes.clear()

        async def verify(runtime: Runtime) -> None:
            for path, body in bodies.items():
                assert (await objects.request_until_success(runtime, "objects-2", "GET", path)).body == body

        cluster.boot_all()
        await client.boot(put)
        await back_up_wipe_and_restore(cluster, "objects", shrink)
        await client.boot(verify)

    run(1, scenario, options=SwarmOptions())


def test_a_restored_object_store_repeats_no_version_id() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 3}, ["client"], objects.SETTINGS)
        client = cluster.clients[0]
        version_ids = []

        async def create(runtime: Runtime) -> None:
            enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
            await objects.request_until_success(runtime, "objects-2", "PUT", "/data")
            await objects.request_until_success(runtime, "objects-2", "PUT", "/data?versioning", enabled)

        async def put(runtime: Runtime) -> None:
            for _ in range(10):
                response = await objects.request_until_success(runtime, "objects-2", "PUT", "/data/key", b"x")
                version_ids.append(dict(response.headers)["x-amz-version-id"])

        async def put_after_backup() -> None:
            client.kill()
            await client.boot(put)

        cluster.boot_all()
        await client.boot(create)
        await back_up_wipe_and_restore(cluster, "objects", put_after_backup)
        await client.boot(put)
        assert version_ids == sorted(set(version_ids))

    run(1, scenario, options=SwarmOptions())


def test_cluster_recovers_from_one_surviving_disk() -> None:
    """The surviving member serves its data immediately, and replicates it until the others form a quorum alone."""

    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        client = world.host("client-1")
        system_keys = b"/orrery/postgres/leader", b"/orrery/other"

        def system_group(member: str):
            return cluster.services[member]._groups[1]

        async def put(runtime: Runtime, key: bytes, member: str) -> None:
            async with connect(runtime, member) as channel:
                await KVStub(channel).Put(PutRequest(key=key))

        async def verify(runtime: Runtime) -> None:
            async with connect(runtime, "kv-2") as channel:
                found = await KVStub(channel).Range(RangeRequest(key=b"\0", range_end=b"\0"))
                assert [pair.key for pair in found.kvs] == [b"after", b"before"]

        cluster.boot_all()
        await cluster.wait_until_recovered()
        await client.boot(partial(put, key=b"before", member="kv-2"))
        for key in system_keys:
            await cluster.members[0].spawn(system_group("kv-1").propose(commands.PUT, PutRequest(key=key)), name="put")
        for member in cluster.members:
            member.kill()
        survivor = cluster.members[0]
        for lost in cluster.members[1:]:
            lost.wipe()
        runtime = await boot_idle_runtime(survivor)
        await service_backup("kv").recover_member(runtime, member_id(CLUSTER, survivor.name))
        survivor.kill()
        cluster.boot(survivor)
        await cluster.wait_for_leader()
        await client.boot(partial(put, key=b"after", member=survivor.name))
        cluster.boot_all()
        await cluster.wait_until_recovered()
        await asyncio.sleep(5)
        survivor.kill()
        await cluster.wait_for_leader()
        await client.boot(verify)
        store = system_group("kv-2").machine.store
        assert [store.live_record(key) is not None for key in system_keys] == [False, True]

    run(1, scenario, options=SwarmOptions())


def test_a_log_conflicts_with_the_survivors_if_it_has_further_commits():
    async def scenario(world: World) -> None:
        async def put(runtime: Runtime) -> None:
            async with connect(runtime, "kv-2") as channel:
                await KVStub(channel).Put(PutRequest(key=b"later"))

        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()
        cluster.members[0].kill()
        await cluster.wait_for_leader()
        for _ in range(3):
            await world.host("client-1").boot(put)
        for member in cluster.members[1:]:
            member.kill()
        cluster.members[2].wipe()
        stale, current, empty = [await boot_idle_runtime(member) for member in cluster.members]
        pairs = (current, stale), (stale, current), (empty, stale)
        assert [await has_other_commits(*pair, "raft") for pair in pairs] == [True, False, False]

    run(1, scenario, options=SwarmOptions())
