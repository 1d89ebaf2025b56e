"""Retention of the records that are appended after an advance of the clock."""

from functools import partial

import pytest

from services.broker.shard.partitions import Partitions, ScheduleCompactions, encode_append_command
from services.broker.shard.timestamp_lookup import MAX_TIMESTAMP, find_by_timestamp
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogOptions
from tests.unit.services.broker.cleaning.replica import TOPIC, Replica

REAL_MS = 1000
OFFSET_MS = 8000


def append(timestamp_ms: int, partitions: Partitions) -> None:
    batch = memoryview(encode_batch([KafkaRecord(b"k", b"v", timestamp_ms)]))
    command = encode_append_command([((TOPIC, 0), batch)], 1, REAL_MS + OFFSET_MS, OFFSET_MS)
    partitions.apply(memoryview(command)[1:])
    partitions.get_or_create(TOPIC, 0).log.options = LogOptions(segment_bytes=1)


@pytest.mark.parametrize(("timestamp_ms", "retained_from_ms"), [(1000, 9000), (9000, 9000), (400, 8400), (9500, 9500)])
@pytest.mark.parametrize("is_persisted", [False, True])
async def test_a_record_keeps_its_age_through_a_crash_and_a_compaction(
    timestamp_ms: int, retained_from_ms: int, is_persisted: bool
) -> None:
    replica = Replica(1, [partial(append, timestamp_ms)] * 3)
    await replica.start()
    if is_persisted:
        await replica.persist()
    await replica.crash()
    ScheduleCompactions(REAL_MS + OFFSET_MS, [(TOPIC, 0, 2, 0)]).apply(replica.partitions)
    await replica.compact()
    log = replica.partition.log
    assert log.start_after_time_retention(retained_from_ms) == 0
    assert log.start_after_time_retention(retained_from_ms + 1) == 3
    assert await find_by_timestamp(log, MAX_TIMESTAMP) == (timestamp_ms, 1)
