"""Tests that a write that bypasses the page cache has the same result as a buffered write."""

import errno
import fcntl
import os
import random
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from runtime import SyncFailed, platform
from runtime.real import RealDisk, SystemClock, SystemRandomness, direct_io
from runtime.real.direct_io import BLOCK_BYTES
from runtime.real.disk import DIRECT_WRITE_BYTES_MIN
from runtime.wait_for_space import WaitForSpaceDisk
from storage.wal import Wal

DATA = random.Random(1).randbytes(DIRECT_WRITE_BYTES_MIN + 2 * BLOCK_BYTES + 100)


class WriteSpy:
    """Records calls of `os.pwrite`, and can fail or shorten the direct ones."""

    def __init__(self) -> None:
        self.writes: list[tuple[bool, int, int]] = []
        """Whether each write was direct, its offset and its size."""
        self.direct_results: list[int | OSError] = []
        """The size limits or errors of the next direct writes."""
        self._pwrite = os.pwrite

    def __call__(self, descriptor: int, data: bytes, offset: int) -> int:
        is_direct = bool(fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_DIRECT)
        if is_direct and self.direct_results:
            result = self.direct_results.pop(0)
            if isinstance(result, OSError):
                raise result
            data = data[:result]
        self.writes.append((is_direct, offset, len(data)))
        return self._pwrite(descriptor, data, offset)

    @property
    def direct_bytes(self) -> int:
        return sum(size for is_direct, _, size in self.writes if is_direct)


@pytest.fixture
def spy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> WriteSpy:
    monkeypatch.setattr(platform, "_is_fsync_disabled", False)
    with (tmp_path / "probe").open("wb") as probe:
        direct = platform.reopen_for_direct_writes(probe.fileno())
    if direct is None:
        pytest.skip("the file system does not support direct I/O")
    os.close(direct)
    spy = WriteSpy()
    monkeypatch.setattr(os, "pwrite", spy)
    return spy


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[RealDisk]:
    disk = RealDisk(str(tmp_path))
    yield disk
    disk.close()


