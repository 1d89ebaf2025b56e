"""Tests which records survive successive compactions."""

from services.broker.shard.partitions import ScheduleCompactions
from services.broker.wire.batch import DELETE_HORIZON, parse_header_at
from services.broker.wire.compression import Compression
from services.broker.wire.records import KafkaRecord, build_batch, decode_batch, encode_batch
from tests.unit.services.broker.cleaning.replica import (
    SEGMENT_BYTES,
    TOPIC,
    LogCommand,
    Replica,
    append,
    begin_transaction,
    command,
    create_partition,
    end_transaction,
)

DELETE_RETENTION_MS = 100


async def replica_of(*commands: LogCommand) -> Replica:
    """Returns a replica that holds everything the commands append in sealed segments."""
    filler = append(encode_batch([KafkaRecord(b"filler", bytes(SEGMENT_BYTES))]))
    replica = Replica(0, [create_partition, *commands, filler])
    await replica.start()
    return replica


async def compact(replica: Replica, now_ms: int, delete_retention_ms: int = DELETE_RETENTION_MS) -> None:
    end = replica.partition.log.capture_state().segments[-1].first_offset
    replica.commands.append(command(ScheduleCompactions(now_ms, [(TOPIC, 0, end, delete_retention_ms)])))
    replica.catch_up()
    await replica.compact()


async def test_largest_delete_retention_keeps_a_tombstone() -> None:
    records = [KafkaRecord(b"k", None, 7), KafkaRecord(b"other", b"v", -1)]
    replica = await replica_of(append(encode_batch([KafkaRecord(b"k", b"v", 5)])), append(encode_batch(records)))
    for now_ms in (1000, 2**62):
        await compact(replica, now_ms, delete_retention_ms=2**63 - 1)
        _, batch, _ = await replica.batches()
        assert decode_batch(batch) == [KafkaRecord(b"k", None, 7, [], 2), KafkaRecord(b"other", b"v", -1, [], 3)]


async def test_tombstone_is_kept_for_delete_retention() -> None:
    tombstone = encode_batch([KafkaRecord(b"k", None, 7), KafkaRecord(b"other", b"v", 9)], compression=Compression.LZ4)
    replica = await replica_of(append(encode_batch([KafkaRecord(b"k", b"v", 5)])), append(tombstone))
    await compact(replica, now_ms=1000)
    _, batch, _ = await replica.batches()
    assert parse_header_at(batch).attributes == DELETE_HORIZON | Compression.LZ4
    assert decode_batch(batch) == [KafkaRecord(b"k", None, 7, [], 2), KafkaRecord(b"other", b"v", 9, [], 3)]
    await compact(replica, now_ms=1099)
    assert (await replica.batches())[1] == batch
    await compact(replica, now_ms=1100)
    assert [record.key for record in await replica.records()] == [b"first", b"other", b"filler"]


async def test_marker_is_removed_after_its_transaction_records() -> None:
    written = encode_batch(
        [KafkaRecord(b"k", b"v")], producer_id=1, producer_epoch=0, base_sequence=0, is_transactional=True
    )
    for is_committed in (False, True):
        replica = await replica_of(
            begin_transaction(1, 0),
            append(written),
            end_transaction(1, is_committed),
            append(encode_batch([KafkaRecord(b"k", b"newer")])),
        )
        kept = []
        for now_ms in (0, 1000, 1099, 1100):
            await compact(replica, now_ms)
            batches = await replica.batches()
            kept.append([parse_header_at(batch).base_offset for batch in batches])
            assert [record.offset for record in await replica.records()] == [0, 3, 4]
        # The record is removed first. A later compaction starts the marker's retention period.
        assert kept == [[0, 2, 3, 4], [0, 2, 3, 4], [0, 2, 3, 4], [0, 3, 4]]
        assert replica.partition.producers.aborts == []


async def test_undecodable_batch_is_kept_and_supersedes_nothing() -> None:
    readable = encode_batch([KafkaRecord(b"k", b"v"), KafkaRecord(None, b"without a key")])
    unreadable = build_batch(
        parse_header_at(encode_batch([KafkaRecord(b"k", b"v")])), b"\x10\0\0\0\x02k\x02v\0 and more"
    )
    replica = await replica_of(append(readable), append(unreadable))
    before = await replica.batches()
    await compact(replica, now_ms=0)
    assert await replica.batches() == before
