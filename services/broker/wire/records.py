"""The records inside a version 2 batch, for validation, compaction, timestamp lookups and clients.

    batch = encode_batch([KafkaRecord(b"key", b"value", timestamp=now_ms)], compression=Compression.ZSTD)
    for record in decode_batch(batch): ...

Format: https://kafka.apache.org/documentation/#record. Integers are zigzag varints, relative to the batch's values.
"""

import struct
from collections.abc import Container, Iterator, Sequence
from itertools import repeat
from typing import NamedTuple

import google_crc32c
import msgspec

from services.broker.wire.batch import (
    CONTROL,
    CRC_START,
    HEADER,
    HEADER_BYTES,
    LENGTH_OFFSET,
    LOG_APPEND_TIME,
    MAGIC,
    NO_PRODUCER,
    TRANSACTIONAL,
    BatchHeader,
    parse_batch_header,
    verified_record_bytes,
)
from services.broker.wire.codec import Buffer, MalformedMessage
from services.broker.wire.compression import DECOMPRESSED_BYTES_MAX, Compression, compress, decompress

RECORD_BYTES_MIN = 7
"""The minimum size of an encoded record: six one-byte varints and the attributes byte."""
ZIGZAG_LENGTH_MIN = 2 * (RECORD_BYTES_MIN - 1)
"""The zigzag encoding of the smallest valid record length, which does not count the length field itself."""
RECORDS_MAX = 1_000_000
"""Maximum records per batch. Each uses several hundred bytes of memory, but may compress to almost nothing."""
HEADERS_MAX = 100_000
"""Maximum headers per produced record. librdkafka returns a record that has more without any headers."""
_VARINT_BITS_MAX = 70
_ONE_BYTE_VARINTS = tuple((value * 2).to_bytes() for value in range(64))
_NULL_LENGTH = b"\x01"
"""The varint -1."""


class KafkaRecord(NamedTuple):
    """A record as clients see it."""

    key: bytes | None
    value: bytes | None
    timestamp: int = -1
    headers: Sequence[tuple[str, bytes | None]] = ()
    offset: int = -1
    """The offset in the partition, or -1 before the record is appended."""


class RecordSpan(msgspec.Struct, gc=False):
    """The location of a record in its batch's decompressed payload. A copy of that range is a valid record."""

    start: int
    end: int
    timestamp_delta: int
    offset_delta: int
    key: bytes | None
    value_start: int
    value_bytes: int
    """The length of the record's value in bytes, or -1 for a null value."""


def decode_batch(data: Buffer, bytes_max: int = DECOMPRESSED_BYTES_MAX) -> list[KafkaRecord]:
    """Decodes one complete batch. Raises MalformedMessage, or ChecksumMismatch if it is corrupt."""
    header = parse_batch_header(data)
    payload = decompress(header.compression, verified_record_bytes(data, header), bytes_max)
    return list(decode_records(payload, header))


def decode_records(payload: bytes, header: BatchHeader) -> Iterator[KafkaRecord]:
    """Yields the records in `payload`. Raises MalformedMessage on reaching an invalid one."""
    for span in iter_record_spans(payload, header):
        yield KafkaRecord(
            span.key,
            None if span.value_bytes < 0 else payload[span.value_start : span.value_start + span.value_bytes],
            record_timestamp(header, span),
            decode_headers(payload, span),
            header.base_offset + span.offset_delta,
        )


def decode_selected_records(
    data: Buffer, offsets: Container[int], first_offset: int, last_offset: int
) -> Iterator[KafkaRecord]:
    """Yields the records of a batch that are at `offsets`, which range from `first_offset` to `last_offset`. Raises as
    `decode_batch`.
    """
    header = parse_batch_header(data)
    payload = decompress(header.compression, verified_record_bytes(data, header), DECOMPRESSED_BYTES_MAX)
    # A record's position in the batch follows from its offset, unless compaction has removed records.
    is_dense = header.record_count == header.last_offset_delta + 1
    skipped = 0
    if is_dense:
        skipped = min(max(0, first_offset - header.base_offset), header.record_count)
    for span in iter_record_spans(payload, header, skipped):
        offset = header.base_offset + span.offset_delta
        if offset in offsets:
            value = None if span.value_bytes < 0 else payload[span.value_start : span.value_start + span.value_bytes]
            yield KafkaRecord(span.key, value, record_timestamp(header, span), decode_headers(payload, span), offset)
        if offset >= last_offset:
            return


