"""Tests record batch headers against batches built by kafka-python."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder

from services.broker.wire.batch import (
    BATCH_PREFIX_BYTES,
    HEADER_BYTES,
    LOG_APPEND_TIME,
    NO_PRODUCER,
    iter_batches,
    parse_header_at,
    parse_produced_batch,
    with_base_offset,
    with_max_timestamp,
)
from services.broker.wire.codec import MalformedMessage


def batch_of(records: int, *, transactional: bool = False) -> bytes:
    """Returns a batch built by kafka-python."""
    builder = DefaultRecordBatchBuilder(2, 0, transactional, 77 if transactional else -1, 3, 5, 1 << 20)
    for offset in range(records):
        builder.append(offset, 1000 + offset, b"key", b"value", [])
    return bytes(builder.build())


def test_header_fields_are_decoded() -> None:
    data = batch_of(3, transactional=True)
    header, _ = parse_produced_batch(memoryview(data))
    assert (header.size, header.record_count, header.base_timestamp, header.max_timestamp) == (len(data), 3, 1000, 1002)
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (77, 3, 5)
    assert (header.is_transactional, header.is_control) == (True, False)
    assert parse_produced_batch(memoryview(batch_of(1)))[0].producer_id == NO_PRODUCER


@given(st.data())
def test_a_changed_batch_is_malformed(data: st.DataObject) -> None:
    changed = bytearray(batch_of(2))
    # The checksum does not cover the fields that the broker sets.
    places = [place for place in range(len(changed)) if not (place < 8 or 12 <= place < BATCH_PREFIX_BYTES)]
    changed[data.draw(st.sampled_from(places))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(MalformedMessage):
        parse_produced_batch(memoryview(changed))


@given(st.integers(0, 200), st.binary(max_size=100))
def test_truncated_or_random_batches_are_malformed(length: int, random_bytes: bytes) -> None:
    data = batch_of(2)
    for bad in (data[: min(length, len(data) - 1)], data + b"x", random_bytes, batch_of(0)):
        with pytest.raises(MalformedMessage):
            parse_produced_batch(memoryview(bad))


def test_batch_stays_valid_after_offset_assignment() -> None:
    data = memoryview(batch_of(2))
    written = b"".join(with_base_offset(data, parse_header_at(data), 1 << 40, 9))
    header, _ = parse_produced_batch(memoryview(written))
    assert (header.base_offset, header.leader_epoch) == (1 << 40, 9)
    assert [record.offset for record in DefaultRecordBatch(written)] == [1 << 40, (1 << 40) + 1]


def test_log_append_time_applies_to_all_records() -> None:
    data = memoryview(batch_of(2))
    written = with_max_timestamp(data, LOG_APPEND_TIME, 5000)
    assert parse_produced_batch(memoryview(written))[0].max_timestamp == 5000
    read = DefaultRecordBatch(written)
    assert read.validate_crc()
    assert [record.timestamp for record in read] == [5000, 5000]


def test_batch_iteration_stops_at_torn_batch() -> None:
    one = batch_of(1)
    two = batch_of(2)
    for torn in (b"", two[:-1], two[: HEADER_BYTES - 1]):
        found = [(header.record_count, position) for header, position in iter_batches(one + two + torn)]
        assert found == [(1, 0), (2, len(one))]
    no_length = bytearray(one)
    struct.pack_into(">i", no_length, 8, -12)
    assert list(iter_batches(bytes(no_length))) == []
