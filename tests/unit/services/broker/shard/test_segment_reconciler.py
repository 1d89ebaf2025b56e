"""Tests that brokers distribute segments among themselves without losing records.

Four brokers hold the same shard on separate disks. They query each other and copy segments without a network.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from cluster.pb.orrery.broker.v1.segments_pb2 import KeptAnswer, KeptRequest
from runtime.sim import SimDisk
from services.broker.catalog import AssignReplicas, CreateTopic
from services.broker.node import BrokerNode
from services.broker.shard.checkpoint import ShardDisk
from services.broker.shard.segment_reconciler import LocalShardStorage, SegmentReconciler
from services.broker.shard.segment_transfer import CopyRateLimiter, SegmentFetcher
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogCorrupted, LogOptions, MissingSegment, Segment, SegmentNotLocal

TOPIC = b"t" * 16
GROUP = 2
RECORDS = 20
MEMBERS = {100 + number: number for number in (1, 2, 3, 4)}


class LocalReconciler(SegmentReconciler):
    """A reconciler that calls its peers directly. Peers that are down do not respond."""

    def __init__(self, node: BrokerNode, disk: ShardDisk, others: "dict[int, LocalReconciler]") -> None:
        super().__init__(node, [LocalShardStorage(GROUP, disk, LocalCopier(disk, others))], lambda _: None)
        self.disk = disk
        self.is_up = True
        self._others = others

    async def _query_peer(self, member: int, request: KeptRequest) -> KeptAnswer | None:
        other = self._others[member]
        return await other.report_stored_logs(request) if other.is_up else None

    async def reconcile_once(self) -> None:
        for holding in self._local_shards.values():
            await self.copy_missing_segments(holding)
            await self.evict_unassigned_segments(holding)

    @property
    def sealed_count(self) -> int:
        """The number of sealed segments stored locally."""
        return len(self.disk.store.local_segments(f"{TOPIC.hex()}-0"))


class LocalCopier(SegmentFetcher):
    """A segment copier that reads directly from the peers' disks."""

    def __init__(self, disk: ShardDisk, others: dict[int, LocalReconciler]) -> None:
        super().__init__(lambda _: None, lambda: list(others), GROUP, disk, CopyRateLimiter(1e9))
        self._brokers = others

    async def _copy_from_member(self, member: int, lacking: MissingSegment) -> None:
        name, segment, _ = lacking

        async def pieces() -> AsyncIterator[bytes]:
            yield await self._brokers[member].disk.store.read_segment(name, segment, 0, segment.size_bytes)

        await self._disk.store.install_segment(name, segment, pieces())


@pytest.fixture
async def brokers(node: BrokerNode) -> dict[int, LocalReconciler]:
    """Brokers by member ID. All have the same records, and the newest segment is still open."""
    await node.catalog_shard.propose(CreateTopic(TOPIC, "t", 1, 1, {}))
    found: dict[int, LocalReconciler] = {}

    async def elsewhere(log: str, segment: Segment, position: int, length: int) -> bytes:
        for broker in found.values():
            try:
                return await broker.disk.store.read_segment(log, segment, position, length)
            except SegmentNotLocal:
                continue
        raise ConnectionError("nobody has it")

    for member in MEMBERS:
        files = SimDisk(random.Random(member))
        disk = await ShardDisk.open(files, "shard", keep=True)
        partition = disk.partitions.get_or_create(TOPIC, 0)
        partition.log.options = LogOptions(segment_bytes=200)
        for number in range(RECORDS):
            disk.partitions.append_batch(partition, memoryview(encode_batch([KafkaRecord(None, b"%d" % number)])), 1, 0)
        await disk.persist()
        # Reopen the disk, because the latest writes would otherwise be served from memory.
        disk = await ShardDisk.open(files, "shard", keep=True, elsewhere=elsewhere)
        found[member] = LocalReconciler(replace(node, member=member, numbers=lambda: MEMBERS, copying={}), disk, found)
    return found


async def read(broker: LocalReconciler) -> bytes:
    log = broker.disk.partitions.get_or_create(TOPIC, 0).log
    data = b""
    offset = 0
    while offset < RECORDS:
        data += b"".join(await log.read(offset, 1, RECORDS))
        offset += 1
    return data


async def assign(node: BrokerNode, *replicas: int) -> None:
    await node.catalog_shard.propose(AssignReplicas(TOPIC, {0: list(replicas)}))


async def test_segments_move_to_assigned_replicas(brokers: dict[int, LocalReconciler], node: BrokerNode) -> None:
    whole = brokers[101].sealed_count
    everything = await read(brokers[101])
    assert whole > 3
    await assign(node, 1, 2, 3)
    for _ in range(2):
        for broker in brokers.values():
            await broker.reconcile_once()
    assert [broker.sealed_count for broker in brokers.values()] == [whole, whole, whole, 0]
    assert await read(brokers[104]) == everything, "it reads what others keep"

    await assign(node, 4, 3, 2)
    assert await brokers[102].query_incomplete_logs() == {1: set(), 2: set(), 3: set(), 4: {f"{TOPIC.hex()}-0"}}
    await brokers[101].reconcile_once()
    assert brokers[101].sealed_count == whole, "one of its heirs has nothing yet"
    for broker in reversed(brokers.values()):
        await broker.reconcile_once()
    assert [broker.sealed_count for broker in brokers.values()] == [0, whole, whole, whole]
    assert [await read(broker) for broker in brokers.values()] == [everything] * 4


async def test_segments_are_kept_until_replicas_hold_them_durably(
    brokers: dict[int, LocalReconciler], node: BrokerNode
) -> None:
    await assign(node, 1, 2, 3)
    whole = brokers[104].sealed_count
    brokers[102].is_up = False
    await brokers[104].reconcile_once()
    assert brokers[104].sealed_count == whole
    brokers[102].is_up = True
    brokers[102].disk.checkpointed_logs = {}
    await brokers[104].reconcile_once()
    assert brokers[104].sealed_count == whole, "what is in no checkpoint goes with a crash"


async def test_two_brokers_never_both_drop_same_segments(brokers: dict[int, LocalReconciler], node: BrokerNode) -> None:
    """One broker has not yet seen the partition's reassignment."""
    await assign(node, 1, 2, 3)
    late = brokers[104]
    whole = brokers[104].sealed_count
    topic = node.catalog.topics["t"]
    late._assigned_replicas = lambda key: [1, 2, 3]  # type: ignore[method-assign]
    topic.assignments[0] = [4, 2, 3]
    await asyncio.gather(late.reconcile_once(), brokers[101].reconcile_once())
    assert late.sealed_count + brokers[101].sealed_count >= whole


async def test_segment_unavailable_from_peers_raises_log_damaged(
    brokers: dict[int, LocalReconciler], node: BrokerNode
) -> None:
    await assign(node, 1, 2, 3)
    await brokers[104].reconcile_once()
    for member in (101, 102, 103):
        del brokers[member]
    with pytest.raises(LogCorrupted, match="reading it from a peer failed"):
        await read(brokers[104])