def encode_batch(
    records: Sequence[KafkaRecord],
    *,
    compression: Compression = Compression.NONE,
    producer_id: int = NO_PRODUCER,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    is_transactional: bool = False,
    is_control: bool = False,
) -> bytes:
    """Encodes a batch as a producer sends it, with offsets from 0. `records` must not be empty."""
    base_timestamp = records[0].timestamp
    payload = bytearray()
    for number, record in enumerate(records):
        payload += _encode_record(record, record.timestamp - base_timestamp, number)
    attributes = int(compression)
    if is_transactional:
        attributes |= TRANSACTIONAL
    if is_control:
        attributes |= CONTROL
    header = BatchHeader(
        base_offset=0,
        length=0,
        leader_epoch=-1,
        magic=MAGIC,
        crc=0,
        attributes=attributes,
        last_offset_delta=len(records) - 1,
        base_timestamp=base_timestamp,
        max_timestamp=max(record.timestamp for record in records),
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
        record_count=len(records),
    )
    return build_batch(header, bytes(payload))


def build_transaction_marker(
    producer_id: int, producer_epoch: int, committed: bool, coordinator_epoch: int, now_ms: int
) -> bytes:
    """Returns a transaction marker batch: https://kafka.apache.org/documentation/#controlbatch."""
    version = 0
    key = struct.pack(">hh", version, committed)
    value = struct.pack(">hi", version, coordinator_epoch)
    record = KafkaRecord(key, value, now_ms)
    return encode_batch(
        [record], producer_id=producer_id, producer_epoch=producer_epoch, is_transactional=True, is_control=True
    )


def build_batch(header: BatchHeader, payload: bytes) -> bytes:
    """Compresses `payload` and returns a batch with `header`, setting its length and checksum."""
    body = compress(header.compression, payload)
    header = header._replace(length=HEADER_BYTES - LENGTH_OFFSET + len(body))
    header_checksum = google_crc32c.value(HEADER.pack(*header)[CRC_START:])
    checksum = google_crc32c.extend(header_checksum, body)
    return HEADER.pack(*header._replace(crc=checksum)) + body


def decompress_payload(data: Buffer, header: BatchHeader, bytes_max: int = DECOMPRESSED_BYTES_MAX) -> bytes:
    """Returns the decompressed records of a batch. Raises MalformedMessage."""
    return decompress(header.compression, memoryview(data)[HEADER_BYTES:], bytes_max)


def record_timestamp(header: BatchHeader, span: RecordSpan) -> int:
    """Returns the record's create time or, if its batch uses log append time, that time."""
    if header.attributes & LOG_APPEND_TIME:
        return header.max_timestamp
    # Clamp to the batch's maximum, so that the timestamp agrees with the time index and fits in 64 bits.
    return min(header.base_timestamp + span.timestamp_delta, header.max_timestamp)


def iter_record_spans(payload: bytes, header: BatchHeader, skipped: int = 0) -> Iterator[RecordSpan]:
    """Yields the location of each record in `payload` after the first `skipped`. Raises MalformedMessage on reaching an
    invalid one.
    """
    size = len(payload)
    count = header.record_count
    last_delta = -1
    if not 0 <= count * RECORD_BYTES_MIN <= size or count > RECORDS_MAX:
        raise MalformedMessage(f"{count} records in {size} bytes")
    position = skip_records(payload, 0, skipped) if skipped else 0
    try:
        for _ in range(count - skipped):
            start = position
            length, position = _decode_varint(payload, position)
            end = position + length
            timestamp_delta, position = _decode_varint(payload, position + 1)
            offset_delta, position = _decode_varint(payload, position)
            key_bytes, position = _decode_varint(payload, position)
            key = None
            if key_bytes >= 0:
                key = payload[position : position + key_bytes]
                position += key_bytes
            value_bytes, value_start = _decode_varint(payload, position)
            value_end = value_start + value_bytes if value_bytes > 0 else value_start
            if value_end >= end or end > size or value_bytes < -1 or key_bytes < -1:
                raise MalformedMessage(f"a record at {start} does not fit into its {length} bytes")
            if not last_delta < offset_delta <= header.last_offset_delta:
                raise MalformedMessage(f"offset {offset_delta} after {last_delta}, of {header.last_offset_delta}")
            last_delta = offset_delta
            yield RecordSpan(start, end, timestamp_delta, offset_delta, key, value_start, value_bytes)
            position = end
    except IndexError as error:
        raise MalformedMessage(f"the last record is truncated after {size} bytes") from error
    if position != size:
        raise MalformedMessage(f"{size - position} trailing bytes after {count} records")


