"""Recovers a store's state from its directory at startup.

The volumes are authoritative. A valid index file that matches its volume avoids scanning the headers that it covers.
"""

import asyncio
import logging
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial

from runtime import Disk, File
from runtime.failpoints import failpoint, register
from storage.volume.needle import GAP, HEADER_BYTES, KEY_BYTES, VOLUME_HEADER_BYTES, NeedleRecord, decode_volume_header
from storage.volume.scan import scan_records
from storage.volume.volume_index import ENTRY_BYTES, LOCATION_BYTES, NeedleLocation, Volume, read_index
from storage.volume.writer import NEW_SUFFIX, VOLUME_SUFFIX
from structures.packed_map import PackedMap

log = logging.getLogger(__name__)

HALF_REMOVED = register("volume.half-removed")


@dataclass(slots=True)
class RecoveredStore:
    """The index and volumes of a volume store, as recovered at startup."""

    index: PackedMap = field(default_factory=lambda: PackedMap(KEY_BYTES, LOCATION_BYTES))
    volumes: dict[int, Volume] = field(default_factory=dict)
    unindexed: list[Volume] = field(default_factory=list)
    """Volumes that their index file does not fully cover."""
    shadowed: list[NeedleLocation] = field(default_factory=list)
    """Needles whose key has another needle as well. This happens if a key was deleted and stored again, and the
    tombstone was lost to a crash before it was durable, or to corruption.
    """
    damaged: list[tuple[str, int, int]] = field(default_factory=list)
    """The (path, start, end) of each durable range that is unreadable. Its needles are lost."""


async def open_volumes(disk: Disk, directory: str) -> RecoveredStore:
    """Opens all volume files and recovers the store's state from them. Raises OSError."""
    recovered = RecoveredStore()
    replaced: set[bytes] = set()
    names = await disk.list(directory)
    for name in names:
        if name.endswith(NEW_SUFFIX):
            # The vacuum was interrupted.
            await disk.remove(f"{directory}/{name}")
    for name in names:
        number = name.removesuffix(VOLUME_SUFFIX)
        if number == name or not number.isdecimal():
            continue
        path = f"{directory}/{name}"
        file = await disk.open(path)
        try:
            size = await file.size()
            header = decode_volume_header(await file.pread(VOLUME_HEADER_BYTES, 0))
            if header is None:
                await _quarantine_volume(disk, recovered, path, size)
                continue
            volume = Volume(int(number), path, header.volume_id, size)
            recovered.volumes[volume.number] = volume
            replaced.update(header.replaced)
            if size == VOLUME_HEADER_BYTES:
                # No record proves that the header and the directory entry were synced.
                await file.rewrite_and_sync(0, size)
                await disk.sync_directory(directory)
            await _recover_volume(disk, file, volume, recovered)
        finally:
            await file.close()
    superseded = [volume for volume in recovered.volumes.values() if volume.volume_id in replaced]
    for volume in superseded:
        # The vacuum was interrupted after it had copied all live needles of this volume. The copy's rename must be
        # durable before the removal.
        await disk.sync_directory(directory)
        await remove_volume(disk, directory, volume)
        del recovered.volumes[volume.number]
    await _build_store_index(recovered)
    return recovered


async def remove_volume(disk: Disk, directory: str, volume: Volume) -> None:
    """Durably removes a volume's files. Raises OSError."""
    await disk.remove(volume.path)
    failpoint(HALF_REMOVED)
    if await disk.exists(volume.index_path):
        await disk.remove(volume.index_path)
    await disk.sync_directory(directory)


async def _quarantine_volume(disk: Disk, recovered: RecoveredStore, path: str, size: int) -> None:
    if size <= VOLUME_HEADER_BYTES:
        # The process crashed before the volume was used.
        await disk.remove(path)
        return
    log.error("the header of volume %s is damaged: its needles are missing", path)
    recovered.damaged.append((path, 0, size))
    await disk.rename(path, f"{path}.damaged")


async def _recover_volume(disk: Disk, file: File, volume: Volume, recovered: RecoveredStore) -> None:
    volume.contents, covered = await read_index(disk, volume)
    if covered == volume.size_bytes:
        return
    recovered.unindexed.append(volume)
    add = partial(volume.contents.add, volume.number)
    scan = await scan_records(file, volume.volume_id, covered, volume.size_bytes, add)
    for start, end in scan.damaged:
        log.error("volume %s is damaged from %d to %d: the needles there are missing", volume.path, start, end)
        recovered.damaged.append((volume.path, start, end))
    for start, end in scan.torn:
        # Mark the torn range, so that it is not mistaken for corruption once later records exist.
        gap = NeedleRecord(GAP, tag=0, key=bytes(KEY_BYTES), length=end - start - HEADER_BYTES, time_ms=0)
        await file.pwrite([gap.encode(volume.volume_id, start, covered)], start)
    if scan.end < volume.size_bytes:
        log.info(
            "truncating %d bytes of incomplete writes at the end of volume %s",
            volume.size_bytes - scan.end,
            volume.path,
        )
        await file.truncate(scan.end)
        volume.size_bytes = scan.end
    # Sync before any append. Otherwise a later crash could restore parts of the old tail.
    await file.rewrite_and_sync(scan.synced, volume.size_bytes)


async def _build_store_index(recovered: RecoveredStore) -> None:
    deleted_offsets: defaultdict[bytes, set[bytes]] = defaultdict(set)
    for volume in recovered.volumes.values():
        assert volume.contents is not None
        for target, offset in volume.contents.tombstone_targets():
            deleted_offsets[target].add(offset)
            volume.tombstones[target] += 1
    runs: list[bytes] = []
    for volume in recovered.volumes.values():
        assert volume.contents is not None
        await volume.contents.sort()
        run, volume.living_bytes = volume.contents.live_entries(deleted_offsets[volume.volume_id])
        runs.append(run)
    for _ in recovered.index.bulk_load(runs):
        await asyncio.sleep(0)
    are_keys_distinct = len(recovered.index) * ENTRY_BYTES == sum(map(len, runs))
    if are_keys_distinct:
        return
    for run in runs:
        for start in range(0, len(run), ENTRY_BYTES):
            key = run[start : start + KEY_BYTES]
            value = run[start + KEY_BYTES : start + ENTRY_BYTES]
            if recovered.index.get(key) != value:
                recovered.shadowed.append(NeedleLocation.decode(value))
