"""A volume's in-memory index, and the index file that avoids scanning all record headers at startup."""

import asyncio
import logging
import struct
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from awscrt.checksums import crc32c

from runtime import Disk
from runtime.failpoints import failpoint, register
from storage.volume.needle import (
    KEY_BYTES,
    NEEDLE,
    TOMBSTONE,
    VOLUME_HEADER_BYTES,
    VOLUME_ID_BYTES,
    NeedleRecord,
    record_bytes,
)

log = logging.getLogger(__name__)

BEFORE_INDEX = register("volume.index.before")

_LOCATION = struct.Struct("<HIIIB")
LOCATION_BYTES = _LOCATION.size
ENTRY_BYTES = KEY_BYTES + LOCATION_BYTES
_OFFSET = slice(KEY_BYTES + 2, KEY_BYTES + 6)
"""The slice of a volume index entry that holds the needle's offset."""
_TOMBSTONE = struct.Struct(f"<{VOLUME_ID_BYTES}s4s")
SORT_STEP_ENTRIES = 8192
_INDEX = struct.Struct(f"<8s{VOLUME_ID_BYTES}sIQII")
_INDEX_MAGIC = b"ORRVIX01"
_SUM_BYTES = 4


class NeedleLocation(NamedTuple):
    """A needle's location and its in-memory metadata."""

    volume: int
    offset: int
    length: int
    time_s: int
    tag: int

    def encode(self) -> bytes:
        return _LOCATION.pack(*self)

    @staticmethod
    def decode(data: bytes) -> "NeedleLocation":
        """Decodes the location at the end of `data`, which may be a full entry (key and location)."""
        return NeedleLocation._make(_LOCATION.unpack_from(data, len(data) - LOCATION_BYTES))


