"""The host's file system, accessed through thread pools."""

import asyncio
import contextlib
import errno
import fcntl
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar, TypeVarTuple

from runtime.disk import DirectoryInUse, SyncFailed
from runtime.platform import (
    boot_id,
    is_fsync_disabled,
    is_in_page_cache,
    sync_data,
    sync_file,
    write_vectored,
)
from runtime.real.direct_io import DirectWriter
from runtime.real.gradual_removal import FileRemover
from runtime.real.quota import DiskQuota
from runtime.real.write_behind import UnsyncedRanges, WriteBehind, write_back_in_steps

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

READ_THREADS_MAX = 16
WRITE_THREADS_MAX = 16
"""Maximum concurrent writes and syncs. They have a separate pool so that a scan of cold files never delays a log's
sync. The pool is larger than one disk needs because other disks may be mounted in the tree, and a hung disk blocks some
threads permanently.
"""
CACHED_READ_BYTES_MAX = 520 << 10
"""The maximum bytes read from the page cache on the event loop: 512 KiB of data plus framing."""
DIRECT_WRITE_BYTES_MIN = 256 << 10
"""The smallest write that may bypass the page cache. For less data, the extra device request outweighs the saving."""
_PARTS_PER_CALL_MAX = 1024
"""Maximum buffers per pwritev call (IOV_MAX on Linux)."""
_REWRITE_BYTES_MAX = 1 << 20


