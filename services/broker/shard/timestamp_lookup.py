"""Record lookup by timestamp. The log finds the batch, and this module searches within it."""

import asyncio

from services.broker.wire.batch import parse_batch_header
from services.broker.wire.codec import MalformedMessage
from services.broker.wire.messages.records import MAX_TIMESTAMP
from services.broker.wire.records import decompress_payload, iter_record_spans, record_timestamp
from storage.log import Log

SEARCH_BYTES_MAX = 16 << 20
"""Maximum decompressed size of a batch whose records are searched for a timestamp."""
RECORDS_PER_YIELD = 2000


async def find_by_timestamp(log: Log, timestamp_ms: int) -> tuple[int, int]:
    """Returns the timestamp and offset of the first record at or after `timestamp_ms`, or (-1, -1).

    For an undecodable batch, returns its first offset. Raises LogCorrupted and OSError.
    """
    if timestamp_ms == MAX_TIMESTAMP:
        return await _find_max_timestamp(log)
    after = log.start
    while (batch := await log.find_batch_by_timestamp(timestamp_ms, after)) is not None:
        header = parse_batch_header(batch)
        try:
            for number, span in enumerate(
                iter_record_spans(decompress_payload(batch, header, SEARCH_BYTES_MAX), header), 1
            ):
                offset = header.base_offset + span.offset_delta
                if offset >= log.start and record_timestamp(header, span) >= timestamp_ms:
                    return record_timestamp(header, span), offset
                if not number % RECORDS_PER_YIELD:
                    await asyncio.sleep(0)
        except MalformedMessage:
            return header.max_timestamp, max(header.base_offset, log.start)
        after = header.base_offset + header.last_offset_delta + 1
    return -1, -1


async def _find_max_timestamp(log: Log) -> tuple[int, int]:
    found = -1, -1
    low = 0
    high = max(segment.timestamp_ms for segment in log.capture_state().segments)
    # Try the log's maximum first. It may belong to a deleted or compacted record; then bisect.
    timestamp_ms = high
    while low <= high:
        candidate = await find_by_timestamp(log, timestamp_ms)
        if candidate[1] < 0:
            high = timestamp_ms - 1
        else:
            found = candidate
            low = candidate[0] + 1
        timestamp_ms = (low + high + 1) // 2
    return found
