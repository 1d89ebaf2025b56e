"""Tests batch validation: every acknowledged batch must be readable by all consumers."""

import asyncio
import random
from collections.abc import Sequence

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.broker.catalog import Topic
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.topics.batch_validation import BatchValidator
from services.broker.topics.settings import TopicSettings
from services.broker.wire.batch import parse_header_at
from services.broker.wire.codec import MalformedMessage
from services.broker.wire.compression import DECOMPRESSED_BYTES_MAX, Compression
from services.broker.wire.records import (
    HEADERS_MAX,
    KafkaRecord,
    _encode_record,
    build_batch,
    decode_batch,
    encode_batch,
)

NOW_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


def settings(**configs: str) -> TopicSettings:
    """Returns topic settings. Each `_` in a name stands for a dot."""
    return TopicSettings.for_topic(
        Topic(b"", "t", [], {name.replace("_", "."): value for name, value in configs.items()})
    )


def batch(*records: KafkaRecord, compression: int = 0) -> bytes:
    return encode_batch(records or [KafkaRecord(b"k", b"v", NOW_MS)], compression=Compression(compression))


async def admit(data: bytes, rules: TopicSettings | None = None) -> bytes:
    return bytes(await BatchValidator().validate(data, rules or settings(), NOW_MS))


async def rejection_code(data: bytes, rules: TopicSettings | None = None) -> ErrorCode:
    with pytest.raises(KafkaApiError) as refused:
        await admit(data, rules)
    return refused.value.code


@pytest.mark.parametrize("compression", list(Compression))
async def test_valid_batches_are_unchanged(compression: Compression) -> None:
    small = batch(compression=compression)
    records = [KafkaRecord(None, b"x" * 300, NOW_MS + number, [("h", b"1")]) for number in range(5000)]
    for data in (small, batch(*records[:1000]), batch(*records, compression=compression or Compression.ZSTD)):
        assert await admit(data) == data


@pytest.mark.parametrize("compression", list(Compression))
async def test_garbage_with_valid_checksum_is_rejected(compression: Compression) -> None:
    header = parse_header_at(batch(compression=compression))
    garbage = random.Random(1).randbytes(200)
    assert await rejection_code(build_batch(header, garbage)) == ErrorCode.INVALID_RECORD
    never_compressed = relabel(build_batch(header._replace(attributes=0), garbage), compression)
    assert await rejection_code(never_compressed) == ErrorCode.INVALID_RECORD


async def test_unknown_compression_is_rejected() -> None:
    for number in (5, 6, 7):
        assert await rejection_code(relabel(batch(), number)) == ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


async def test_oversized_decompressed_batch_is_rejected() -> None:
    header = parse_header_at(batch(compression=Compression.ZSTD))
    assert await rejection_code(build_batch(header, bytes(DECOMPRESSED_BYTES_MAX + 1))) == ErrorCode.MESSAGE_TOO_LARGE


@given(st.lists(st.integers(0, 300), min_size=1, max_size=5), st.integers(-3, 3))
def test_record_count_must_match_header(sizes: Sequence[int], more: int) -> None:
    data = batch(*[KafkaRecord(None, bytes(size), NOW_MS) for size in sizes])
    header = parse_header_at(data)
    payload = data[61:]
    count = max(1, len(sizes) + more)
    changed = build_batch(header._replace(record_count=count, last_offset_delta=count - 1), payload)

    async def main() -> None:
        if count == len(sizes):
            assert await admit(changed) == data
        else:
            assert await rejection_code(changed) == ErrorCode.INVALID_RECORD

    asyncio.run(main())


@given(st.binary(min_size=1, max_size=60), st.integers(1, 4))
def test_rejected_random_payloads_are_undecodable(payload: bytes, count: int) -> None:
    header = parse_header_at(batch())._replace(record_count=count, last_offset_delta=count - 1)
    data = build_batch(header, payload)

    async def main() -> None:
        try:
            await admit(data)
        except KafkaApiError:
            with pytest.raises(MalformedMessage):
                decode_batch(data)

    asyncio.run(main())


async def test_compacted_topic_rejects_records_without_key() -> None:
    keyless = batch(KafkaRecord(b"k", b"v", NOW_MS), KafkaRecord(None, b"v", NOW_MS))
    assert await rejection_code(keyless, settings(cleanup_policy="compact,delete")) == ErrorCode.INVALID_RECORD
    assert await admit(keyless) == keyless
    assert await admit(batch(), settings(cleanup_policy="compact")) == batch()


