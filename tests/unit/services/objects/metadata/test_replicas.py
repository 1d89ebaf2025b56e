"""Tests shards on real in-process Raft. A member that falls behind the retained log catches up from a snapshot."""

import random

import pytest

from cluster.raft.driver import HostOptions
from cluster.replica.interface import DurableState, StateMachine
from cluster.replica.record_disk import RecordDisk
from cluster.replica.record_machine import RecordStateMachine, in_memory_state_machine
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.objects.metadata.buckets import CompareAndSetBucketSetting, CreateBucket, GetBucket
from services.objects.metadata.interface import ShardState
from services.objects.metadata.objects import GetObject, PutObject
from services.objects.metadata.replicated import Shard
from services.objects.records import InlineData, Version
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache
from tests.unit.cluster.replica.in_process import InProcessCluster
from tests.unit.services.objects.local_metadata import ReplicatedMetadata

SMALL = HostOptions(
    snapshot_log_bytes=4_000,
    snapshot_size_factor=0.01,
    trailing_entries=3,
    wal_segment_bytes=4_000,
    pin_bytes_max=8_000,
)


async def open_shard(runtime: Runtime) -> tuple[StateMachine[object], DurableState]:
    disk = await RecordDisk.open(
        runtime, "shard", ShardState, LsmOptions(), BlockCache(1 << 20), keep=True, replaceable=False
    )
    return disk.machine, disk


def metadata_of(cluster: InProcessCluster[object], member: int) -> ReplicatedMetadata:
    machine = cluster.machines[member, 1]
    assert isinstance(machine, RecordStateMachine)
    return ReplicatedMetadata([Shard(cluster.replica(member), machine)])


async def start_cluster() -> tuple[InProcessCluster[object], dict[int, SimDisk]]:
    disks = {member: SimDisk(random.Random(member)) for member in (1, 2, 3)}
    runtimes = {
        member: Runtime(SystemClock(), SeededRandomness(random.Random(member)), disk, EventLoopNet())
        for member, disk in disks.items()
    }
    cluster = InProcessCluster(
        lambda: in_memory_state_machine(ShardState), runtimes, open_stored=open_shard, options=SMALL
    )
    await cluster.start()
    return cluster, disks


@pytest.mark.usefixtures("instant_snapshots")
async def test_lagging_member_catches_up_from_snapshot() -> None:
    cluster, disks = await start_cluster()
    leader = await cluster.leader()
    metadata = metadata_of(cluster, leader)
    await cluster.drive(metadata.propose(CreateBucket(bucket="b", owner="ann", created_ms=1)))
    away = 1 + leader % 3
    await cluster.crash(away)
    disks[away].crash()
    for number in range(120):
        version = Version(modified_ms=1, owner="ann", size=100, etag="e", content=InlineData(bytes([number]) * 100))
        await cluster.drive(metadata.propose(PutObject(bucket="b", key=f"k{number % 50}", version=version)))
    await cluster.boot(away)
    back = metadata_of(cluster, away)
    restored = back.shards[0].machine.state
    found = await cluster.drive(back.query(GetObject(bucket="b", key="k19")))
    assert found.version is not None
    assert found.version.content == InlineData(bytes([119]) * 100)
    assert back.shards[0].machine.state is not restored, "it was given a snapshot"
    expected = [list(cluster.machines[member, 1].snapshot()) for member in (leader, away)]
    assert expected[0] == expected[1]
    await cluster.stop()


async def test_conditional_settings_survive_a_power_loss() -> None:
    cluster, disks = await start_cluster()
    metadata = metadata_of(cluster, await cluster.leader())
    await cluster.drive(metadata.propose(CreateBucket(bucket="b", owner="ann", created_ms=1)))
    number = (await cluster.drive(metadata.query(GetBucket(bucket="b")))).number
    for expected, document, is_applied in ((None, b"1", True), (b"1", b"2", True), (b"1", b"stale", False)):
        command = CompareAndSetBucketSetting(bucket="b", name="n", document=document, number=number, expected=expected)
        assert await cluster.drive(metadata.propose(command)) is is_applied
    for member, disk in disks.items():
        await cluster.crash(member)
        disk.crash()
    for member in disks:
        await cluster.boot(member)
    await cluster.leader()
    for member in disks:
        bucket = await cluster.drive(metadata_of(cluster, member).query(GetBucket(bucket="b")))
        assert bucket.settings == {"n": b"2"}
    await cluster.stop()