class RealDisk:
    """The directory tree under `root`.

    Threads start on demand, up to READ_THREADS_MAX and WRITE_THREADS_MAX. Cancelling a waiting task does not stop its
    thread: the write may still take effect, as after a crash.
    """

    def __init__(self, root: str, room_file: str = "") -> None:
        """Creates `root` if it is missing. Raises OSError if that fails or the directory is not writable.

        Stateless processes pass an empty `root`: there is no directory, and every operation fails. `room_file` can
        impose an artificial limit on free space; see `quota.py`.
        """
        self.root = os.path.abspath(root) if root else ""
        if self.root:
            os.makedirs(self.root, exist_ok=True)
            if not os.access(self.root, os.W_OK | os.X_OK):
                raise PermissionError(errno.EACCES, "the data directory cannot be written", self.root)
        self._create_pools()
        self.open_files: set[RealFile] = set()
        self.write_behind = WriteBehind()
        self.direct_writer = DirectWriter()
        self.quota = DiskQuota(self.root, room_file)
        self._remover = FileRemover()
        self._locks: dict[str, int] = {}
        self.boot_id = boot_id()

    def _create_pools(self) -> None:
        self.readers = ThreadPoolExecutor(READ_THREADS_MAX, "disk-read")
        self.writers = ThreadPoolExecutor(WRITE_THREADS_MAX, "disk-write")

    async def open(self, path: str, *, create: bool = False, private: bool = False) -> "RealFile":
        full = self.resolve(path)
        flags = os.O_RDWR | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        descriptor = await _run_blocking(self.writers, os.open, full, flags, 0o600 if private else 0o640)
        if create:
            self.write_behind.clear_failure(path)
        return RealFile(path, descriptor, self)

    def open_blocking(self, path: str) -> "RealFile":
        descriptor = os.open(self.resolve(path), os.O_RDWR | os.O_CLOEXEC)
        return RealFile(path, descriptor, self)

    def shared_file_path(self, path: str) -> str:
        return self.resolve(path)

    def open_other_process_file(self, address: str) -> "RealFile":
        descriptor = os.open(address, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        return RealFile(address, descriptor, self)

    async def read(self, path: str) -> bytes:
        return await _run_blocking(self.readers, _read_all, self.resolve(path))

    async def exists(self, path: str) -> bool:
        return await _run_blocking(self.readers, os.path.exists, self.resolve(path))

    async def list(self, directory: str) -> list[str]:
        return sorted(await _run_blocking(self.readers, os.listdir, self.resolve(directory)))

    async def make_directory(self, path: str) -> None:
        await _run_blocking(self.writers, os.makedirs, self.resolve(path), 0o750, True)

    async def rename(self, source: str, target: str) -> None:
        await _run_blocking(self.writers, os.replace, self.resolve(source), self.resolve(target))

    async def link(self, source: str, target: str) -> None:
        await _run_blocking(self.writers, os.link, self.resolve(source), self.resolve(target))

    async def remove(self, path: str) -> None:
        await _run_blocking(self.writers, self._remover.remove, self.resolve(path))

    async def sync_directory(self, path: str) -> None:
        await _run_blocking(self.writers, _sync_directory, self.resolve(path))

    async def free_bytes(self, directory: str) -> int:
        status = await _run_blocking(self.readers, os.statvfs, self.resolve(directory))
        available_bytes = status.f_bavail * status.f_frsize
        allowed_bytes = min(available_bytes, self.quota.remaining_bytes())
        return max(0, int(allowed_bytes))

    async def total_bytes(self, directory: str) -> int:
        status = await _run_blocking(self.readers, os.statvfs, self.resolve(directory))
        return status.f_blocks * status.f_frsize

    async def is_mounted(self, directory: str) -> bool:
        status = await _run_blocking(self.readers, os.stat, self.resolve(directory))
        root_status = await _run_blocking(self.readers, os.stat, self.root)
        return status.st_dev != root_status.st_dev

    def pending_writeback_bytes(self) -> int:
        return self.write_behind.pending_bytes

    async def lock(self, path: str) -> None:
        """Locks a file with flock, creating it if necessary, and writes the process id to it. Raises DirectoryInUse."""
        if path not in self._locks:
            self._locks[path] = await _run_blocking(self.readers, _lock_file, self.resolve(path))

    def release(self) -> None:
        """Waits for the calls in progress, and closes all files and locks, so that the files can be replaced."""
        self.readers.shutdown()
        self.writers.shutdown()
        self._create_pools()
        for file in tuple(self.open_files):
            file.close_blocking()
        self._unlock()

    def _unlock(self) -> None:
        for descriptor in self._locks.values():
            os.close(descriptor)
        self._locks.clear()

    def close(self) -> None:
        """Releases the locks and lets the threads exit when they finish. Process exit has the same effect."""
        self._unlock()
        self.readers.shutdown(wait=False)
        self.writers.shutdown(wait=False)
        self.write_behind.close()

    def resolve(self, path: str) -> str:
        """Returns the absolute path. Raises PermissionError for a path that could escape the root.

        The check is lexical only, because an operator may use a symbolic link to put part of the tree on another drive.
        """
        if not self.root:
            raise PermissionError(errno.EPERM, "this process was given no data directory", path)
        if path in ("", "."):
            return self.root
        if path.startswith("/") or "\0" in path or any(name in ("", ".", "..") for name in path.split("/")):
            raise PermissionError(errno.EPERM, "the path must be relative and stay under the disk's root", path)
        return os.path.join(self.root, path)


class RealFile:
    """An open file."""

    def __init__(self, path: str, descriptor: int, disk: RealDisk) -> None:
        self.path = path
        self._descriptor = descriptor
        self._disk = disk
        disk.open_files.add(self)
        self._unsynced = UnsyncedRanges()
        # A cancelled task leaves its thread running. Closing the descriptor then could redirect its write to the next
        # file opened, so the last user closes it.
        self._mutex = threading.Lock()
        self._users = 0
        """The number of worker threads that are using the descriptor."""
        self._closed = False
        self._sync_mutex = threading.Lock()
        self._sync_error: OSError | None = None
        """The first error of a sync. All later syncs fail with it."""

    async def pread(self, length: int, offset: int) -> bytes:
        """Reads in a thread, except for small page-cache hits, where the handoff would cost more than the read."""
        if length <= CACHED_READ_BYTES_MAX and not self._closed and is_in_page_cache(self._descriptor, length, offset):
            return _pread(self._descriptor, length, offset)
        return await self._run_in_pool(self._disk.readers, _pread, length, offset)

    def pread_blocking(self, length: int, offset: int) -> bytes:
        """Reads `length` bytes at `offset` on the calling thread, which must be the one that calls `close`."""
        # The descriptor cannot be closed concurrently, so skip reference counting, which costs twice the read.
        if self._closed:
            raise OSError(errno.EBADF, "the file is closed", self.path)
        return _pread(self._descriptor, length, offset)

    async def pwrite(self, parts: Sequence[bytes], offset: int, *, sync: bool = False, cache: bool = True) -> None:
        size = sum(map(len, parts))
        self._disk.quota.charge(size)
        bypasses_cache = not cache and size >= DIRECT_WRITE_BYTES_MIN
        direct = self._disk.direct_writer if bypasses_cache else None
        is_in_cache = await self._run_in_pool(self._disk.writers, self._write, direct, parts, offset, sync)
        if is_in_cache and not sync:
            self._record_unsynced_write(offset, size)

    def pwrite_blocking(self, parts: Sequence[bytes], offset: int, *, sync: bool = False) -> float:
        """Writes on the calling thread, which must be the thread that calls `close`. Returns the elapsed seconds."""
        # As in `pread_blocking`, the descriptor cannot be closed concurrently.
        if self._closed:
            raise OSError(errno.EBADF, "the file is closed", self.path)
        size = sum(map(len, parts))
        self._disk.quota.charge(size)
        begin_s = time.perf_counter()
        _pwrite(self._descriptor, parts, offset)
        if sync:
            self._run_sync_call(sync_data, self._descriptor)
        taken_s = time.perf_counter() - begin_s
        if not sync:
            self._record_unsynced_write(offset, size)
        return taken_s

    async def sync(self) -> None:
        self._disk.write_behind.raise_if_failed(self.path)
        chunks = self._unsynced.pop_unwritten_ranges(self._disk.write_behind.done_bytes)
        await self._run_in_pool(self._disk.writers, self._sync, chunks)

    async def rewrite_and_sync(self, start: int, end: int) -> None:
        await self._run_in_pool(self._disk.writers, _rewrite, start, end)
        await self.sync()

    async def truncate(self, size: int) -> None:
        await self._run_in_pool(self._disk.writers, _truncate, size)

    async def size(self) -> int:
        return await self._run_in_pool(self._disk.readers, _file_size)

    async def close(self) -> None:
        """Closes the file. If a thread is still using it, the descriptor is closed when that call finishes."""
        if self._mark_closed():
            await _run_blocking(self._disk.writers, os.close, self._descriptor)

    def close_blocking(self) -> None:
        if self._mark_closed():
            os.close(self._descriptor)

    def _write(
        self, descriptor: int, direct: DirectWriter | None, parts: Sequence[bytes], offset: int, sync: bool
    ) -> bool:
        """Writes with `direct` if possible. Returns True if the data went through the page cache instead."""
        is_in_cache = direct is None or not direct.try_write(descriptor, parts, offset)
        if is_in_cache:
            _pwrite(descriptor, parts, offset)
        if sync:
            self._run_sync_call(sync_data, descriptor)
        return is_in_cache

    def _sync(self, descriptor: int, ranges: Sequence[tuple[int, int]]) -> None:
        """Writes back the byte ranges in steps, with pauses for other I/O, and then syncs the file."""
        for start, end in ranges:
            next_step = partial(next, write_back_in_steps(descriptor, start, end), None)
            while (took_s := self._run_sync_call(next_step)) is not None:
                time.sleep(took_s)
        self._run_sync_call(sync_data, descriptor)

    def _run_sync_call(self, function: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Runs a call that reports writeback errors. Raises SyncFailed if this call or an earlier one failed.

        Linux reports an error once per open file. The calls are serialized, because one could otherwise succeed while
        another thread receives the error for the same data.
        """
        with self._sync_mutex:
            if self._sync_error is None:
                try:
                    return function(*arguments)
                except OSError as error:
                    self._sync_error = error
            raise SyncFailed(self._sync_error.errno, f"sync failed: {self._sync_error.strerror}") from self._sync_error

    def _record_unsynced_write(self, offset: int, size: int) -> None:
        """Records an unsynced write, and starts background writeback before much dirty data accumulates."""
        dirty_range = self._unsynced.add(offset, size)
        if dirty_range is not None:
            start, end = dirty_range
            write_behind = self._disk.write_behind
            job = partial(self._with_descriptor, write_behind.write_back, dirty_range)
            queued_bytes = write_behind.enqueue(self.path, end - start, job)
            self._unsynced.ranges.append((queued_bytes, start, end))

    def _mark_closed(self) -> bool:
        """Marks the file closed. Returns whether the caller must close the descriptor because no thread is using it."""
        with self._mutex:
            if self._closed:
                return False
            self._closed = True
            self._disk.open_files.discard(self)
            return self._users == 0

    async def _run_in_pool(self, pool: ThreadPoolExecutor, function: Callable[[int, *Ts], T], *arguments: *Ts) -> T:
        return await _run_blocking(pool, self._with_descriptor, function, arguments)

    def _with_descriptor(self, function: Callable[[int, *Ts], T], arguments: tuple[*Ts]) -> T:
        """Runs `function` in a worker thread while holding a reference to the descriptor."""
        with self._mutex:
            if self._closed:
                raise OSError(errno.EBADF, "the file is closed", self.path)
            self._users += 1
        try:
            return function(self._descriptor, *arguments)
        finally:
            with self._mutex:
                self._users -= 1
                is_last_user = self._users == 0 and self._is_closed()
            if is_last_user:
                os.close(self._descriptor)

    def _is_closed(self) -> bool:
        # A method so that mypy does not narrow `_closed`, which `close` may set between the two checks in
        # `_with_descriptor`.
        return self._closed


async def _run_blocking(pool: ThreadPoolExecutor, function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    if is_fsync_disabled():
        # Without syncs, a call only touches the page cache, and handing it to a thread costs more than the call.
        try:
            return function(*arguments)
        finally:
            await asyncio.sleep(0)
    return await asyncio.get_running_loop().run_in_executor(pool, function, *arguments)


def _read_all(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def _pread(descriptor: int, length: int, offset: int) -> bytes:
    data = os.pread(descriptor, length, offset)
    if len(data) == length or not data:
        return data
    # Linux returns at most 2 GiB per call, and a signal can shorten a read. Only an empty result means EOF.
    chunks = [data]
    received_bytes = len(data)
    while received_bytes < length:
        data = os.pread(descriptor, length - received_bytes, offset + received_bytes)
        if not data:
            break
        chunks.append(data)
        received_bytes += len(data)
    return b"".join(chunks)


def _pwrite(descriptor: int, parts: Sequence[bytes], offset: int) -> None:
    if len(parts) > _PARTS_PER_CALL_MAX:
        parts = [b"".join(parts)]
    total = sum(map(len, parts))
    written = write_vectored(descriptor, parts, offset) if total else 0
    if written < total:
        # A short write usually means a full disk, which the next call reports as ENOSPC.
        rest = memoryview(b"".join(parts))
        while written < total:
            written += os.pwrite(descriptor, rest[written:], offset + written)


def _rewrite(descriptor: int, start: int, end: int) -> None:
    with _keep_modification_time(descriptor):
        for offset in range(start, end, _REWRITE_BYTES_MAX):
            length = min(_REWRITE_BYTES_MAX, end - offset)
            data = _pread(descriptor, length, offset)
            _pwrite(descriptor, [data], offset)


def _truncate(descriptor: int, size: int) -> None:
    with _keep_modification_time(descriptor):
        os.ftruncate(descriptor, size)


@contextlib.contextmanager
def _keep_modification_time(descriptor: int) -> Iterator[None]:
    """Restores a file's modification time, which `orrery recover` reports as the time of the last write."""
    before = os.fstat(descriptor)
    yield
    with contextlib.suppress(OSError):  # Only the file's owner may set the time.
        os.utime(descriptor, ns=(before.st_atime_ns, before.st_mtime_ns))


def _file_size(descriptor: int) -> int:
    return os.fstat(descriptor).st_size


def _sync_directory(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    except OSError as error:
        raise SyncFailed(error.errno, f"sync failed: {error.strerror}", path) from error
    finally:
        os.close(descriptor)


def _lock_file(path: str) -> int:
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    except BlockingIOError as error:
        holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(descriptor)
        raise DirectoryInUse(errno.EBUSY, f"in use by process {holder}", path) from error
    except OSError:
        os.close(descriptor)
        raise
    return descriptor
