"""Tests that the real disk implements the `runtime.disk` contract and confines paths to its root."""

import asyncio
import errno
import os
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from runtime import DirectoryInUse, SyncFailed
from runtime.real import RealDisk
from runtime.real import disk as real_disk


@pytest.fixture
def disk(tmp_path: Path) -> RealDisk:
    return RealDisk(str(tmp_path / "data"))


async def test_writes_are_read_back_in_order_of_parts(disk: RealDisk) -> None:
    await disk.make_directory("a/b")
    file = await disk.open("a/b/log", create=True)
    await file.pwrite([b"one", b"", b"two"], 4, sync=True)
    assert await file.size() == 10
    assert await file.pread(100, 0) == b"\0\0\0\0onetwo"
    assert await file.pread(3, 7) == b"two"
    assert await file.pread(3, 50) == b""
    await file.truncate(7)
    await file.sync()
    await file.close()
    await file.close()
    assert await disk.read("a/b/log") == b"\0\0\0\0one"


async def test_truncation_keeps_the_time_of_the_last_write(disk: RealDisk, tmp_path: Path) -> None:
    file = await disk.open("log", create=True)
    path = tmp_path / "data" / "log"
    await file.pwrite([b"record", bytes(100)], 0)
    os.utime(path, (1000, 2000))
    await file.truncate(6)
    await file.close()
    assert (path.stat().st_size, path.stat().st_mtime) == (6, 2000)


async def test_write_with_more_parts_than_iov_max(disk: RealDisk) -> None:
    file = await disk.open("f", create=True)
    parts = [b"%04d" % number for number in range(3000)]
    await file.pwrite(parts, 0)
    assert await file.pread(12_000, 0) == b"".join(parts)
    await file.close()


