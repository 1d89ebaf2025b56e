"""A bounded pool of an engine's open files, which closes the least recently used file first.

A closed file is reopened synchronously on use, which takes microseconds because the kernel has cached its name. A file
that a worker thread is using stays open.
"""

from collections import Counter, OrderedDict
from collections.abc import Sequence
from typing import TypeAlias, cast

from runtime import Disk, File
from runtime.disk import is_out_of_space

Buffer: TypeAlias = bytes | bytearray | memoryview

WRITE_NOW_BYTES_MAX = 64 << 10
"""Maximum size of a write to the page cache that is done synchronously, because a thread handoff would cost more."""


class FilePool:
    """Reads and writes files by path. At most `files_max` are open, plus any that worker threads are using."""

    def __init__(self, disk: Disk, files_max: int) -> None:
        if files_max < 1:
            raise ValueError("files_max must be at least 1")
        self.files_max = files_max
        self.reopened = 0
        """Number of times that a file had to be reopened on demand."""
        self._disk = disk
        self._open: OrderedDict[str, File] = OrderedDict()
        self._users: Counter[str] = Counter()
        """The number of operations in progress on each file. A file with any is not evicted."""

    def __len__(self) -> int:
        return len(self._open)

    async def open(self, path: str) -> None:
        """Opens a file ahead of its first use. Raises OSError."""
        file = await self._disk.open(path)
        self.close_file(path)
        self._open[path] = file
        self._evict_excess(path)

    async def create(self, path: str) -> None:
        """Creates an empty file unless it exists, as it may if a peer's copy arrived first. Raises OSError."""
        try:
            self._open[path] = await self._disk.open(path, create=True)
        except FileExistsError:
            return
        self._evict_excess(path)

    async def replace(self, path: str, content: bytes) -> None:
        """Creates or replaces a small file. This is neither atomic nor durable. Raises OSError."""
        self.close_file(path)
        try:
            file = await self._disk.open(path, create=True)
        except FileExistsError:
            await self._disk.remove(path)
            file = await self._disk.open(path, create=True)
        try:
            await _write_blocking_first(file, [content], 0)
        finally:
            file.close_blocking()

    async def read(self, path: str, length: int, position: int) -> bytes:
        """Reads up to `length` bytes at `position`. Raises OSError."""
        file = self._acquire(path)
        try:
            return await file.pread(length, position)
        finally:
            self._release(path)

    async def size(self, path: str) -> int:
        """Returns the file size in bytes. Raises OSError."""
        file = self._acquire(path)
        try:
            return await file.size()
        finally:
            self._release(path)

    async def write(
        self, path: str, parts: Sequence[Buffer], position: int, size_bytes: int, *, cache: bool = True
    ) -> None:
        """Writes `parts`, which total `size_bytes`, without syncing. See `File.pwrite` for `cache`. Raises OSError."""
        # The disk accepts any buffer, although its interface declares bytes.
        parts = cast(Sequence[bytes], parts)
        file = self._acquire(path)
        try:
            if size_bytes <= WRITE_NOW_BYTES_MAX:
                await _write_blocking_first(file, parts, position)
            else:
                await file.pwrite(parts, position, cache=cache)
        finally:
            self._release(path)

    async def sync(self, path: str) -> None:
        """Syncs all writes to the file, including those through other descriptors. Raises SyncFailed."""
        file = self._acquire(path)
        try:
            await file.sync()
        finally:
            self._release(path)

    async def truncate(self, path: str, size_bytes: int) -> None:
        """Truncates the file to `size_bytes`. Raises OSError."""
        file = self._acquire(path)
        try:
            await file.truncate(size_bytes)
        finally:
            self._release(path)

    def close_file(self, path: str) -> None:
        file = self._open.pop(path, None)
        if file is not None:
            file.close_blocking()

    def close(self) -> None:
        """Closes all files. A file that a worker thread is using is closed when that thread finishes."""
        self.files_max = 0
        self._evict_excess()

    def get_or_reopen(self, path: str) -> File:
        """Returns the file at `path`, reopening it if needed, for use in one synchronous call. Raises OSError."""
        file = self._open.get(path)
        if file is None:
            file = self._open[path] = self._disk.open_blocking(path)
            self.reopened += 1
            self._evict_excess(path)
        else:
            self._open.move_to_end(path)
        return file

    def _acquire(self, path: str) -> File:
        file = self.get_or_reopen(path)
        self._users[path] += 1
        return file

    def _release(self, path: str) -> None:
        self._users[path] -= 1
        if not self._users[path]:
            del self._users[path]
        self._evict_excess()

    def _evict_excess(self, keep_path: str = "") -> None:
        """Closes the least recently used files above the limit, except `keep_path` and those in use."""
        while len(self._open) > self.files_max:
            evictable = (path for path in self._open if path not in self._users and path != keep_path)
            oldest = next(evictable, None)
            if oldest is None:
                return
            self._open.pop(oldest).close_blocking()


async def _write_blocking_first(file: File, parts: Sequence[bytes], position: int) -> None:
    """Writes synchronously. If the disk is full, retries with `pwrite`, which can wait for free space."""
    try:
        file.pwrite_blocking(parts, position)
    except OSError as error:
        if not is_out_of_space(error):
            raise
        await file.pwrite(parts, position)
