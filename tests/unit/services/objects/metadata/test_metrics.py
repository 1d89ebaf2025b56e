import random

from prometheus_client import CollectorRegistry, generate_latest

from cluster.replica import LocalReplica
from cluster.replica.record_disk import RecordDisk
from cluster.replica.shards import Shard
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.interface import ShardState
from services.objects.metrics import ShardMetrics
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache
from tests.unit.services.objects.local_metadata import ReplicatedMetadata


async def test_metrics_are_reported_per_shard() -> None:
    source = random.Random(1)
    runtime = Runtime(SystemClock(), SeededRandomness(source), SimDisk(source), EventLoopNet())
    cache = BlockCache(1 << 20)
    disks = [
        await RecordDisk.open(runtime, name, ShardState, LsmOptions(), cache, keep=True, replaceable=False)
        for name in "01"
    ]
    shards = [Shard(group, LocalReplica(disk.machine), disk) for group, disk in enumerate(disks, 1)]
    registry = CollectorRegistry()
    ShardMetrics(registry, {shard.group: shard for shard in shards})
    await ReplicatedMetadata(shards[1:]).propose(CreateBucket(bucket="b", owner="ann", created_ms=1))
    text = generate_latest(registry).decode()
    assert 'orrery_objects_metadata_applied_total{shard="0"} 0.0' in text
    assert 'orrery_objects_metadata_applied_total{shard="1"} 1.0' in text
    assert text.count("# HELP orrery_lsm_") == text.count("orrery_lsm_") // 4 > 5, "one family for both"
    for disk in disks:
        await disk.close()
