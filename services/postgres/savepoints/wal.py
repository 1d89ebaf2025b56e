"""Finds the blocks that a range of the WAL writes to. The format is that of PostgreSQL's xlogrecord.h."""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from cluster.external.directory import read_server_file

RANGE_BYTES_MAX = 64 << 20
"""The longest range that is read. Beyond it, the server compares all tables sooner than Python parses the records."""
_PAGE_HEADER_BYTES = 24
_FIRST_PAGE_HEADER_BYTES = 40
_ALIGNMENT = 8
_RECORD = struct.Struct("=I12xBB6x")
"""A record's length, flags and resource manager."""
_BLOCK = struct.Struct("=xB2x")
_IMAGE = struct.Struct("=4xB")
_LOCATOR = struct.Struct("=4xII")
_BLOCK_NUMBER = struct.Struct("=I")
_BLOCK_ID_MAX = 32
_SAME_FILE = 0x80
_HAS_IMAGE = 0x10
_HAS_HOLE = 0x01
_HOLE_LENGTH_BYTES = 2
_OPERATION_MASK = 0x70
_SWITCH = (0, 0x40)
"""The resource manager and operation of the record that ends a segment early."""
_WRITES = {
    (9, 0x50),  # Heap2: MULTI_INSERT
    (10, 0x00),  # Heap: INSERT
    (10, 0x10),  # Heap: DELETE
    (10, 0x20),  # Heap: UPDATE
    (10, 0x40),  # Heap: HOT_UPDATE
    (15, 0x00),  # Sequence: LOG
}
"""The records that change rows. Pruning, freezing, row locks and in-place updates of statistics are not among them."""


class RelationFile(NamedTuple):
    """The storage of a relation, which TRUNCATE replaces."""

    database: int
    """The OID of the database, or 0 for a catalog that all databases share."""
    number: int


UNLOGGED = RelationFile(0, 0)
"""Stands for the files of all relations whose writes the WAL does not show."""


@dataclass(frozen=True)
class Wal:
    """The WAL files of a server."""

    directory: Path
    major: int
    timeline: int
    segment_bytes: int
    page_bytes: int

    def written_blocks(self, start: int, end: int) -> dict[RelationFile, set[int]] | None:
        """Returns the blocks whose rows change between two flushed positions, or None if the range is not available."""
        if not 0 <= end - start <= RANGE_BYTES_MAX:
            return None
        files: dict[RelationFile, set[int]] = {}
        data = bytearray()
        for part in self._read_segments(start, end):
            if part is None:
                return None
            data += part
            at = 0
            while at + _RECORD.size <= len(data):
                length, flags, manager = _RECORD.unpack_from(data, at)
                kind = (manager, flags & _OPERATION_MASK)
                if length < _RECORD.size:
                    return None
                if at + length > len(data):  # The record continues in the next segment.
                    break
                if kind in _WRITES:
                    for file, block in self._blocks(data, at + _RECORD.size):
                        files.setdefault(file, set()).add(block)
                if kind == _SWITCH:
                    at = len(data)
                else:
                    at += length + -length % _ALIGNMENT
            del data[:at]
        return files

    def _read_segments(self, start: int, end: int) -> Iterator[bytes | None]:
        """Yields the range's part of each segment without the page headers, or None for a removed segment."""
        while start < end:
            segment, offset = divmod(start, self.segment_bytes)
            high, low = divmod(segment, (1 << 32) // self.segment_bytes)
            size = min(end - start, self.segment_bytes - offset)
            data = read_server_file(self.directory / f"{self.timeline:08X}{high:08X}{low:08X}", size, offset)
            bodies = []
            for page in range(offset - offset % self.page_bytes, offset + size, self.page_bytes):
                header_bytes = _PAGE_HEADER_BYTES if page else _FIRST_PAGE_HEADER_BYTES
                body_start = max(page + header_bytes - offset, 0)
                bodies.append(data[body_start : page + self.page_bytes - offset])
            yield b"".join(bodies) if len(data) == size else None
            start += size

    def _blocks(self, data: bytearray, at: int) -> Iterator[tuple[RelationFile, int]]:
        """Yields the block references that start at an offset. The header of the record's main data follows them."""
        file = UNLOGGED  # The first reference always names its file.
        while data[at] <= _BLOCK_ID_MAX:
            (block_flags,) = _BLOCK.unpack_from(data, at)
            at += _BLOCK.size
            if block_flags & _HAS_IMAGE:
                (image_flags,) = _IMAGE.unpack_from(data, at)
                at += _IMAGE.size
                compression_flags = 0x1C if self.major >= 15 else 0x02
                if image_flags & _HAS_HOLE and image_flags & compression_flags:
                    at += _HOLE_LENGTH_BYTES
            if not block_flags & _SAME_FILE:
                file = RelationFile(*_LOCATOR.unpack_from(data, at))
                at += _LOCATOR.size
            yield file, _BLOCK_NUMBER.unpack_from(data, at)[0]
            at += _BLOCK_NUMBER.size
