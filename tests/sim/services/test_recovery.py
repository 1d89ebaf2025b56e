"""Writes after `orrery recover` are not lost, although the survivor's Raft groups are at different points in time."""

import asyncio

import pytest
from msgspec.structs import replace

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RangeRequest, WatchCreateRequest, WatchRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, WatchStub
from cluster.service.members import member_id
from lab.sim.cluster import CLUSTER, SimCluster
from orrery.backup.service import service_backup
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.broker.catalog import CreateTopic
from services.broker.groups.offsets import CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.documents.model.tables import Table
from services.documents.state.catalog import AddTable, Catalog, RecoverCatalog
from services.documents.state.maintenance import ApplyIndexChanges, DropEntries, ForgetDroppedTables, InstallTable
from services.documents.state.records import CatalogSummary, IndexChange, first_position
from services.kv.operations.backup import REVISIONS_AHEAD
from tests.sim.services.documents.cluster import ATTRIBUTES, BY_GROUP, DocumentsCluster, key, number, simulate
from tests.sim.services.test_backup import boot_idle_runtime


async def recover(cluster: SimCluster, service: str) -> None:
    """Wipes all members except the first, and recovers the service from that one."""
    await asyncio.sleep(2)
    survivor, *lost = cluster.members
    for member in cluster.members:
        member.kill()
    for member in lost:
        member.wipe()
    await service_backup(service).recover_member(await boot_idle_runtime(survivor), member_id(CLUSTER, survivor.name))
    survivor.kill()
    cluster.boot_all()


async def apply_in_all_shards(cluster: DocumentsCluster, command) -> None:
    """Gives the shards the effect of an entry that another Raft group does not have."""
    for shard in cluster.stores()[0].shards.shards:
        await cluster.members[0].spawn(shard.propose(command), name="propose")


async def recover_documents(cluster: DocumentsCluster) -> None:
    await recover(cluster, "documents")
    await cluster.settle()


async def assert_new_item_is_indexed(cluster: DocumentsCluster) -> None:
    await cluster.things("PutItem", Item=key("new") | {"g": number(1)})
    await cluster.settle()
    assert "new" in await cluster.scan()
    assert "new" in await cluster.scan(IndexName="by-group")


def test_index_receives_changes_whose_positions_are_reused():
    async def scenario(cluster: DocumentsCluster) -> None:
        await cluster.create(indexed=True)
        await cluster.settle()
        store = cluster.stores()[0]
        lost = IndexChange(first_position(1000), store.catalog.tables["things"].indexes[0].id + bytes(16), None)
        for source in store.shards.by_group:
            await apply_in_all_shards(cluster, ApplyIndexChanges(source, [lost], 0))
        await recover_documents(cluster)
        await assert_new_item_is_indexed(cluster)

    simulate(scenario)


def test_shards_replace_a_definition_that_the_catalog_has_lost():
    async def scenario(cluster: DocumentsCluster) -> None:
        await cluster.create()
        await cluster.settle()
        table = cluster.stores()[0].catalog.tables["things"]
        await apply_in_all_shards(cluster, InstallTable(replace(table, version=table.version + 5)))
        await recover_documents(cluster)
        updates = [{"Create": BY_GROUP}]
        await cluster.things("UpdateTable", AttributeDefinitions=ATTRIBUTES, GlobalSecondaryIndexUpdates=updates)
        await cluster.settle()
        await assert_new_item_is_indexed(cluster)

    simulate(scenario)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_table_is_usable_if_the_catalog_has_lost_its_deletion(is_forgotten: bool):
    async def scenario(cluster: DocumentsCluster) -> None:
        await cluster.create(indexed=True)
        await cluster.things("PutItem", Item=key("old") | {"g": number(1)})
        await cluster.settle()
        table = cluster.stores()[0].catalog.tables["things"]
        for identifier in (table.id, table.indexes[0].id):
            await apply_in_all_shards(cluster, DropEntries(identifier))
        if is_forgotten:
            await apply_in_all_shards(cluster, ForgetDroppedTables(CatalogSummary(2)))
        await recover_documents(cluster)
        await assert_new_item_is_indexed(cluster)
        assert (await cluster.things("DescribeTable"))["Table"]["ItemCount"] == 1

    simulate(scenario)


def test_new_table_is_usable_if_the_catalog_has_lost_serial_numbers():
    async def scenario(cluster: DocumentsCluster) -> None:
        await apply_in_all_shards(cluster, ForgetDroppedTables(CatalogSummary(10)))
        await recover_documents(cluster)
        await cluster.create(indexed=True)
        await assert_new_item_is_indexed(cluster)

    simulate(scenario)


def test_stream_does_not_hide_the_records_before_a_lost_split():
    catalog = Catalog()
    AddTable(Table("things", bytes(8), (), (), stream_view="KEYS_ONLY", stream_label="a"), 0, {2: 500}).apply(catalog)
    RecoverCatalog().apply(catalog)
    assert [stream.earlier_splits for stream in catalog.streams.values()] == [{}]


def test_broker_clamps_offsets_before_it_serves_requests():
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"broker": 3}, settings={"broker": {"broker.shards": 3}})

        async def commit_beyond_the_end() -> None:
            node = cluster.services["broker-1"]._node
            await node.catalog_shard.propose(CreateTopic(b"t" * 16, "t", 1, 3, {}))
            offsets = {"t": TopicOffsets(b"t" * 16, {0: Offset(7, 1, "", node.now_ms())})}
            await node.shard_for_key("g").propose(CommitOffsets("g", -1, offsets))

        def nodes() -> list:
            return [service._node for service in cluster.services.values()]

        def committed_offset(node) -> int:
            return node.shard_for_key("g").groups.groups["g"].offsets["t"].partitions[0].offset

        cluster.boot_all()
        await asyncio.sleep(10)
        await cluster.members[0].spawn(commit_beyond_the_end(), name="commit")
        await recover(cluster, "broker")
        async with asyncio.timeout(60):
            while not any(shard.is_active_leader for node in nodes() for shard in node.shards):
                await asyncio.sleep(0.001)
        assert committed_offset(cluster.services["broker-1"]._node) == 0
        await asyncio.sleep(30)
        assert list(map(committed_offset, nodes())) == [0, 0, 0]
        assert not cluster.broken

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_kv_does_not_reuse_lost_revisions(engine: str):
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 3}, ["client"], {"kv": {"kv.engine": engine}})

        async def put(runtime: Runtime) -> None:
            async with cluster.channel(runtime, "kv-1") as channel:
                await KVStub(channel).Put(PutRequest(key=b"old"))

        async def verify(runtime: Runtime) -> None:
            for member in cluster.nodes:
                async with cluster.channel(runtime, member) as channel:
                    assert (await KVStub(channel).Range(RangeRequest(key=b"old"))).count == 1
                    assert (await KVStub(channel).Put(PutRequest(key=b"new"))).header.revision > REVISIONS_AHEAD
                    watch = WatchStub(channel).Watch()
                    await watch.write(WatchRequest(create_request=WatchCreateRequest(key=b"new", start_revision=100)))
                    assert (await watch.read()).created
                    assert (await watch.read()).compact_revision > REVISIONS_AHEAD
                    watch.cancel()

        cluster.boot_all()
        await asyncio.sleep(10)
        await cluster.clients[0].boot(put)
        await recover(cluster, "kv")
        for _ in range(2):
            await asyncio.sleep(20)
            await cluster.clients[0].boot(verify)
            for member in cluster.members:
                member.kill()
            cluster.boot_all()
        assert not cluster.broken

    run(1, scenario, options=SwarmOptions())
