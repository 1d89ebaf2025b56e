"""Tests that messages round-trip, and that any input decodes or raises MalformedMessage in bounded time and memory."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.broker.catalog import PARTITIONS_MAX
from services.broker.wire.codec import (
    COPY_BYTES_MAX,
    ELEMENT_WEIGHT,
    ELEMENTS_MAX,
    KafkaMessage,
    MalformedMessage,
    MessageWriter,
    decode,
    encode,
)
from services.broker.wire.messages.cluster import CreateTopicsRequest, MetadataRequest, MetadataResponse
from services.broker.wire.messages.connection import ApiVersionsResponse
from services.broker.wire.messages.groups import OffsetFetchRequest
from services.broker.wire.messages.records import DeleteRecordsRequest, FetchResponse, ProduceRequest
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from tests.unit.services.broker.wire.strategies import all_messages, messages_of, versions_of

KINDS = st.sampled_from(all_messages())
KINDS_AND_VERSIONS = KINDS.flatmap(lambda kind: st.tuples(st.just(kind), st.sampled_from(versions_of(kind))))
MESSAGES = KINDS_AND_VERSIONS.flatmap(lambda each: st.tuples(st.just(each[1]), messages_of(*each)))


def encode_to_bytes(message: KafkaMessage, version: int) -> bytes:
    return b"".join(encode(message, version))


@given(MESSAGES)
def test_messages_round_trip(case: tuple[int, KafkaMessage]) -> None:
    version, message = case
    assert decode(type(message), memoryview(encode_to_bytes(message, version)), version) == message


@given(MESSAGES)
def test_truncated_message_is_malformed(case: tuple[int, KafkaMessage]) -> None:
    version, message = case
    data = encode_to_bytes(message, version)
    # Truncations in the middle of a large buffer are equivalent, so skip them.
    for length in {*range(min(len(data), 300)), *range(max(0, len(data) - 100), len(data))}:
        with pytest.raises(MalformedMessage):
            decode(type(message), memoryview(data)[:length], version)


@given(KINDS_AND_VERSIONS, st.binary(max_size=200))
def test_arbitrary_bytes_decode_or_raise_malformed(case: tuple[type[KafkaMessage], int], data: bytes) -> None:
    kind, version = case
    try:
        message = decode(kind, memoryview(data), version)
    except MalformedMessage:
        return
    assert type(message) is kind


@given(MESSAGES, st.data())
def test_mutated_message_decodes_or_raises_malformed(case: tuple[int, KafkaMessage], data: st.DataObject) -> None:
    version, message = case
    changed = bytearray(encode_to_bytes(message, version))
    for _ in range(data.draw(st.integers(1, 4)) if changed else 0):
        changed[data.draw(st.integers(0, len(changed) - 1))] = data.draw(st.sampled_from((0, 1, 0x7F, 0x80, 0xFF)))
    try:
        decode(type(message), memoryview(bytes(changed)), version)
    except MalformedMessage:
        pass


@pytest.mark.parametrize("length", [1000, ELEMENTS_MAX, ELEMENTS_MAX + 1, (1 << 31) - 1, -2, -(1 << 31)])
def test_huge_array_length_allocates_no_memory(length: int) -> None:
    tracemalloc.start()
    try:
        data = length.to_bytes(4, "big", signed=True) + bytes(100)
        with pytest.raises(MalformedMessage):
            decode(CreateTopicsRequest, memoryview(data), 1)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_element_limit_applies_across_all_arrays() -> None:
    def read(partitions: list[int]) -> None:
        topics = [ByTopic(partitions=[DeleteRecordsRequest.Partition()] * count) for count in partitions]
        decode(DeleteRecordsRequest, memoryview(encode_to_bytes(DeleteRecordsRequest(topics=topics), 2)), 2)

    most = ELEMENTS_MAX // ELEMENT_WEIGHT - 2
    read([most // 2, most // 2])
    with pytest.raises(MalformedMessage, match="elements"):
        read([most // 2, most // 2 + 1])


def test_requested_partitions_count_like_their_responses() -> None:
    def read(count: int) -> None:
        request = OffsetFetchRequest("g", [TopicPartitions("t", [0] * count)])
        decode(OffsetFetchRequest, memoryview(encode_to_bytes(request, 2)), 2)

    read(PARTITIONS_MAX)
    with pytest.raises(MalformedMessage, match="elements"):
        read(ELEMENTS_MAX // ELEMENT_WEIGHT)


def test_null_in_non_nullable_field_is_malformed() -> None:
    with pytest.raises(MalformedMessage, match="null"):
        decode(CreateTopicsRequest, memoryview(b"\xff\xff\xff\xff" + bytes(5)), 1)
    assert decode(MetadataRequest, memoryview(b"\xff\xff\xff\xff\x01"), 4).topics is None


def test_unknown_tagged_fields_are_skipped() -> None:
    message = ApiVersionsResponse(throttle_time_ms=7)
    plain = encode_to_bytes(message, 3)
    assert plain.endswith(b"\x00")
    tagged = plain[:-1] + b"\x02" + b"\x05\x02xy" + b"\xff\xff\x03\x00"
    assert decode(ApiVersionsResponse, memoryview(tagged), 3) == message


def test_trailing_bytes_are_ignored() -> None:
    assert decode(MetadataRequest, memoryview(encode_to_bytes(MetadataRequest(), 4) + b"new"), 4) == MetadataRequest()


def test_large_buffers_are_not_copied() -> None:
    records = memoryview(bytes(COPY_BYTES_MAX + 1))
    partition = FetchResponse.Response.Partition(records=[records, b"small", records])
    parts = encode(FetchResponse(responses=[FetchResponse.Response(partitions=[partition])]), 11)
    assert [part for part in parts if part is records] == [records, records]
    request = ProduceRequest(topic_data=[ByTopic("t", [ProduceRequest.Partition(0, records)])])
    frame = memoryview(encode_to_bytes(request, 9))
    read = decode(ProduceRequest, frame, 9).topic_data[0].partitions[0].records
    assert isinstance(read, memoryview)
    assert read.obj is frame.obj


def test_encode_appends_to_existing_writer() -> None:
    writer = MessageWriter()
    writer.tail += b"head"
    assert b"".join(encode(MetadataRequest(topics=[]), 1, writer)) == b"head" + bytes(4)


def test_mutable_defaults_are_not_shared() -> None:
    data = memoryview(encode_to_bytes(MetadataResponse(), 0))
    one = decode(MetadataResponse, data, 0)
    other = decode(MetadataResponse, data, 0)
    one.topics.append(MetadataResponse.Topic())
    assert other.topics == []


@pytest.mark.parametrize("length", [126, 127, 16_382, 16_383])
def test_compact_length_round_trips_at_varint_boundaries(length: int) -> None:
    message = MetadataResponse(cluster_id="x" * length)
    assert decode(MetadataResponse, memoryview(encode_to_bytes(message, 12)), 12) == message