def rebase_timestamp(payload: bytes, span: RecordSpan, by_ms: int) -> bytes:
    """Re-encodes a record for a batch whose base timestamp is `by_ms` later."""
    _, position = _decode_varint(payload, span.start)
    _, rest = _decode_varint(payload, position + 1)
    body = b"\0" + _encode_varint(span.timestamp_delta - by_ms) + payload[rest : span.end]
    return _encode_varint(len(body)) + body


def _encode_record(record: KafkaRecord, timestamp_delta: int, offset_delta: int) -> bytes:
    key, value, _, headers, _ = record
    parts = [
        b"\0",
        _encode_varint(timestamp_delta),
        _encode_varint(offset_delta),
        _NULL_LENGTH if key is None else _encode_varint(len(key)),
        key or b"",
        _NULL_LENGTH if value is None else _encode_varint(len(value)),
        value or b"",
        _encode_varint(len(headers)),
    ]
    for name, value in headers:
        parts += (*_encode_length_prefixed(name.encode()), *_encode_length_prefixed(value))
    body = b"".join(parts)
    return _encode_varint(len(body)) + body


def skip_records(payload: bytes, position: int, count: int) -> int:
    """Returns the position after `count` records, reading only their lengths. Raises MalformedMessage."""
    length_bits = 0  # The bitwise OR of all zigzag lengths. Its lowest bit is set if any length is negative.
    try:
        for _ in repeat(None, count):
            # The zigzag length usually takes one or two bytes, so decode it inline.
            zigzag_length = payload[position]
            if zigzag_length < 0x80:
                position += 1
            elif (byte := payload[position + 1]) < 0x80:
                zigzag_length += (byte << 7) - 0x80
                position += 2
            else:
                length, position = _decode_varint(payload, position)
                zigzag_length = 2 * length
            if zigzag_length < ZIGZAG_LENGTH_MIN:
                break
            length_bits |= zigzag_length
            position += zigzag_length >> 1
        else:
            if not length_bits & 1:
                return position
    except IndexError as error:
        raise MalformedMessage(f"{len(payload)} bytes end before the last of the records") from error
    raise MalformedMessage("a record of an impossible length")


def verify_produced_records(payload: bytes, position: int, first: int, count: int) -> int:
    """Returns the position after `count` records, whose offset deltas must be consecutive from `first`.

    It also verifies their lengths and header counts, but does not decode them. Raises MalformedMessage.
    """
    try:
        # The zigzag encoding of a non-negative number is twice that number.
        for expected_zigzag_delta in range(2 * first, 2 * (first + count), 2):
            # The length and both deltas usually take one or two bytes, so decode them inline.
            zigzag_length = payload[position]
            if zigzag_length < 0x80:
                position += 1
            elif (byte := payload[position + 1]) < 0x80:
                zigzag_length += (byte << 7) - 0x80
                position += 2
            else:
                length, position = _decode_varint(payload, position)
                zigzag_length = 2 * length
                if length > 2 * HEADERS_MAX:  # Each header takes at least two bytes.
                    headers = _count_headers(payload, position)
                    if headers > HEADERS_MAX:
                        raise MalformedMessage(f"{headers} headers in a record; the maximum is {HEADERS_MAX}")
            if zigzag_length < ZIGZAG_LENGTH_MIN or zigzag_length & 1:
                raise MalformedMessage("a record of an impossible length")
            # Skip the attributes byte and the timestamp delta to reach the offset delta.
            if payload[position + 1] < 0x80:
                delta_start = position + 2
            elif payload[position + 2] < 0x80:
                delta_start = position + 3
            else:
                _, delta_start = _decode_varint(payload, position + 1)
            zigzag_delta = payload[delta_start]
            if zigzag_delta >= 0x80:
                byte = payload[delta_start + 1]
                if byte < 0x80:
                    zigzag_delta += (byte << 7) - 0x80
                else:
                    delta, _ = _decode_varint(payload, delta_start)
                    zigzag_delta = 2 * delta
            if zigzag_delta != expected_zigzag_delta:
                delta, _ = _decode_varint(payload, delta_start)
                raise MalformedMessage(f"record {expected_zigzag_delta >> 1} has the offset delta {delta}")
            position += zigzag_length >> 1
    except IndexError as error:
        raise MalformedMessage(f"{len(payload)} bytes end before the last of the records") from error
    return position


