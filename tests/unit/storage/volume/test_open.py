"""Tests opening a store after a killed process, and on a failing disk."""

import random

import pytest

from runtime import SyncFailed
from runtime.sim import SimDisk
from storage.volume.needle import HEADER_BYTES
from tests.unit.storage.volume.stores import key, open_store


@pytest.mark.parametrize("seed", range(40))
async def test_unsynced_removals_by_two_processes_restore_no_deleted_needle(seed: int) -> None:
    disk = SimDisk(random.Random(seed))
    store = await open_store(disk, volume_needles_max=1)
    await store.put(key(0), 0, [b"deleted"])
    await store.put(key(1), 0, [b"deleted"])
    await store.delete([key(0), key(1)])
    await store.put(key(2), 0, [b"live"])
    await store.close()
    for number in range(2):
        await open_store(disk, volume_needles_max=1)
        # The process is killed in `remove_volume`, before the directory sync.
        await disk.remove(f"drive/volumes/{number:05}.volume")
        disk.simulate_process_exit()
    disk.crash()
    assert [each.key for each in (await open_store(disk)).list_needles_after(b"", 9)] == [key(2)]


async def disk_with_shadowed_needle() -> SimDisk:
    """Returns a disk with two needles of one key and a corrupt tombstone, which the next open writes again."""
    disk = SimDisk(random.Random(1))
    store = await open_store(disk)
    await store.put(key(0), 0, [b"data"])
    await store.delete([key(0)])
    tombstone_end = disk.used_bytes
    await store.put(key(0), 0, [b"data"])
    disk.simulate_process_exit()
    disk.flip_bit(disk.paths()[0], 8 * (tombstone_end - HEADER_BYTES // 2))
    return disk


async def test_failed_open_closes_its_files(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = await disk_with_shadowed_needle()
    files = []
    open_file = disk.open

    async def record_open(path: str, **options: bool):
        files.append(await open_file(path, **options))
        return files[-1]

    monkeypatch.setattr(disk, "open", record_open)
    disk.fail_writes = 1
    with pytest.raises(SyncFailed):
        await open_store(disk)
    assert all(file._closed for file in files)
    assert await (await open_store(disk)).get(key(0)) == b"data"