@pytest.mark.parametrize("seed", range(4))
async def test_mixed_writes_and_reads_match_a_model(disk, spy, monkeypatch, seed):
    monkeypatch.setattr(direct_io, "BUFFER_BYTES", 4 * BLOCK_BYTES)
    monkeypatch.setattr("runtime.real.disk.DIRECT_WRITE_BYTES_MIN", 0)
    generator = random.Random(seed)
    model = bytearray()
    file = await disk.open("file", create=True)

    def near_boundary(blocks_max: int) -> int:
        return max(0, generator.randint(0, blocks_max) * BLOCK_BYTES + generator.choice((-1, 0, 0, 1, 777)))

    for _ in range(40):
        offset = min(len(model), near_boundary(2 * len(model) // BLOCK_BYTES))
        data = generator.randbytes(near_boundary(9))
        cuts = sorted([0, len(data), *(min(len(data), near_boundary(9)) for _ in range(3))])
        await file.pwrite([data[start:end] for start, end in pairwise(cuts)], offset, cache=generator.random() < 0.3)
        model[offset : offset + len(data)] = data
        assert await file.pread(len(model) + 1, 0) == model
    await file.close()
    assert spy.direct_bytes


async def test_an_append_leaves_no_gap_and_is_synced_last(disk, spy, monkeypatch):
    synced_after = []
    monkeypatch.setattr("runtime.real.disk.sync_data", lambda _: synced_after.append(len(spy.writes)))
    file = await disk.open("file", create=True)
    await file.pwrite([DATA], 8, sync=True, cache=False)
    await file.close()
    tail = len(DATA) - 100
    assert spy.writes == [(False, 8, BLOCK_BYTES - 8), (True, BLOCK_BYTES, tail - BLOCK_BYTES), (False, tail, 108)]
    assert synced_after == [3]


@pytest.mark.parametrize(("size", "cache"), [(DIRECT_WRITE_BYTES_MIN - 1, False), (len(DATA), True)])
async def test_small_writes_and_writes_without_the_hint_are_buffered(disk, spy, size, cache):
    file = await disk.open("file", create=True)
    await file.pwrite([DATA[:size]], 0, cache=cache)
    await file.close()
    assert not spy.direct_bytes


@pytest.mark.parametrize(
    "results",
    [
        [OSError(errno.EINVAL, "alignment")],
        [OSError(errno.ENOTSUP, "unsupported")],
        [BLOCK_BYTES, OSError(errno.ENOMEM, "cannot pin pages")],
        [BLOCK_BYTES],
        [BLOCK_BYTES, OSError(errno.ENOSPC, "full")],
    ],
    ids=["misaligned", "unsupported", "out of memory", "short", "full disk"],
)
async def test_an_interrupted_direct_write_is_completed(disk, spy, monkeypatch, results):
    monkeypatch.setattr("runtime.wait_for_space.RETRY_INTERVAL_S", 0)
    spy.direct_results = list(results)
    file = await WaitForSpaceDisk(disk).open("file", create=True)
    await file.pwrite([DATA], 8, sync=True, cache=False)
    await file.close()
    assert not spy.direct_results
    assert await disk.read("file") == bytes(8) + DATA


async def test_a_direct_write_without_progress_is_not_retried(disk, spy):
    spy.direct_results = [0, OSError(errno.EIO, "retried")]
    file = await disk.open("file", create=True)
    await file.pwrite([DATA], 8, cache=False)
    await file.close()
    assert await disk.read("file") == bytes(8) + DATA


async def test_a_write_is_buffered_if_no_aligned_buffer_can_be_allocated(disk, spy, monkeypatch):
    monkeypatch.setattr(direct_io, "BUFFER_BYTES", 1 << 62)
    file = await disk.open("file", create=True)
    await file.pwrite([DATA], 0, cache=False)
    await file.close()
    assert not spy.direct_bytes
    assert await disk.read("file") == DATA


async def test_a_range_whose_middle_bypassed_the_cache_is_not_read_on_the_event_loop(disk, spy, monkeypatch):
    file = await disk.open("file", create=True)
    await file.pwrite([DATA[:DIRECT_WRITE_BYTES_MIN]], 8, cache=False)
    [uncached] = [range(offset, offset + size) for is_direct, offset, size in spy.writes if is_direct]

    def read_if_cached(descriptor: int, buffers: list[bytearray], offset: int, flags: int) -> int:
        if offset in uncached:
            raise BlockingIOError
        return 1

    # Some file systems cache direct writes, so the test simulates the contents of the cache.
    monkeypatch.setattr(os, "RWF_NOWAIT", 8, raising=False)
    monkeypatch.setattr(os, "preadv", read_if_cached, raising=False)
    assert platform.is_in_page_cache(-1, 100, 8)
    assert not platform.is_in_page_cache(-1, DIRECT_WRITE_BYTES_MIN, 8)
    await file.close()


async def test_wal_keeps_records_when_direct_writes_overwrite_its_padding(disk, spy):
    generator = random.Random(1)
    records = []
    wal, recovered = await Wal.open(
        disk, "wal", random=SystemRandomness(), clock=SystemClock(), segment_bytes_max=1 << 20
    )
    await recovered.drain()
    for _ in range(12):
        records += [generator.randbytes(generator.randint(1, 5000)), DATA[generator.randrange(BLOCK_BYTES) :]]
        wal.sync_policy.is_inline = True
        if not wal.try_append_inline([records[-2]]):
            await wal.append([records[-2]])
        await wal.append([records[-1]])
    await wal.close()
    assert spy.direct_bytes
    wal, recovered = await Wal.open(disk, "wal", random=SystemRandomness(), clock=SystemClock())
    assert [record async for _, record in recovered] == records
    await wal.close()


async def test_wal_recovers_acknowledged_records_after_a_failed_direct_write(disk, spy):
    wal, recovered = await Wal.open(disk, "wal", random=SystemRandomness(), clock=SystemClock())
    await recovered.drain()
    await wal.append([DATA], sync=False)
    assert not spy.direct_bytes, "an unsynced append does not wait for the device"
    await wal.append([b"small", DATA])
    assert spy.direct_bytes
    spy.direct_results = [BLOCK_BYTES, OSError(errno.EIO, "failed")]
    with pytest.raises(SyncFailed):
        await wal.append([DATA])
    with pytest.raises(SyncFailed):
        await wal.close()
    wal, recovered = await Wal.open(disk, "wal", random=SystemRandomness(), clock=SystemClock())
    assert [record async for _, record in recovered] == [DATA, b"small", DATA]
    await wal.close()


async def test_direct_appends_do_not_rewrite_or_pad_a_partial_block(disk, spy, tmp_path):
    """RocksDB issues 12136 and 12168: direct I/O wrote the unaligned end of a file again."""
    file = await disk.open("log", create=True)
    for number in range(3):
        await file.pwrite([DATA], number * len(DATA), sync=True, cache=False)
    await file.close()
    assert spy.direct_bytes
    assert all(offset + size == following for (_, offset, size), (_, following, _) in pairwise(spy.writes))
    assert (tmp_path / "log").read_bytes() == 3 * DATA