@pytest.mark.parametrize(
    ("configs", "least_ms", "most_ms"),
    [
        ({"message_timestamp_after_max_ms": "3600000"}, None, HOUR_MS),
        ({"message_timestamp_before_max_ms": "3600000"}, -HOUR_MS, None),
        ({"message_timestamp_difference_max_ms": "3600000"}, -HOUR_MS, HOUR_MS),
        ({"message_timestamp_after_max_ms": "3600000", "message_timestamp_type": "LogAppendTime"}, None, None),
    ],
)
async def test_timestamps_beyond_limits_are_rejected(
    configs: dict[str, str], least_ms: int | None, most_ms: int | None
) -> None:
    rules = settings(**configs)
    fine = KafkaRecord(b"k", b"v", NOW_MS)
    for limit_ms, beyond in ((least_ms, -1), (most_ms, 1)):
        if limit_ms is not None:
            await admit(batch(fine, fine._replace(timestamp=NOW_MS + limit_ms)), rules)
        far = batch(fine, fine._replace(timestamp=NOW_MS + (limit_ms or beyond * 9 * HOUR_MS) + beyond))
        # A false maximum timestamp in the header does not bypass the check.
        lying = build_batch(parse_header_at(far)._replace(max_timestamp=NOW_MS), far[61:])
        for data in (far, lying):
            if limit_ms is None:
                await admit(data, rules)
            else:
                assert await rejection_code(data, rules) == ErrorCode.INVALID_TIMESTAMP


async def test_inconsistent_max_timestamp_is_corrected() -> None:
    data = batch(KafkaRecord(b"k", b"v", NOW_MS), KafkaRecord(b"k", b"v", NOW_MS + 7))
    wrong = build_batch(parse_header_at(data)._replace(max_timestamp=-62_135_596_800_000), data[61:])
    assert await admit(wrong) == data


def relabel(data: bytes, attributes: int) -> bytes:
    """Returns the batch with different attributes and a valid checksum."""
    changed = bytearray(data)
    changed[22] = attributes
    changed[17:21] = google_crc32c.value(bytes(changed[21:])).to_bytes(4, "big")
    return bytes(changed)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize(("key", "value"), [(b"k", None), (bytes(300), bytes(9000))], ids=["short", "long"])
async def test_every_record_has_at_most_the_headers_that_librdkafka_reads(policy, key, value) -> None:
    def with_headers(count):
        return batch(KafkaRecord(b"k", b"v", NOW_MS), KafkaRecord(key, value, NOW_MS, [("", None)] * count))

    rules = settings(cleanup_policy=policy)
    largest = with_headers(HEADERS_MAX)
    assert await admit(largest, rules) == largest
    with pytest.raises(KafkaApiError, match="100001 headers in a record") as rejected:
        await admit(with_headers(HEADERS_MAX + 1), rules)
    assert rejected.value.code == ErrorCode.INVALID_RECORD


async def test_decoding_yields_between_records_with_many_headers() -> None:
    data = batch(*[KafkaRecord(b"k", b"v", NOW_MS, [("", None)] * 2000)] * 10)
    validation = asyncio.ensure_future(admit(data, settings(cleanup_policy="compact")))
    turns = 0
    while not validation.done():
        turns += 1
        await asyncio.sleep(0)
    assert validation.result() == data
    assert turns >= 10


@pytest.mark.parametrize("timestamp_delta", [0, 64, -5, 1 << 40])
@pytest.mark.parametrize(
    ("number", "delta"), [(0, 1), (1, 0), (1, -2), (2, 50), (70, 6), (70, 134), (70, -71), (8200, 8), (8200, 16_392)]
)
async def test_offset_deltas_must_be_consecutive(timestamp_delta, number, delta) -> None:
    record = KafkaRecord(None, b"v", NOW_MS)
    deltas = list(range(number + 2))
    header = parse_header_at(batch(*[record] * len(deltas)))

    def encode():
        return build_batch(header, b"".join(_encode_record(record, timestamp_delta, each) for each in deltas))

    assert await admit(encode()) == encode()
    deltas[number] = delta
    with pytest.raises(KafkaApiError, match=f"record {number} has the offset delta {delta}$") as rejected:
        await admit(encode())
    assert rejected.value.code == ErrorCode.INVALID_RECORD
