"""Validation of produced batches. A batch that consumers cannot decode would block them permanently, so it is rejected
before it is acknowledged.

Every batch's checksum, record count, offset deltas and header counts are verified. Only the first record is fully
decoded, because a faulty encoder fails from the start. All are decoded if the topic has rules for keys or timestamps.
"""

import asyncio

from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.topics.settings import TopicSettings
from services.broker.wire.batch import (
    BATCH_BYTES_MAX,
    HEADER_BYTES,
    LOG_APPEND_TIME,
    NO_PRODUCER,
    BatchHeader,
    ChecksumMismatch,
    parse_header_at,
    parse_produced_batch,
    with_max_timestamp,
)
from services.broker.wire.codec import Buffer, MalformedMessage
from services.broker.wire.compression import BatchDecompressor, Compression, DecompressedTooLarge
from services.broker.wire.records import RECORDS_MAX, decode_headers, iter_record_spans, verify_produced_records

DECODED_ITEMS_PER_YIELD = 2000
"""Number of records and headers to decode between yields to the event loop."""
COUNTED_RECORDS_PER_YIELD = 20_000
"""Number of records to count, without decoding, between yields to the event loop. Most batches have fewer."""
NO_TIMESTAMP = -1


class BatchValidator:
    """Validates produced batches."""

    def __init__(self) -> None:
        self._unpacker = BatchDecompressor()

    async def validate(self, data: Buffer | None, settings: TopicSettings, now_ms: int) -> memoryview:
        """Validates a batch and returns it in the form to append. Raises KafkaApiError."""
        batch = memoryview(data or b"")
        size_max = min(settings.max_message_bytes, BATCH_BYTES_MAX)
        if len(batch) > size_max:
            raise _too_large_error(f"a batch of {len(batch)} bytes exceeds the topic's limit of {size_max}")
        try:
            if len(batch) == HEADER_BYTES and (size := parse_header_at(batch).size) > HEADER_BYTES:
                # The records were discarded on receipt: see `api/oversized_produce.py`.
                raise _too_large_error(f"a batch of {size} bytes makes the request too large")
            header, records = parse_produced_batch(batch)
            if header.is_control or (header.is_transactional and header.producer_id == NO_PRODUCER):
                raise MalformedMessage("producers cannot write control records, and transactions need a producer ID")
            if header.record_count > RECORDS_MAX:
                raise _too_large_error(f"{header.record_count} records in a batch; the maximum is {RECORDS_MAX}")
            if header.compression > max(Compression):
                reason = f"unknown compression type {header.compression}"
                raise KafkaApiError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, reason)
            payload = await self._unpacker.decompress(header.compression, records)
            greatest_ms = await _check_records(payload, header, settings, now_ms)
        except ChecksumMismatch as error:
            raise KafkaApiError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error
        except DecompressedTooLarge as error:
            raise _too_large_error(str(error)) from error
        except MalformedMessage as error:
            raise KafkaApiError(ErrorCode.INVALID_RECORD, f"invalid batch: {error}") from error
        if settings.log_append_time:
            return memoryview(with_max_timestamp(batch, header.attributes | LOG_APPEND_TIME, now_ms))
        if greatest_ms != header.max_timestamp:
            return memoryview(with_max_timestamp(batch, header.attributes, greatest_ms))
        return batch


def _too_large_error(reason: str) -> KafkaApiError:
    """Returns MESSAGE_TOO_LARGE, which makes producers split the batch and retry."""
    return KafkaApiError(ErrorCode.MESSAGE_TOO_LARGE, reason)


def check_record(settings: TopicSettings, key: bytes | None, timestamp_ms: int, now_ms: int) -> None:
    """Raises KafkaApiError for a record that the topic's configuration does not allow."""
    if key is None and settings.compacts:
        raise KafkaApiError(ErrorCode.INVALID_RECORD, "records in a compacted topic must have a key")
    if settings.log_append_time or timestamp_ms == NO_TIMESTAMP:
        return
    first_ms = now_ms - settings.timestamp_before_max_ms
    last_ms = now_ms + settings.timestamp_after_max_ms
    if not first_ms <= timestamp_ms <= last_ms:
        reason = f"record timestamp {timestamp_ms} is outside the allowed range {first_ms} to {last_ms}"
        raise KafkaApiError(ErrorCode.INVALID_TIMESTAMP, reason)


async def _check_records(payload: bytes, header: BatchHeader, settings: TopicSettings, now_ms: int) -> int:
    """Validates the records and returns their maximum timestamp. Raises KafkaApiError and MalformedMessage."""
    position = 0
    for first in range(0, header.record_count, COUNTED_RECORDS_PER_YIELD):
        if first:
            await asyncio.sleep(0)
        count = min(COUNTED_RECORDS_PER_YIELD, header.record_count - first)
        position = verify_produced_records(payload, position, first, count)
    if position != len(payload):
        raise MalformedMessage(f"{len(payload) - position} trailing bytes after {header.record_count} records")
    # With inconsistent header timestamps, records would expire too early or be missed by time lookups.
    if settings.compacts or settings.validates_timestamps or header.max_timestamp < header.base_timestamp:
        greatest_ms = NO_TIMESTAMP
        items = 0
        for span in iter_record_spans(payload, header):
            items += 1 + len(decode_headers(payload, span))
            timestamp_ms = header.base_timestamp + span.timestamp_delta
            check_record(settings, span.key, timestamp_ms, now_ms)
            greatest_ms = max(greatest_ms, timestamp_ms)
            if items >= DECODED_ITEMS_PER_YIELD:
                items = 0
                await asyncio.sleep(0)
        return greatest_ms
    decode_headers(payload, next(iter_record_spans(payload, header)))
    return header.max_timestamp