def _count_headers(payload: bytes, position: int) -> int:
    """Returns the header count of the record whose attributes are at `position`. Raises IndexError."""
    _, position = _decode_varint(payload, position + 1)
    _, position = _decode_varint(payload, position)
    for _field in ("key", "value"):
        length, position = _decode_varint(payload, position)
        position += max(0, length)
    return _decode_varint(payload, position)[0]


def decode_headers(payload: bytes, span: RecordSpan) -> list[tuple[str, bytes | None]]:
    """Decodes the headers of a record. Raises MalformedMessage."""
    headers: list[tuple[str, bytes | None]] = []
    start = span.value_start + span.value_bytes if span.value_bytes > 0 else span.value_start
    try:
        if start + 1 == span.end and not payload[start]:
            return headers
        count, position = _decode_varint(payload, start)
        if not 0 <= count * 2 <= span.end - position:
            raise MalformedMessage(f"{count} headers in a record of {span.end - span.start} bytes")
        for _ in range(count):
            name, position = _read_nullable_bytes(payload, position, span.end)
            value, position = _read_nullable_bytes(payload, position, span.end)
            if name is None:
                raise MalformedMessage("a header without a name")
            headers.append((name.decode(), value))
    except (IndexError, UnicodeDecodeError) as error:
        raise MalformedMessage(f"the headers of a record: {error}") from error
    if position != span.end:
        raise MalformedMessage(f"{span.end - position} trailing bytes after the headers of a record")
    return headers


def _read_nullable_bytes(payload: bytes, position: int, end: int) -> tuple[bytes | None, int]:
    length, position = _decode_varint(payload, position)
    if length == -1:
        return None, position
    if not 0 <= length <= end - position:
        raise MalformedMessage(f"{length} bytes at {position}, of {end}")
    return payload[position : position + length], position + length


def _encode_length_prefixed(data: bytes | None) -> tuple[bytes, bytes]:
    return (_NULL_LENGTH, b"") if data is None else (_encode_varint(len(data)), data)


def _encode_varint(value: int) -> bytes:
    if 0 <= value < 64:
        return _ONE_BYTE_VARINTS[value]
    if 0 <= value < 8192:
        # The two-byte case: the low 7 bits of the zigzag value with the continuation bit, then the other bits.
        first_byte = (value * 2 & 0x7F) | 0x80
        second_byte = value >> 6
        return (second_byte << 8 | first_byte).to_bytes(2, "little")
    value = value * 2 if value >= 0 else -value * 2 - 1
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _decode_varint(data: bytes, position: int) -> tuple[int, int]:
    """Decodes a zigzag varint. Returns it and the next position. Raises IndexError."""
    byte = data[position]
    position += 1
    if byte < 0x80:
        return (byte >> 1) ^ -(byte & 1), position
    value = byte & 0x7F
    shift = 7
    while byte >= 0x80:
        if shift >= _VARINT_BITS_MAX:
            raise MalformedMessage("a number of more than ten bytes")
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        shift += 7
    return (value >> 1) ^ -(value & 1), position
