"""The sparse index of a segment, which maps offsets and timestamps to file positions.

    file: magic 8, size u64, sum u32, timestamp i64, entries u32, three columns of i64, CRC32C of the preceding bytes

Each entry points to the first batch that starts at least INTERVAL_BYTES after the previous entry. The batch that
contains an offset therefore starts less than INTERVAL_BYTES after the entry found for it.

The file is written when the segment is sealed, and periodically before that. It is never synced, so it may be torn,
missing or stale. The part of the segment that it does not cover is scanned.
"""

import struct
from array import array
from bisect import bisect_left, bisect_right

import google_crc32c

from storage.log.segment import EMPTY_EXTENT, SegmentExtent

INTERVAL_BYTES = 32 << 10
_MAGIC = b"ORRLIDX1"
_HEADER = struct.Struct("<8sQIqI")
_CRC = struct.Struct("<I")
_COLUMN_ITEM_BYTES = 8


class SparseIndex:
    """A segment's sparse index of offsets, file positions and timestamps, as parallel arrays in file order."""

    __slots__ = ("next_position", "offsets", "positions", "timestamps")

    def __init__(self) -> None:
        self.offsets = array("q")
        self.positions = array("q")
        self.timestamps = array("q")
        """The maximum timestamp of all batches before each entry, or -1 if there are none."""
        self.next_position = 0
        """The file position at or after which the next record batch gets an index entry."""

    def add(self, first_offset: int, position: int, timestamp_before_ms: int) -> None:
        """Adds an index entry for a record batch, whose file position must be at least `next_position`."""
        self.offsets.append(first_offset)
        self.positions.append(position)
        self.timestamps.append(timestamp_before_ms)
        self.next_position = position + INTERVAL_BYTES

    def extend(self, other: "SparseIndex") -> None:
        """Appends the entries of an index that covers the following part of the segment."""
        self.offsets += other.offsets
        self.positions += other.positions
        self.timestamps += other.timestamps
        self.next_position = max(self.next_position, other.next_position)

    @property
    def size_bytes(self) -> int:
        return 3 * _COLUMN_ITEM_BYTES * len(self.positions)

    def find(self, offset: int) -> tuple[int, int]:
        """Returns the offset and position from which to scan for the batch that contains `offset`."""
        number = max(0, bisect_right(self.offsets, offset) - 1)
        return self.offsets[number], self.positions[number]

    def scan_start_for_timestamp(self, timestamp_ms: int) -> int:
        """Returns the offset from which to scan for the first batch with a timestamp at or after `timestamp_ms`."""
        return self.offsets[max(0, bisect_left(self.timestamps, timestamp_ms) - 1)]

    def encode(self, extent: SegmentExtent) -> bytes:
        """Encodes the index file, omitting entries at or beyond `extent.size_bytes` in the segment."""
        count = bisect_left(self.positions, extent.size_bytes)
        columns = (column[:count].tobytes() for column in (self.offsets, self.positions, self.timestamps))
        body = b"".join((_HEADER.pack(_MAGIC, *extent, count), *columns))
        return body + _CRC.pack(google_crc32c.value(body))

    @staticmethod
    def decode(data: bytes) -> "tuple[SparseIndex, SegmentExtent]":
        """Decodes an index file into the index and the segment extent it covers, both empty if the file is invalid."""
        index = SparseIndex()
        if len(data) < _HEADER.size + _CRC.size or google_crc32c.value(data[:-4]) != _CRC.unpack(data[-4:])[0]:
            return index, EMPTY_EXTENT
        magic, *extent, count = _HEADER.unpack_from(data)
        column_bytes = count * _COLUMN_ITEM_BYTES
        if magic != _MAGIC or not count or len(data) != _HEADER.size + 3 * column_bytes + _CRC.size:
            return index, EMPTY_EXTENT
        for number, column in enumerate((index.offsets, index.positions, index.timestamps)):
            start = _HEADER.size + number * column_bytes
            column.frombytes(data[start : start + column_bytes])
        return index, SegmentExtent(*extent)
