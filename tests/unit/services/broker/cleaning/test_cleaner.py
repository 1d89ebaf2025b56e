from dataclasses import replace

import pytest

from runtime.real import SystemClock
from services.broker.catalog import ConfigureTopic, CreateTopic, DeleteTopic, Topic
from services.broker.cleaning.cleaner import (
    PARTITION_DROP_DELAY_S,
    Cleaner,
    compaction_end_offset,
    retention_start_offset,
)
from services.broker.node import BrokerNode
from services.broker.shard.partitions import Partition
from services.broker.topics.settings import TopicSettings
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogOptions
from tests.unit.services.broker.cleaning.replica import append_to
from tests.unit.services.broker.conftest import no_pending_copies

ID = b"t" * 16
DEFAULTS = TopicSettings.for_topic(Topic(ID, "t", [0], {}))


@pytest.fixture
def partition(node: BrokerNode) -> Partition:
    """A partition with eleven single-record segments, at timestamps 0, 100, ... 1000."""
    partition = node.shards[0].partitions.get_or_create(ID, 0)
    partition.log.options = LogOptions(segment_bytes=1)
    for number in range(11):
        append_to(node.shards[0].partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v" * 100, number * 100)]))
    return partition


def test_retention_deletes_segments_by_age_and_size(partition: Partition) -> None:
    size = partition.log.size_bytes // 11
    for settings, now_ms, start in (
        (replace(DEFAULTS, retention_ms=500), 1000, 5),
        (replace(DEFAULTS, retention_ms=500), 9000, 11),
        (replace(DEFAULTS, retention_ms=-1), 10**15, 0),
        (replace(DEFAULTS, retention_ms=-1, retention_bytes=3 * size), 0, 8),
        (replace(DEFAULTS, retention_ms=500, retention_bytes=3 * size), 1000, 8),
        (replace(DEFAULTS, retention_ms=500, deletes=False), 9000, 0),
    ):
        assert retention_start_offset(partition, settings, now_ms, 11) == start, settings
    partition.producers.transactions[7] = 2
    assert retention_start_offset(partition, replace(DEFAULTS, retention_ms=500), 9000, 11) == 2


def test_compaction_respects_dirty_ratio_and_lag(partition: Partition) -> None:
    table = replace(DEFAULTS, compacts=True, deletes=False)
    assert compaction_end_offset(partition, DEFAULTS, 1000) is None
    assert compaction_end_offset(partition, table, 1000) == 10
    assert compaction_end_offset(partition, replace(table, min_compaction_lag_ms=500), 1000) == 6
    partition.clean_to = 6
    assert compaction_end_offset(partition, table, 1000) is None
    assert compaction_end_offset(partition, replace(table, min_cleanable_dirty_ratio=0.3), 1000) == 10
    assert compaction_end_offset(partition, replace(table, max_compaction_lag_ms=300), 1000) == 10
    assert compaction_end_offset(partition, replace(table, max_compaction_lag_ms=400), 1000) is None
    partition.clean_to = 0
    partition.producers.transactions[7] = 8
    assert compaction_end_offset(partition, table, 1000) == 8


async def test_leader_proposes_compaction_and_retention(node: BrokerNode) -> None:
    """Covers the path from the topic configuration to the log."""
    shard = node.shards[0]
    cleaner = Cleaner(node, no_pending_copies)
    configs = {"cleanup.policy": "compact", "segment.bytes": "200", "min.cleanable.dirty.ratio": "0.1"}
    await node.catalog_shard.propose(CreateTopic(ID, "t", 1, 1, configs))
    append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v", 0)]))
    await cleaner.clean_shard(shard)
    partition = shard.partitions.get_or_create(ID, 0)
    assert partition.log.options.segment_bytes == 200
    for _ in range(10):
        append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v" * 100, 0)]))
    await cleaner.clean_shard(shard)
    await cleaner.clean_shard(shard)
    (compaction,) = partition.compactions
    assert compaction.end == partition.log.capture_state().segments[-1].first_offset

    await node.catalog_shard.propose(ConfigureTopic("t", configs, {"retention.ms": "0"}))
    await cleaner.clean_shard(shard)
    assert partition.log.start == partition.log.end == 11


async def test_nothing_expires_while_broker_clocks_disagree(node: BrokerNode) -> None:
    class DisputedClock(SystemClock):
        def wall_s(self) -> float:
            return 0.0

    shard = node.shards[0]
    configs = {"cleanup.policy": "compact,delete", "segment.bytes": "1", "retention.ms": "0"}
    await node.catalog_shard.propose(CreateTopic(ID, "t", 1, 1, configs))
    for _ in range(3):
        append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", None, 0)]))
    partition = shard.partitions.get_or_create(ID, 0)
    await Cleaner(replace(node, agreed_clock=DisputedClock()), no_pending_copies).clean_shard(shard)
    assert partition.log.start == 0
    assert not partition.compactions
    await Cleaner(node, no_pending_copies).clean_shard(shard)
    assert partition.log.start == 3


@pytest.mark.parametrize(("retention_ms", "starts"), [(10**9, [0, 0, 1, 1, 4, 5]), (1000, [0, 1, 4, 5, 5, 5])])
async def test_records_with_old_timestamps_are_kept_for_five_minutes(
    node: BrokerNode, retention_ms: int, starts: list[int]
) -> None:
    now_s = 0.0

    class Clock(SystemClock):
        def monotonic_s(self) -> float:
            return now_s

    node = replace(node, clock=Clock())
    shard = node.shards[0]
    cleaner = Cleaner(node, no_pending_copies)
    await node.catalog_shard.propose(CreateTopic(ID, "t", 1, 1, {"retention.ms": str(retention_ms)}))
    found = []
    for now_s, count in ((0, 1), (299, 3), (300, 1), (598, 0), (599, 0), (600, 0)):  # noqa: B007
        for _ in range(count):
            append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v", 1337)]))
        await cleaner.clean_shard(shard)
        found.append(shard.partitions.get_or_create(ID, 0).log.start)
    assert found == starts


async def test_deleted_topic_is_truncated_immediately_and_dropped_later(node: BrokerNode) -> None:
    now_s = 0.0

    class Clock:
        def wall_s(self) -> float:
            return now_s

        def monotonic_s(self) -> float:
            return now_s

    node = replace(node, clock=Clock(), agreed_clock=Clock())
    shard = node.shards[0]
    cleaner = Cleaner(node, no_pending_copies)
    await node.catalog_shard.propose(CreateTopic(ID, "t", 1, 1, {}))
    append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v", 0)]))
    await cleaner.clean_shard(shard)
    partition = shard.partitions.get(ID, 0)
    assert partition is not None
    assert partition.log.start == 0

    await node.catalog_shard.propose(DeleteTopic("t", ID))
    await cleaner.clean_shard(shard)
    assert partition.log.start == 1
    # An append from a broker that has not yet seen the deletion.
    append_to(shard.partitions, (ID, 0), encode_batch([KafkaRecord(b"k", b"v", 0)]))
    now_s = PARTITION_DROP_DELAY_S - 1
    await cleaner.clean_shard(shard)
    assert partition.log.start == 2
    assert shard.partitions.get(ID, 0) is partition
    now_s = PARTITION_DROP_DELAY_S
    await cleaner.clean_shard(shard)
    assert shard.partitions.get(ID, 0) is None
