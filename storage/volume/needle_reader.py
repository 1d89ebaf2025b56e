"""Reads and verifies needles."""

import asyncio
import errno
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias

from runtime import Disk
from storage.open_files import FilePool
from storage.volume.needle import (
    BLOCK_BYTES,
    HEADER_BYTES,
    KEY_BYTES,
    NeedleCorrupted,
    data_offset,
    decode_record,
    find_corrupt_block,
    record_bytes,
)
from storage.volume.scan import scan_records
from storage.volume.volume_index import SORT_STEP_ENTRIES, NeedleLocation, Volume, VolumeIndex, read_index
from structures.packed_map import PackedMap

SPAN_BYTES = 4 << 20
"""Read size of a sequential volume scan. A read is extended to the end of its last needle (stored value)."""


class ScannedNeedle(NamedTuple):
    """A needle returned by a sequential scan of its volume."""

    key: bytes
    place: NeedleLocation
    record: memoryview
    """The entire verified record, or an empty view if it is corrupt."""


class NeedleAddress(NamedTuple):
    """A needle's location, for reading it without its store."""

    path: str
    """The volume's path on the disk, or an address for `Disk.open_other_process_file`."""
    volume_id: bytes
    offset: int
    length: int
    """The data size in bytes."""
    tag: int


ReadAt: TypeAlias = Callable[[int, int], Awaitable[bytes]]
"""A function that reads from a volume, given a length and an offset."""


async def read_needle(read: ReadAt, key: bytes, place: NeedleAddress, start: int, end: int) -> memoryview:
    """Returns the verified bytes [start, end) of a needle's data. Raises NeedleCorrupted or OSError."""
    offset = place.offset
    length = place.length
    data_start = data_offset(length)
    first_block = start // BLOCK_BYTES
    blocks_start = data_start + first_block * BLOCK_BYTES
    end_block = -(-end // BLOCK_BYTES)
    blocks_end = data_start + min(end_block * BLOCK_BYTES, length)
    try:
        if first_block == 0:
            # Read the header and the data in one call.
            whole = memoryview(await read(max(data_start, blocks_end), offset))
            head = whole[:data_start]
            blocks = whole[data_start:]
        else:
            head = memoryview(await read(data_start, offset))
            blocks = memoryview(await read(max(0, blocks_end - blocks_start), offset + blocks_start))
    except OSError as error:
        raise _eio_to_corruption(error, place.path, offset) from error
    problem = _header_error(place.volume_id, key, offset, length, head)
    if problem is None and len(blocks) < blocks_end - blocks_start:
        problem = "a needle is cut off"
    if problem is None:
        corrupt_block = find_corrupt_block(head[HEADER_BYTES:], blocks, first_block)
        if corrupt_block is not None:
            problem = f"block {corrupt_block} of a needle is damaged"
    if problem is not None:
        raise NeedleCorrupted(place.path, offset, problem)
    skipped_bytes = first_block * BLOCK_BYTES
    return blocks[start - skipped_bytes : max(start, end) - skipped_bytes]


class NeedleReader:
    """Reads and verifies needles (immutable stored values) from the volume files of a `VolumeStore`."""

    def __init__(self, disk: Disk, files: FilePool, index: PackedMap) -> None:
        self._disk = disk
        self._files = files
        self._index = index

    def read(self, volume: Volume, key: bytes, place: NeedleLocation, start: int, end: int) -> Awaitable[memoryview]:
        address = NeedleAddress(volume.path, volume.volume_id, place.offset, place.length, place.tag)
        return read_needle(partial(self._files.read, volume.path), key, address, start, end)

    async def load_index(self, volume: Volume) -> VolumeIndex:
        """Returns a volume's index from memory, from its index file or by scanning it. Raises OSError."""
        if volume.contents is not None:
            return volume.contents
        contents, covered = await read_index(self._disk, volume)
        if covered < volume.size_bytes:
            file = await self._disk.open(volume.path)
            try:
                await scan_records(
                    file, volume.volume_id, covered, volume.size_bytes, partial(contents.add, volume.number)
                )
            finally:
                await file.close()
        return contents

    async def scan_live_needles(
        self, volume: Volume, contents: VolumeIndex, start: int = 0
    ) -> AsyncIterator[list[ScannedNeedle]]:
        """Yields the live needles from offset `start` in file order, a few megabytes at a time.

        Each needle is still live when it is yielded. Raises OSError.
        """
        windows: defaultdict[int, list[bytes]] = defaultdict(list)
        for count, entry in enumerate(contents.iter_entries()):
            windows[NeedleLocation.decode(entry).offset // SPAN_BYTES].append(entry)
            if not count % SORT_STEP_ENTRIES:
                await asyncio.sleep(0)
        for window in sorted(windows):
            entries = [entry for entry in windows.pop(window) if self._is_live(entry)]
            entries.sort(key=lambda entry: NeedleLocation.decode(entry).offset)
            entries = [entry for entry in entries if NeedleLocation.decode(entry).offset >= start]
            if not entries:
                continue
            scanned = await self._read_span(volume, entries)
            # A needle may have been deleted or moved during the read.
            needles = [needle for entry, needle in zip(entries, scanned, strict=True) if self._is_live(entry)]
            if needles:
                yield needles

    def _is_live(self, entry: bytes) -> bool:
        return self._index.get(entry[:KEY_BYTES]) == entry[KEY_BYTES:]

    async def _read_span(self, volume: Volume, entries: Sequence[bytes]) -> list[ScannedNeedle]:
        locations = [NeedleLocation.decode(entry) for entry in entries]
        begin = locations[0].offset
        try:
            data = memoryview(await self._files.read(volume.path, _record_end(locations[-1]) - begin, begin))
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            if len(entries) > 1:
                # Retry the needles individually to find the readable ones.
                return [needle for entry in entries for needle in await self._read_span(volume, [entry])]
            data = memoryview(b"")
        needles: list[ScannedNeedle] = []
        for entry, place in zip(entries, locations, strict=True):
            record = data[place.offset - begin : _record_end(place) - begin]
            key = entry[:KEY_BYTES]
            if not _is_intact(volume, key, place, record):
                record = record[:0]
            needles.append(ScannedNeedle(key, place, record))
        return needles


def _record_end(place: NeedleLocation) -> int:
    return place.offset + record_bytes(place.length)


def _is_intact(volume: Volume, key: bytes, place: NeedleLocation, record: memoryview) -> bool:
    begin = data_offset(place.length)
    return (
        len(record) == record_bytes(place.length)
        and _header_error(volume.volume_id, key, place.offset, place.length, record[:begin]) is None
        and find_corrupt_block(record[HEADER_BYTES:begin], record[begin:]) is None
    )


def _header_error(volume_id: bytes, key: bytes, offset: int, length: int, head: memoryview) -> str | None:
    """Returns an error message if a needle's header is invalid or its checksums are truncated, otherwise None."""
    record = decode_record(head, 0, volume_id, offset)
    if record is None or record.key != key or record.length != length or len(head) < data_offset(length):
        return "the header of a needle is damaged"
    return None


def _eio_to_corruption(error: OSError, path: str, offset: int) -> OSError:
    """Converts EIO to NeedleCorrupted. Other errors do not indicate corruption and are returned unchanged."""
    return NeedleCorrupted(path, offset, "the disk cannot read a needle") if error.errno == errno.EIO else error
