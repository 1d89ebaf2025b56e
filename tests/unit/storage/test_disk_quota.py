"""Tests that the storage engines treat an exhausted disk quota (EDQUOT) as a full disk."""

import errno
import random
from contextlib import AbstractContextManager
from itertools import chain, repeat
from unittest.mock import DEFAULT, patch

import pytest

from runtime.sim import SimDisk
from storage.open_files import FilePool
from storage.volume.writer import VolumesFull
from tests.unit.storage.volume.stores import key, open_store
from tests.unit.storage.wal.test_wal import open_wal


def exceed_quota_once(disk: SimDisk) -> AbstractContextManager[object]:
    results = chain([OSError(errno.EDQUOT, "Disk quota exceeded")], repeat(DEFAULT))
    return patch.object(disk, "_write", wraps=disk._write, side_effect=results)


async def test_inline_wal_append_falls_back_to_the_append_that_can_wait() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    wal.sync_policy.is_inline = True
    with exceed_quota_once(disk):
        assert not wal.try_append_inline([b"record"])
    assert await wal.append([b"record"]) == 1
    await wal.close()


async def test_small_file_write_falls_back_to_the_write_that_can_wait() -> None:
    disk = SimDisk(random.Random(1))
    with exceed_quota_once(disk):
        await FilePool(disk, 1).replace("f", b"data")
    assert disk.content("f") == b"data"


async def test_volume_store_rejects_the_needle_and_remains_writable() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk)
    await store.put(key(1), 0, [b"first"])
    with exceed_quota_once(disk), pytest.raises(VolumesFull):
        await store.put(key(2), 0, [b"second"])
    await store.put(key(2), 0, [b"second"])
    await store.close()
