"""Reclaims the space of deleted needles by copying the live needles of some volumes into a new one.

A crash leaves either the old volumes or the new one. The new volume has a temporary name until it is complete. Its
header lists the volumes that it replaces, and the next start removes any that remain. Reads use the old volumes until
the index points to the copies. A needle deleted after it was copied gets a tombstone for both locations.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

from runtime import Disk, File, Randomness
from runtime.failpoints import failpoint, register
from storage.open_files import FilePool
from storage.volume.needle import (
    HEADER_BYTES,
    KEY_BYTES,
    NEEDLE,
    REPLACED_MAX,
    TOMBSTONE,
    VOLUME_HEADER_BYTES,
    NeedleRecord,
)
from storage.volume.needle_reader import NeedleReader
from storage.volume.recovery import remove_volume
from storage.volume.volume_index import NeedleLocation, Volume, save_index
from storage.volume.writer import NEW_SUFFIX, VolumeOptions, create_volume
from structures.buffers import coalesce_buffers
from structures.packed_map import PackedMap

SMALL_SHARE = 1 / 8
"""The fraction of the maximum volume size up to which a vacuum merges a volume for being small."""
SWITCH_STEP = 1000
"""Number of index entries that are repointed to the new volume between yields to the event loop."""

COPIED, RENAMED, SWITCHED = (register(f"volume.vacuum.{step}") for step in ("copied", "renamed", "switched"))


@dataclass(slots=True)
class Vacuum:
    """Reclaims the space of deleted needles by compacting volumes, one set of volumes at a time."""

    disk: Disk
    directory: str
    files: FilePool
    reader: NeedleReader
    index: PackedMap
    volumes: dict[int, Volume]
    options: VolumeOptions
    random: Randomness
    on_damaged: Callable[[bytes], object]

    def garbage_bytes(self, volume: Volume) -> int:
        """Returns a volume's size minus its live needles and the tombstones that are still needed."""
        existing_ids = {existing.volume_id for existing in self.volumes.values()}
        needed_tombstones = sum(count for target, count in volume.tombstones.items() if target in existing_ids)
        return volume.size_bytes - VOLUME_HEADER_BYTES - volume.living_bytes - needed_tombstones * HEADER_BYTES

    def pick_volumes(self, growing: Volume | None, garbage_share: float, room: int) -> list[Volume]:
        """Picks the volumes to vacuum: those with at least `garbage_share` of garbage, worst first, and small ones.

        Their live data totals at most `room` bytes. Volumes that contain only garbage need no space.
        """
        # A candidate has a complete index file and no needles that an unfinished vacuum has copied.
        garbage = {
            volume.number: self.garbage_bytes(volume)
            for volume in self.volumes.values()
            if volume is not growing and volume.contents is None and not volume.moved
        }
        picked: list[Volume] = []
        for number in sorted(garbage, key=lambda number: -garbage[number]):
            volume = self.volumes[number]
            is_dirty = garbage[number] > 0 and garbage[number] >= garbage_share * volume.size_bytes
            is_small = volume.size_bytes <= SMALL_SHARE * self.options.volume_bytes_max
            # A small volume is only merged with a dirty one.
            is_worthwhile = is_dirty or (is_small and bool(picked))
            copied_bytes = volume.size_bytes - VOLUME_HEADER_BYTES - garbage[number]
            fits = copied_bytes <= max(0, room) and len(picked) < REPLACED_MAX
            if is_worthwhile and fits:
                picked.append(volume)
                room -= copied_bytes
        return picked

    async def compact_volumes(self, sources: list[Volume], bytes_per_s: float) -> None:
        """Replaces `sources`, which must no longer grow, with one new volume. Raises OSError."""
        if all(self.garbage_bytes(source) == source.size_bytes - VOLUME_HEADER_BYTES for source in sources):
            for source in sources:
                await self._remove_volume(source)
            return
        target, file = await create_volume(self.disk, self.directory, self.volumes, self.random, sources)
        new_path = target.path + NEW_SUFFIX
        try:
            try:
                for source in sources:
                    await self._copy_live_records(source, sources, target, file, bytes_per_s)
            finally:
                await file.close()
        except BaseException:
            for source in sources:
                source.moved.clear()
            del self.volumes[target.number]
            await self.disk.remove(new_path)
            raise
        # If this is interrupted, the next start may find either side, so deletions still cover both locations.
        failpoint(COPIED)
        await self.disk.rename(new_path, target.path)
        failpoint(RENAMED)
        await self.disk.sync_directory(self.directory)
        for source in sources:
            await self._repoint_index(source)
            if source.living_bytes:
                # The index has needles that were not found in the volume. The next start removes the volume as the new
                # header directs, so the new volume must not be replaced before then.
                return
            failpoint(SWITCHED)
            await self._remove_volume(source)
        await save_index(self.disk, target)

    async def _copy_live_records(
        self, source: Volume, sources: list[Volume], target: Volume, file: File, bytes_per_s: float
    ) -> None:
        contents = await self.reader.load_index(source)
        async for needles in self.reader.scan_live_needles(source, contents):
            records: list[tuple[NeedleRecord, memoryview]] = []
            offset = target.size_bytes
            for needle in needles:
                if not needle.record:
                    self.on_damaged(needle.key)
                    continue
                location = needle.place
                # From now on, a deletion also writes a tombstone for the copy.
                source.moved[location.offset] = target, offset
                record = NeedleRecord(NEEDLE, location.tag, needle.key, location.length, location.time_s * 1000)
                records.append((record, needle.record[HEADER_BYTES:]))
                offset += record.size_bytes
            await self._append_records(target, file, records)
            copied_bytes = sum(len(needle.record) for needle in needles)
            await asyncio.sleep(copied_bytes / bytes_per_s)
        remaining_ids = {volume.volume_id for volume in self.volumes.values() if volume not in sources}
        tombstones = [
            NeedleRecord(
                TOMBSTONE,
                tag=0,
                key=bytes(KEY_BYTES),
                length=0,
                time_ms=0,
                target=volume_id,
                target_offset=int.from_bytes(offset, "little"),
            )
            for volume_id, offset in contents.tombstone_targets()
            if volume_id in remaining_ids
        ]
        target.tombstones.update(record.target for record in tombstones)
        await self._append_records(target, file, [(record, memoryview(b"")) for record in tombstones])

    async def _append_records(self, target: Volume, file: File, records: list[tuple[NeedleRecord, memoryview]]) -> None:
        assert target.contents is not None
        begin = offset = target.size_bytes
        parts: list[bytes | memoryview] = []
        for record, body in records:
            parts += (record.encode(target.volume_id, offset, begin), body)
            target.contents.add(target.number, offset, record)
            offset += record.size_bytes
        await file.pwrite(coalesce_buffers(cast(list[bytes], parts)), begin, sync=True)
        target.size_bytes = offset

    async def _repoint_index(self, source: Volume) -> None:
        contents = await self.reader.load_index(source)
        for count, entry in enumerate(contents.iter_entries()):
            key = entry[:KEY_BYTES]
            value = entry[KEY_BYTES:]
            location = NeedleLocation.decode(value)
            if location.offset in source.moved and self.index.get(key) == value:
                target, offset = source.moved[location.offset]
                self.index.put(key, location._replace(volume=target.number, offset=offset).encode())
                source.remove_live_needle(location.length)
                target.add_live_needle(location.length)
            if not count % SWITCH_STEP:
                await asyncio.sleep(0)

    async def _remove_volume(self, source: Volume) -> None:
        self.files.close_file(source.path)
        await remove_volume(self.disk, self.directory, source)
        del self.volumes[source.number]
