"""Scans a volume's record headers, and distinguishes torn writes from corruption.

A crash leaves unsynced records complete or partial, in any order. They can lie only after the highest durable offset
that any surviving header records. Invalid data before that offset is corruption.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from runtime import File
from storage.volume.needle import (
    HEADER_BYTES,
    NEEDLE,
    RECORD_MAGIC,
    NeedleRecord,
    data_offset,
    decode_record,
    find_corrupt_block,
    find_magic,
)

READ_BYTES_MAX = 1 << 20
READ_BYTES_MIN = 4 << 10
"""Number of bytes read to fetch one record header when records are large enough to be read individually."""
LONG_RECORD_BYTES = 16 << 10
"""The mean record size in bytes above which a volume scan reads each record header separately."""


@dataclass(slots=True)
class ScanResult:
    """The result of scanning a volume file: the end of the valid data, and the torn and damaged ranges."""

    end: int
    """The offset in the volume file at which the last valid record ends."""
    synced: int
    """The offset up to which the records prove a successful sync."""
    torn: list[tuple[int, int]] = field(default_factory=list)
    """The byte ranges of the volume file that contain only torn writes."""
    damaged: list[tuple[int, int]] = field(default_factory=list)
    """The byte ranges of the volume file that were synced but are now unreadable."""


async def scan_records(
    file: File, volume_id: bytes, start: int, size: int, add: Callable[[int, NeedleRecord], object]
) -> ScanResult:
    """Calls `add` with the offset and header of each record from `start`, a record boundary. Raises OSError."""
    invalid_ranges: list[tuple[int, int]] = []
    # The offset and header of each record that no later header proves to be synced. Its data may be torn.
    unconfirmed: list[tuple[int, NeedleRecord]] = []
    synced = position = end = start
    read_bytes = READ_BYTES_MAX
    while position + HEADER_BYTES <= size:
        data = await file.pread(read_bytes, position)
        at = count = 0
        while (record := decode_record(data, at, volume_id, position + at)) is not None:
            if position + at + record.size_bytes > size:
                break
            if record.synced > synced:
                synced = record.synced
                for offset, earlier in unconfirmed:
                    if offset < synced:
                        add(offset, earlier)
                unconfirmed = [(offset, earlier) for offset, earlier in unconfirmed if offset >= synced]
            unconfirmed.append((position + at, record))
            at += record.size_bytes
            count += 1
        position += at
        end = position
        # Unless the next header merely extends beyond `data`, the loop above has stopped at an invalid record.
        is_invalid = at + HEADER_BYTES <= len(data) or not count
        if is_invalid:
            next_position = await _find_next_record(file, volume_id, position + 1, size)
            if next_position is None:
                break
            invalid_ranges.append((position, next_position))
            position = next_position
        has_long_records = count > 0 and at > count * LONG_RECORD_BYTES
        read_bytes = READ_BYTES_MIN if has_long_records else READ_BYTES_MAX
    for offset, record in unconfirmed:
        is_complete = True
        if record.kind == NEEDLE:
            is_complete = await _is_intact(file, offset, record)
        if is_complete:
            add(offset, record)
        else:
            invalid_ranges.append((offset, offset + record.size_bytes))
    return _classify_ranges(invalid_ranges, end, synced)


def _classify_ranges(invalid_ranges: list[tuple[int, int]], end: int, synced: int) -> ScanResult:
    """Separates damaged ranges from torn ones, and moves `end` before the torn ranges that end the volume."""
    result = ScanResult(end, synced)
    for range_start, range_end in sorted(invalid_ranges):
        if range_start < synced:
            result.damaged.append((range_start, range_end))
        else:
            result.torn.append((range_start, range_end))
    while result.torn:
        range_start, range_end = result.torn[-1]
        if range_end != result.end:
            break
        result.torn.pop()
        result.end = range_start
    return result


async def _find_next_record(file: File, volume_id: bytes, start: int, size: int) -> int | None:
    """Returns the offset of the next valid record at or after `start`, or None."""
    while start < size:
        data = await file.pread(READ_BYTES_MAX, start)
        for position in find_magic(data):
            head = data[position : position + HEADER_BYTES]
            if len(head) < HEADER_BYTES:
                head = await file.pread(HEADER_BYTES, start + position)
            record = decode_record(head, 0, volume_id, start + position)
            if record is not None and start + position + record.size_bytes <= size:
                return start + position
        if len(data) < READ_BYTES_MAX:
            return None
        start += len(data) - len(RECORD_MAGIC) + 1
    return None


async def _is_intact(file: File, offset: int, record: NeedleRecord) -> bool:
    data = memoryview(await file.pread(record.size_bytes, offset))
    begin = data_offset(record.length)
    return len(data) == record.size_bytes and find_corrupt_block(data[HEADER_BYTES:begin], data[begin:]) is None
