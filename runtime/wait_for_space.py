"""A disk wrapper whose writes wait for free space instead of failing.

Running out of space is the only write error that leaves the file in a known state, so the same write can be retried at
the same offset. A process that writes a log, table or snapshot therefore does not have to exit.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

from runtime.disk import Disk, File, is_out_of_space

T = TypeVar("T")

RETRY_INTERVAL_S = 0.5

_log = logging.getLogger(__name__)


class WaitForSpaceDisk:
    """A `Disk` that retries operations on the wrapped disk until space is available."""

    def __init__(self, disk: Disk) -> None:
        self.waiting = 0
        """The number of operations that are waiting for space."""
        self.on_full: Callable[[], None] = lambda: None
        """A callback that runs when the disk becomes full and the first write starts waiting for space."""
        self._disk = disk
        self._may_wait = True
        self.boot_id = disk.boot_id
        self.shared_file_path = disk.shared_file_path
        self.open_other_process_file = disk.open_other_process_file
        self.read = disk.read
        self.exists = disk.exists
        self.list = disk.list
        self.remove = disk.remove
        self.sync_directory = disk.sync_directory
        self.free_bytes = disk.free_bytes
        self.total_bytes = disk.total_bytes
        self.pending_writeback_bytes = disk.pending_writeback_bytes
        self.is_mounted = disk.is_mounted
        self.lock = disk.lock

    async def open(self, path: str, *, create: bool = False, private: bool = False) -> File:
        file = await self.retry_while_full(partial(self._disk.open, path, create=create, private=private))
        return _WaitForSpaceFile(self, file)

    def open_blocking(self, path: str) -> File:
        return _WaitForSpaceFile(self, self._disk.open_blocking(path))

    async def make_directory(self, path: str) -> None:
        await self.retry_while_full(partial(self._disk.make_directory, path))

    async def rename(self, source: str, target: str) -> None:
        await self.retry_while_full(partial(self._disk.rename, source, target))

    async def link(self, source: str, target: str) -> None:
        await self.retry_while_full(partial(self._disk.link, source, target))

    def stop_retrying(self) -> None:
        """Makes writes fail from now on if the disk is full. Called during shutdown."""
        self._may_wait = False

    async def retry_while_full(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Runs `attempt`, retrying while the disk is full, and returns its result."""
        try:
            return await attempt()
        except OSError as error:
            if not self._should_retry(error):
                raise
        if not self.waiting:
            _log.error("the disk is full: writes are blocked until space is freed")
            self.on_full()
        self.waiting += 1
        try:
            while True:
                await asyncio.sleep(RETRY_INTERVAL_S)
                try:
                    return await attempt()
                except OSError as error:
                    if not self._should_retry(error):
                        raise
        finally:
            self.waiting -= 1

    def _should_retry(self, error: OSError) -> bool:
        return self._may_wait and is_out_of_space(error)


class _WaitForSpaceFile:
    """A file of a `WaitForSpaceDisk`. `pwrite_blocking` still fails on a full disk, because its caller cannot wait."""

    def __init__(self, disk: WaitForSpaceDisk, file: File) -> None:
        self._disk = disk
        self._file = file
        self.pread = file.pread
        self.pread_blocking = file.pread_blocking
        self.pwrite_blocking = file.pwrite_blocking
        self.sync = file.sync
        self.size = file.size
        self.close = file.close
        self.close_blocking = file.close_blocking

    async def pwrite(self, parts: Sequence[bytes], offset: int, *, sync: bool = False, cache: bool = True) -> None:
        await self._disk.retry_while_full(partial(self._file.pwrite, parts, offset, sync=sync, cache=cache))

    async def rewrite_and_sync(self, start: int, end: int) -> None:
        await self._disk.retry_while_full(partial(self._file.rewrite_and_sync, start, end))

    async def truncate(self, size: int) -> None:
        await self._disk.retry_while_full(partial(self._file.truncate, size))