@dataclass(slots=True)
class VolumeIndex:
    """The index of one volume's records."""

    entries: bytearray = field(default_factory=bytearray)
    """The packed index entries of all needles (stored blobs) in the volume, including deleted ones."""
    tombstones: bytearray = field(default_factory=bytearray)
    needle_bytes: int = 0
    is_sorted: bool = True

    @property
    def count(self) -> int:
        """The number of needles, including deleted ones."""
        return len(self.entries) // ENTRY_BYTES

    def add(self, number: int, offset: int, record: NeedleRecord) -> None:
        """Indexes the needle or tombstone record at `offset` of volume `number`."""
        if record.kind == NEEDLE:
            self.entries += record.key
            self.entries += _LOCATION.pack(number, offset, record.length, record.time_ms // 1000, record.tag)
            self.needle_bytes += record.size_bytes
            self.is_sorted = False
        elif record.kind == TOMBSTONE:
            self.tombstones += _TOMBSTONE.pack(record.target, record.target_offset.to_bytes(4, "little"))

    def iter_entries(self) -> Iterator[bytes]:
        data = bytes(self.entries)
        return (data[start : start + ENTRY_BYTES] for start in range(0, len(data), ENTRY_BYTES))

    def tombstone_targets(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterates over the volume ID and encoded offset of each needle that a tombstone deletes."""
        return _TOMBSTONE.iter_unpack(self.tombstones)

    async def sort(self) -> None:
        """Sorts the entries in slices of a few milliseconds. Entries may be added concurrently."""
        if self.is_sorted:
            return
        size = len(self.entries)
        by_first_byte: list[list[bytes]] = [[] for _ in range(256)]
        for count, entry in enumerate(self.iter_entries()):
            by_first_byte[entry[0]].append(entry)
            if not count % SORT_STEP_ENTRIES:
                await asyncio.sleep(0)
        for entries in by_first_byte:
            entries.sort()
        # Entries that were added during the sort remain unsorted at the end.
        self.is_sorted = len(self.entries) == size
        self.entries[:size] = b"".join(chain.from_iterable(by_first_byte))

    def live_entries(self, deleted_offsets: set[bytes]) -> tuple[bytes, int]:
        """Returns the entries whose offsets are not in `deleted_offsets`, and the total size of their needles."""
        if not deleted_offsets:
            return bytes(self.entries), self.needle_bytes
        entries = list(self.iter_entries())
        deleted = [entry for entry in entries if entry[_OFFSET] in deleted_offsets]
        live = [entry for entry in entries if entry[_OFFSET] not in deleted_offsets]
        deleted_bytes = sum(record_bytes(NeedleLocation.decode(entry).length) for entry in deleted)
        return b"".join(live), self.needle_bytes - deleted_bytes

    def encode(self, volume_id: bytes, covered_bytes: int) -> list[bytes]:
        """Returns the parts of an index file that covers the first `covered_bytes` of the volume."""
        sizes = covered_bytes, self.needle_bytes, len(self.entries), len(self.tombstones)
        parts = [_INDEX.pack(_INDEX_MAGIC, volume_id, *sizes), bytes(self.entries), bytes(self.tombstones)]
        checksum = 0
        for part in parts:
            checksum = crc32c(part, checksum)
        return [*parts, checksum.to_bytes(_SUM_BYTES, "little")]


def decode_volume_index(data: bytes, volume_id: bytes, size_bytes: int) -> tuple[VolumeIndex, int] | None:
    """Decodes an index file, and returns its contents and the number of volume bytes that it covers. Returns None if it
    is corrupt or does not match the volume.
    """
    if len(data) < _INDEX.size + _SUM_BYTES:
        return None
    if crc32c(memoryview(data)[:-_SUM_BYTES]) != int.from_bytes(data[-_SUM_BYTES:], "little"):
        return None
    magic, index_id, covered_bytes, needle_bytes, entries_bytes, tombstones_bytes = _INDEX.unpack_from(data)
    tombstones_at = _INDEX.size + entries_bytes
    if magic != _INDEX_MAGIC or index_id != volume_id or covered_bytes > size_bytes:
        return None
    if tombstones_at + tombstones_bytes + _SUM_BYTES != len(data):
        return None
    if entries_bytes % ENTRY_BYTES or tombstones_bytes % _TOMBSTONE.size:
        return None
    entries_data = bytearray(data[_INDEX.size : tombstones_at])
    tombstones_data = bytearray(data[tombstones_at:-_SUM_BYTES])
    return VolumeIndex(entries_data, tombstones_data, needle_bytes), covered_bytes


@dataclass(slots=True, eq=False)
class Volume:
    """One append-only file of immutable values (needles), with its index and statistics."""

    number: int
    """The number used in the file name and the index. It may be reused after the volume is removed."""
    path: str
    volume_id: bytes
    """The random ID of the volume, which is never reused."""
    size_bytes: int = VOLUME_HEADER_BYTES
    living_bytes: int = 0
    tombstones: Counter[bytes] = field(default_factory=Counter)
    """The number of tombstones in this volume, by the ID of the volume that holds the deleted needles."""
    moved: dict[int, tuple["Volume", int]] = field(default_factory=dict)
    """During a vacuum, the new (volume, offset) of each copied needle, keyed by its offset in this volume."""
    contents: VolumeIndex | None = None
    """The in-memory index of the volume's needles, or None if the index file covers all of them."""

    @property
    def index_path(self) -> str:
        return f"{self.path}.index"

    def add_live_needle(self, length: int) -> None:
        self.living_bytes += record_bytes(length)

    def remove_live_needle(self, length: int) -> None:
        self.living_bytes -= record_bytes(length)


async def read_index(disk: Disk, volume: Volume) -> tuple[VolumeIndex, int]:
    """Returns a volume's saved index and the number of volume bytes that it covers. Raises OSError."""
    index = None
    if await disk.exists(volume.index_path):
        index = decode_volume_index(await disk.read(volume.index_path), volume.volume_id, volume.size_bytes)
    return index or (VolumeIndex(), VOLUME_HEADER_BYTES)


async def save_index(disk: Disk, volume: Volume) -> None:
    """Writes the index file of a volume that no longer grows, so that startup need not scan needle headers."""
    contents = volume.contents
    if contents is None:
        return
    await contents.sort()
    try:
        if await disk.exists(volume.index_path):
            await disk.remove(volume.index_path)
        failpoint(BEFORE_INDEX)
        file = await disk.open(volume.index_path, create=True)
        try:
            await file.pwrite(contents.encode(volume.volume_id, volume.size_bytes), 0, sync=True)
        finally:
            await file.close()
    except OSError as error:
        log.warning("the index of volume %s could not be written: %s", volume.path, error)
        return
    volume.contents = None
