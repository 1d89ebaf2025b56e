"""The headers of version 2 record batches.

Format: https://kafka.apache.org/documentation/#recordbatch. The checksum covers everything after itself, so the base
offset and leader epoch, which precede it, can be set without recomputing it.
"""

import struct
from collections.abc import Iterator
from typing import NamedTuple

import google_crc32c

from services.broker.wire.codec import Buffer, MalformedMessage

HEADER = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES = HEADER.size
LENGTH_OFFSET = 12
"""The number of leading bytes of a record batch that its length field does not count."""
_CRC_OFFSET = 17
_MAX_TIMESTAMP_OFFSET = 35
CRC_START = 21
"""The byte offset of a record batch's attributes field, where the checksummed range starts."""
BATCH_PREFIX_BYTES = 16
"""Size of the base offset, length and leader epoch fields."""
_HEAD = struct.Struct(">qii")
_MAX_TIMESTAMP = struct.Struct(">q")
MAGIC = 2

COMPRESSION_MASK = 0x07
LOG_APPEND_TIME = 0x08
TRANSACTIONAL = 0x10
CONTROL = 0x20
DELETE_HORIZON = 0x40
"""The attribute flag for a batch whose base timestamp is when tombstones and markers expire (KIP-534)."""
NO_PRODUCER = -1
BATCH_BYTES_MAX = 14 << 20
"""Maximum size of a record batch, regardless of topic settings. A batch must fit in one shard command."""


class ChecksumMismatch(MalformedMessage):
    """A batch does not match its checksum. The producer may retry."""


class BatchHeader(NamedTuple):
    """A record batch header, with its fields in wire order."""

    base_offset: int
    length: int
    """The size of the batch in bytes, excluding the base offset and this length field."""
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def size(self) -> int:
        return self.length + LENGTH_OFFSET

    @property
    def compression(self) -> int:
        """The compression type, which may not be a valid `Compression`."""
        return self.attributes & COMPRESSION_MASK

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL)


def parse_header_at(data: Buffer, position: int = 0) -> BatchHeader:
    """Parses the header at `position`. Raises struct.error if the data is too short."""
    return BatchHeader(*HEADER.unpack_from(data, position))


def parse_batch_header(data: Buffer) -> BatchHeader:
    """Parses the header of `data`, which must be exactly one version 2 batch. Raises MalformedMessage."""
    if len(data) < HEADER_BYTES:
        raise MalformedMessage(f"a batch of {len(data)} bytes")
    header = parse_header_at(data)
    if header.magic != MAGIC or header.size != len(data):
        raise MalformedMessage(f"a batch of format {header.magic} and {header.size} bytes in {len(data)}")
    return header


def parse_produced_batch(data: memoryview) -> tuple[BatchHeader, bytes]:
    """Validates one produced batch and returns its header and record bytes. Raises MalformedMessage."""
    header = parse_batch_header(data)
    records = verified_record_bytes(data, header)
    if header.record_count < 1 or header.last_offset_delta != header.record_count - 1:
        raise MalformedMessage(f"{header.record_count} records, the last of which is number {header.last_offset_delta}")
    return header, records


def verified_record_bytes(data: Buffer, header: BatchHeader) -> bytes:
    """Verifies a batch's checksum and returns its possibly compressed records. Raises ChecksumMismatch."""
    records = bytes(data[HEADER_BYTES:])
    header_checksum = google_crc32c.value(bytes(data[CRC_START:HEADER_BYTES]))
    if google_crc32c.extend(header_checksum, records) != header.crc:
        raise ChecksumMismatch("the checksum is wrong")
    return records


def with_base_offset(
    data: memoryview, header: BatchHeader, base_offset: int, leader_epoch: int
) -> tuple[bytes, memoryview]:
    """Returns a record batch as a new prefix, with the base offset and leader epoch, and a view of the rest."""
    return _HEAD.pack(base_offset, header.length, leader_epoch), data[BATCH_PREFIX_BYTES:]


def with_max_timestamp(data: memoryview, attributes: int, max_timestamp_ms: int) -> bytes:
    """Returns a copy of the batch with new attributes and maximum timestamp. With LOG_APPEND_TIME, that timestamp
    applies to all records, which are themselves unchanged.
    """
    copy = bytearray(data)
    struct.pack_into(">h", copy, CRC_START, attributes)
    _MAX_TIMESTAMP.pack_into(copy, _MAX_TIMESTAMP_OFFSET, max_timestamp_ms)
    checksum = google_crc32c.value(bytes(memoryview(copy)[CRC_START:]))
    struct.pack_into(">I", copy, _CRC_OFFSET, checksum)
    return bytes(copy)


def iter_batches(data: Buffer) -> Iterator[tuple[BatchHeader, int]]:
    """Yields the header and position of each complete batch in `data`. A truncated last batch is skipped."""
    position = 0
    while position + HEADER_BYTES <= len(data):
        header = parse_header_at(data, position)
        if header.length < HEADER_BYTES - LENGTH_OFFSET or position + header.size > len(data):
            return
        yield header, position
        position += header.size
