"""Fixtures for the first of three brokers, with replicas that run without consensus."""

import random

import pytest

from cluster.replica.local import LocalReplica
from runtime.real import SystemClock, SystemRandomness
from runtime.sim import SimDisk
from services.broker.api.client_requests import KafkaOperations
from services.broker.api.route import RequestContext
from services.broker.catalog import BrokerRecord, Catalog
from services.broker.node import BrokerNode
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.machine import ShardMachine, ShardSectionId, StructStateSection
from services.broker.shard.partitions import Partitions
from services.broker.shard.shard import DataShard, Shard, ShardState
from storage.log import LogStore
from tests.unit.cluster.pipeline.standalone import new_pipeline

SHARDS = 3


@pytest.fixture
async def node() -> BrokerNode:
    """Brokers 1 to 3 are members 101 to 103. Broker 1 leads all shards."""
    disk = SimDisk(random.Random(1))
    catalog = Catalog()
    machine = ShardMachine({ShardSectionId.CATALOG: StructStateSection(catalog)})
    catalog_shard = Shard(-1, LocalReplica(machine, member_id=101))
    shards = []
    for number in range(SHARDS):
        partitions = Partitions(await LogStore.open(disk, f"logs-{number}", RecordBatchFraming(), {}), [])
        replica = LocalReplica(ShardMachine({ShardSectionId.PARTITIONS: partitions}), member_id=101)
        shards.append(DataShard(number, replica, ShardState(partitions)))
    for number in (1, 2, 3):
        catalog.brokers[number] = BrokerRecord(
            number, f"broker-{number}", {"clients": f"host-{number}:9092", "inside": f"10.0.0.{number}:9092"}
        )
    clock = SystemClock()
    return BrokerNode(
        101, catalog, catalog_shard, shards, lambda: {101: 1, 102: 2, 103: 3}, clock, SystemRandomness(), clock
    )


def kafka_operations(routes, pipeline=None, catalog=None) -> KafkaOperations:
    """Returns the operations of a Kafka port with these routes."""
    return KafkaOperations(pipeline or new_pipeline(), [route.request for route in routes], catalog or Catalog())


def call(version: int, listener: str = "clients") -> RequestContext:
    """Returns the call context that a handler receives with a request."""
    return RequestContext(version, "test", "127.0.0.1", listener)


async def no_pending_copies() -> dict[int, frozenset[str]]:
    """Replaces `SegmentReconciler.query_incomplete_logs` when no broker is missing segments."""
    return {}