async def test_a_short_write_is_finished(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    file = await disk.open("f", create=True)
    whole = os.pwritev
    monkeypatch.setattr(os, "pwritev", lambda descriptor, parts, offset: whole(descriptor, [parts[0][:2]], offset))
    await file.pwrite([b"abcdef", b"ghi"], 0)
    assert await file.pread(20, 0) == b"abcdefghi"
    await file.close()


async def test_create_is_exclusive_and_open_requires_file(disk: RealDisk) -> None:
    with pytest.raises(FileNotFoundError):
        await disk.open("f")
    await (await disk.open("f", create=True)).close()
    with pytest.raises(FileExistsError):
        await disk.open("f", create=True)


async def test_directory_operations(disk: RealDisk) -> None:
    await disk.make_directory("d")
    await disk.make_directory("d")
    for name in ("b", "a"):
        await (await disk.open(f"d/{name}", create=True)).close()
    await disk.rename("d/b", "d/c")
    await disk.rename("d/a", "d/c")
    await disk.sync_directory("d")
    await disk.sync_directory(".")
    assert await disk.list("d") == ["c"]
    assert await disk.list("") == ["d"]
    assert await disk.exists("d/c")
    await disk.remove("d/c")
    assert not await disk.exists("d/c")


@pytest.mark.parametrize("path", ["/etc/passwd", "../x", "a/../../x", "a//b", "./a", "a/.", "a\0b", "a/"])
async def test_no_path_leaves_the_root(disk: RealDisk, path: str) -> None:
    with pytest.raises(PermissionError):
        await disk.open(path, create=True)
    with pytest.raises(PermissionError):
        await disk.rename("f", path)


async def test_failed_sync_raises_sync_failed(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    file = await disk.open("f", create=True)
    monkeypatch.setattr(os, "fdatasync", fail)
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(SyncFailed):
        await file.pwrite([b"x"], 0, sync=True)
    with pytest.raises(SyncFailed):
        await file.sync()
    with pytest.raises(SyncFailed) as caught:
        await disk.sync_directory(".")
    assert caught.value.errno == errno.EIO
    await file.close()


async def test_close_rejects_new_calls_but_lets_running_call_finish(
    disk: RealDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = await disk.open("f", create=True)
    began = asyncio.Event()
    go_on = threading.Event()
    loop = asyncio.get_running_loop()
    real_sync = os.fdatasync

    def slow(descriptor: int) -> None:
        loop.call_soon_threadsafe(began.set)
        assert go_on.wait(30)
        real_sync(descriptor)

    monkeypatch.setattr(os, "fdatasync", slow)
    sync = asyncio.create_task(file.sync())
    await began.wait()
    await file.close()
    with pytest.raises(OSError) as caught:
        await file.pread(1, 0)
    assert caught.value.errno == errno.EBADF
    go_on.set()
    await sync  # raises SyncFailed (EBADF) if close() closed the descriptor


async def test_hanging_sync_blocks_neither_loop_nor_reads(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    file = await disk.open("f", create=True)
    go_on = threading.Event()
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: go_on.wait(30))
    hanging = [asyncio.create_task(file.sync()) for _ in range(real_disk.WRITE_THREADS_MAX + 2)]
    await asyncio.sleep(0)
    assert await file.size() == 0  # reads use a separate thread pool
    go_on.set()
    await asyncio.gather(*hanging)
    await file.close()


async def test_lock_is_exclusive_until_released(disk: RealDisk) -> None:
    await disk.lock("LOCK")
    await disk.lock("LOCK")
    with pytest.raises(DirectoryInUse, match=str(os.getpid())):
        await RealDisk(disk.root).lock("LOCK")
    disk.close()
    again = RealDisk(disk.root)
    await again.lock("LOCK")
    again.close()


def test_a_root_that_cannot_be_made_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(OSError):
        RealDisk(str(tmp_path / "file" / "data"))


async def test_synchronous_read(disk: RealDisk) -> None:
    file = await disk.open("a", create=True)
    await file.pwrite([b"0123456789"], 0)
    assert file.pread_blocking(4, 3) == b"3456"
    assert file.pread_blocking(100, 8) == b"89"
    await file.close()
    with pytest.raises(OSError, match="closed"):
        file.pread_blocking(1, 0)


async def test_only_small_cached_reads_run_inline(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    file = await disk.open("f", create=True)
    await file.pwrite([b"abc"], 0)
    pread = real_disk._pread
    threads: list[int] = []

    def note_thread(descriptor: int, length: int, offset: int) -> bytes:
        threads.append(threading.get_ident())
        return pread(descriptor, length, offset)

    def not_cached(*_: object) -> int:
        raise BlockingIOError

    monkeypatch.setattr(real_disk, "_pread", note_thread)
    monkeypatch.setattr(os, "preadv", lambda *_: 1)
    assert await file.pread(3, 0) == b"abc"
    assert await file.pread(real_disk.CACHED_READ_BYTES_MAX + 1, 0) == b"abc"
    monkeypatch.setattr(os, "preadv", not_cached)
    assert await file.pread(3, 0) == b"abc"
    assert [thread == threading.get_ident() for thread in threads] == [True, False, False]
    await file.close()


async def test_synchronous_open_and_close(disk: RealDisk) -> None:
    file = await disk.open("a", create=True)
    await file.pwrite([b"0123"], 0)
    again = disk.open_blocking("a")
    assert again.pread_blocking(2, 1) == b"12"
    again.close_blocking()
    again.close_blocking()
    await again.close()
    with pytest.raises(OSError, match="closed"):
        again.pread_blocking(1, 0)
    assert await file.pread(1, 0) == b"0"
    file.close_blocking()
    with pytest.raises(OSError, match="closed"):
        await file.size()
    with pytest.raises(FileNotFoundError):
        disk.open_blocking("b")
    with pytest.raises(PermissionError):
        disk.open_blocking("../a")


async def test_synchronous_write(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    monkeypatch.setattr(os, "fdatasync", lambda _: synced.append(threading.get_ident()))
    file = await disk.open("a", create=True)
    assert file.pwrite_blocking([b"01", b"23"], 2) >= 0.0
    assert synced == []
    assert 0.0 <= file.pwrite_blocking([b"45"], 6, sync=True) < 5.0
    assert synced == [threading.get_ident()]
    assert await file.pread(10, 0) == b"\0\x00012345"
    await file.close()
    with pytest.raises(OSError, match="closed"):
        file.pwrite_blocking([b"x"], 0)


async def test_synchronous_write_raises_on_failed_sync(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "fdatasync", fail)
    file = await disk.open("a", create=True)
    with pytest.raises(SyncFailed):
        file.pwrite_blocking([b"x"], 0, sync=True)
    await file.close()


async def test_hard_link_survives_removal_of_original(disk: RealDisk) -> None:
    file = await disk.open("a", create=True)
    await file.pwrite([b"kept"], 0)
    await disk.link("a", "b")
    await disk.remove("a")
    assert await disk.read("b") == b"kept"
    with pytest.raises(FileExistsError):
        await disk.link("b", "b")
    await file.close()


async def test_free_bytes_of_directory(disk: RealDisk) -> None:
    await disk.make_directory("d")
    assert await disk.free_bytes("d") > 0
    with pytest.raises(FileNotFoundError):
        await disk.free_bytes("nowhere")


async def test_sync_fails_if_a_concurrent_sync_gets_the_error(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    has_started = threading.Event()
    may_return = threading.Event()

    def report_error_once(descriptor: int) -> None:
        if not has_started.is_set():
            has_started.set()
            may_return.wait(0.05)  # The wait times out unless the second sync overtakes this one.
            raise OSError(errno.EIO, "Input/output error")

    file = await disk.open("log", create=True)
    monkeypatch.setattr(os, "fdatasync", report_error_once)
    background = asyncio.create_task(file.sync())
    await asyncio.to_thread(has_started.wait, 30)
    with pytest.raises(SyncFailed):
        file.pwrite_blocking([b"record"], 0, sync=True)
    may_return.set()
    for call in (background, file.sync(), file.pwrite([b"record"], 0, sync=True)):
        with pytest.raises(SyncFailed):
            await call
    await file.close()


async def test_rewrite_writes_the_range_and_keeps_contents_and_modification_time(
    disk: RealDisk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = await disk.open("log", create=True)
    path = tmp_path / "data" / "log"
    await file.pwrite([b"0123456789"], 0)
    os.utime(path, (1000, 2000))
    calls = Mock(wraps=os)
    monkeypatch.setattr(real_disk, "_REWRITE_BYTES_MAX", 4)
    monkeypatch.setattr(real_disk, "write_vectored", calls.pwritev)
    monkeypatch.setattr(real_disk, "sync_data", calls.fsync)
    await file.rewrite_and_sync(2, 9)
    await file.close()
    assert [call.args[1:] for call in calls.mock_calls] == [([b"2345"], 2), ([b"678"], 6), ()]
    assert (path.read_bytes(), path.stat().st_mtime) == (b"0123456789", 2000)
