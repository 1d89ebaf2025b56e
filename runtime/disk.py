"""The disk interface.

The real and the simulated disk both provide these guarantees, and no others:

- A write is durable once a `sync` of that file that began after the write has returned. Until then a crash may
  keep all, some or none of its sectors, in any order.
- A created, renamed or removed directory entry is durable once `sync_directory` of its directory has returned.
- `rename` replaces the target atomically.
- After a failed sync, the state of all writes since the last successful sync is unknown. The caller must stop, and
  recover from the disk's contents after a restart. Retrying the sync proves nothing, because the kernel may have
  dropped the dirty pages (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020).
  All concurrent and later syncs of the same open file therefore fail too.
- The dropped pages can remain readable until the machine reboots. Recovery must call `rewrite_and_sync` for any data
  that it keeps without proof of a successful sync.

Paths are relative to the disk's root, with `/` as the separator. Errors are `OSError` with the platform's `errno`.
"""

import errno
from collections.abc import Sequence
from typing import Protocol


class SyncFailed(OSError):
    """A sync failed. The process must not acknowledge any more writes, and should stop."""


class DirectoryInUse(OSError):
    """Another process holds the lock of this data directory."""


def is_out_of_space(error: OSError) -> bool:
    """Returns whether a write failed on a full disk or an exhausted quota, and can be retried. A failed sync cannot."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT) and not isinstance(error, SyncFailed)


class ReadableFile(Protocol):
    """A file open for reading. Every call takes an explicit offset; there is no file position."""

    async def pread(self, length: int, offset: int) -> bytes:
        """Reads up to `length` bytes at `offset`; shorter only at the end of the file."""

    def pread_blocking(self, length: int, offset: int) -> bytes:
        """Reads up to `length` bytes at `offset`, and blocks the calling thread.

        It is for engines with a synchronous API, whose reads mostly hit the page cache, where a handoff to another
        thread costs ten times as much as the read.
        """

    async def size(self) -> int:
        """Returns the file size in bytes."""

    async def close(self) -> None:
        """Closes the file without syncing it. Idempotent."""


class File(ReadableFile, Protocol):
    """A file open for reading and writing."""

    async def pwrite(self, parts: Sequence[bytes], offset: int, *, sync: bool = False, cache: bool = True) -> None:
        """Writes `parts` contiguously at `offset`, extending the file if necessary.

        With `sync`, returns only when they are durable. The write and the sync share one thread handoff.
        `cache=False` is a hint that the data is unlikely to be read, so the write may bypass the page cache and wait
        for the device. It has no effect on durability.
        """

    def pwrite_blocking(self, parts: Sequence[bytes], offset: int, *, sync: bool = False) -> float:
        """Writes data at an offset while blocking the calling thread, and returns the elapsed seconds.

        It suits a log whose sync is faster than a round trip to another thread. The caller must switch to `pwrite` if
        the device is slow.
        """

    async def sync(self) -> None:
        """Makes the file's data and size durable. Raises SyncFailed."""

    async def rewrite_and_sync(self, start: int, end: int) -> None:
        """Writes the bytes in [start, end) again and syncs the file, so they are durable even if an earlier process
        failed to sync them. No other write may run concurrently. Raises OSError or SyncFailed.
        """

    async def truncate(self, size: int) -> None:
        """Truncates or zero-extends the file to `size` bytes. Durable after the next sync."""

    def close_blocking(self) -> None:
        """Closes the file on the calling thread. Meant for files that were only read, which close immediately."""


class Disk(Protocol):
    """The file system interface for a directory tree that belongs to one process."""

    boot_id: str
    """Identifies the machine's current boot, within which unsynced writes survive process crashes. Empty if unknown."""

    async def open(self, path: str, *, create: bool = False, private: bool = False) -> File:
        """Opens a file for reading and writing. With `create`, the file must not exist; otherwise it must exist.

        A file that is created with `private` has mode 0600.
        """

    def open_blocking(self, path: str) -> File:
        """Opens an existing file, blocking the calling thread for the duration of the I/O.

        Meant for callers that keep only a few of many files open, and need another during a synchronous call. A
        recently opened file is usually in the kernel's directory cache.
        """

    def shared_file_path(self, path: str) -> str:
        """Returns the name that other local processes pass to `open_other_process_file`, or an empty string if
        unsupported.
        """

    def open_other_process_file(self, address: str) -> File:
        """Opens another local process's file read-only, on the calling thread.

        Raises OSError. If the other process is actually on another machine, the address may name a different file, so
        callers must verify the contents.
        """

    async def read(self, path: str) -> bytes:
        """Returns the entire contents of a file. Use it only for small files."""

    async def exists(self, path: str) -> bool:
        """Returns whether a file or directory exists."""

    async def list(self, directory: str) -> list[str]:
        """Returns the sorted entry names of a directory."""

    async def make_directory(self, path: str) -> None:
        """Creates a directory and its parents, unless they exist."""

    async def rename(self, source: str, target: str) -> None:
        """Renames a file, atomically replacing any existing target."""

    async def link(self, source: str, target: str) -> None:
        """Creates a hard link. The target must not exist, and the file must not be written afterwards."""

    async def remove(self, path: str) -> None:
        """Removes a file. The space of a large file may be reclaimed later."""

    async def sync_directory(self, path: str) -> None:
        """Makes the entries of a directory durable. Raises SyncFailed."""

    async def free_bytes(self, directory: str) -> int:
        """Returns the free space in bytes of the disk that holds `directory`."""

    async def total_bytes(self, directory: str) -> int:
        """Returns the capacity in bytes of the disk that holds `directory`."""

    async def is_mounted(self, directory: str) -> bool:
        """Returns whether a directory is on a different device than the root of this tree."""

    def pending_writeback_bytes(self) -> int:
        """Returns the number of unsynced bytes queued for background writeback."""

    async def lock(self, path: str) -> None:
        """Acquires an exclusive lock, held until the process exits. Raises DirectoryInUse."""
