"""Test record batches with Kafka version 2 headers, and the framing that a log store needs to read them."""

import struct
from contextlib import AbstractContextManager, ExitStack
from unittest.mock import patch

import google_crc32c

from storage import open_files
from storage.log import BatchHeader, Log, index, log, reading, tail, writer

_HEAD = struct.Struct(">qiibIhiqq")
HEAD_BYTES = 61
_CHECKED_FROM = 21


def batch(first_offset: int, count: int, timestamp_ms: int, payload: bytes) -> bytes:
    """Returns a batch of `count` records whose maximum timestamp is `timestamp_ms`."""
    checked = struct.pack(">hiqqqhii", 0, count - 1, timestamp_ms, timestamp_ms, -1, -1, -1, count) + payload
    length = _CHECKED_FROM - 12 + len(checked)
    return struct.pack(">qiibI", first_offset, length, 0, 2, google_crc32c.value(checked)) + checked


class KafkaFraming:
    header_bytes = HEAD_BYTES

    def parse_header(self, data: bytes, position: int) -> BatchHeader | None:
        if position + HEAD_BYTES > len(data):
            return None
        first_offset, length, _, magic, _, _, delta, _, timestamp_ms = _HEAD.unpack_from(data, position)
        if magic != 2 or length < HEAD_BYTES - 12 or delta < 0 or first_offset < 0:
            return None
        return BatchHeader(12 + length, first_offset, first_offset + delta, timestamp_ms)

    def is_intact(self, data: bytes, position: int, size_bytes: int) -> bool:
        (checksum,) = struct.unpack_from(">I", data, position + 17)
        return bool(google_crc32c.value(data[position + _CHECKED_FROM : position + size_bytes]) == checksum)


def batches(data: bytes) -> list[bytes]:
    """Splits `data` into batches. Raises AssertionError if a batch is truncated or corrupt."""
    framing = KafkaFraming()
    found: list[bytes] = []
    at = 0
    while at < len(data):
        head = framing.parse_header(data, at)
        assert head is not None
        assert at + head.size_bytes <= len(data)
        assert framing.is_intact(data, at, head.size_bytes)
        found.append(data[at : at + head.size_bytes])
        at += head.size_bytes
    return found


async def read_all(log: Log) -> list[bytes]:
    found: list[bytes] = []
    offset = log.start
    while offset < log.end:
        new = batches(b"".join(await log.read(offset, 700, log.end)))
        assert new
        found += new
        head = KafkaFraming().parse_header(new[-1], 0)
        assert head is not None
        offset = head.last_offset + 1
    return found


def small_limits() -> AbstractContextManager[object]:
    """Lowers the limits so that short histories exercise the same paths as long ones."""
    limits = ExitStack()
    for module, name, value in (
        (index, "INTERVAL_BYTES", 400),
        (reading, "INTERVAL_BYTES", 400),
        (reading, "SCAN_BYTES", 700),
        (reading, "BATCHES_PER_YIELD", 3),
        (writer, "WRITE_BYTES_MAX", 600),
        (writer, "YIELD_BYTES", 300),
        (open_files, "WRITE_NOW_BYTES_MAX", 250),
        (log, "TIMESTAMP_SCAN_BYTES", 300),
        (log, "SAVE_INDEX_BYTES", 300),
        (tail, "_COMPACT_MIN", 3),
    ):
        limits.enter_context(patch.object(module, name, value))
    return limits
