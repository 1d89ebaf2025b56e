"""Large writes that bypass the page cache, for data that is unlikely to be read.

A buffered write allocates, fills and later writes back a page for every 4 KiB, which costs several times as much CPU
time as the copy alone, and evicts data that readers need. Direct I/O requires aligned offsets, lengths and addresses,
so the data is copied into a reusable aligned buffer. Partial blocks at either end go through the page cache, so the
file has the same contents and size as after a buffered write. The kernel flushes and invalidates cached pages that a
direct write replaces. This is only safe if no other write to the same pages runs concurrently.

A direct write is no more durable than a buffered one: the device's cache and the file's size still need a sync.
"""

import errno
import mmap
import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from runtime.platform import allocate_aligned_buffer, reopen_for_direct_writes

BLOCK_BYTES = max(4096, mmap.PAGESIZE)
"""The alignment of direct writes, which is a multiple of both the page size and the usual sector sizes."""
BUFFER_BYTES = 4 << 20
"""The size of an aligned buffer, and so the maximum size of one system call."""
IDLE_BUFFERS_MAX = 3
"""The maximum number of aligned buffers that are kept for reuse."""
_FALLBACK_ERRNOS = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOMEM})
"""Errors that a buffered write avoids: the file system requires a larger alignment or rejects direct writes after it
has accepted the flag, or the aligned buffer cannot be allocated or pinned.
"""


class DirectWriter:
    """Writes with direct I/O. It is thread-safe."""

    def __init__(self) -> None:
        self._idle_buffers: deque[memoryview] = deque(maxlen=IDLE_BUFFERS_MAX)

    def try_write(self, descriptor: int, parts: Sequence[bytes], offset: int) -> bool:
        """Writes `parts` at `offset` in ascending order, so that an interrupted append leaves no gap. Raises OSError.

        Returns False if direct I/O is unsupported or lacks resources. The caller must then repeat the entire write
        through the page cache.
        """
        direct = reopen_for_direct_writes(descriptor)
        if direct is None:
            return False
        try:
            with self._borrow_buffer() as buffer:
                for chunk, position in _copy_in_chunks(parts, offset, buffer):
                    _write_chunk(descriptor, direct, chunk, position)
        except OSError as error:
            if error.errno not in _FALLBACK_ERRNOS:
                raise
            return False
        finally:
            os.close(direct)
        return True

    @contextmanager
    def _borrow_buffer(self) -> Iterator[memoryview]:
        try:
            buffer = self._idle_buffers.pop()
        except IndexError:
            buffer = allocate_aligned_buffer(BUFFER_BYTES)
        try:
            yield buffer
        finally:
            self._idle_buffers.append(buffer)


def _copy_in_chunks(parts: Sequence[bytes], offset: int, buffer: memoryview) -> Iterator[tuple[memoryview, int]]:
    """Yields the data as views of `buffer`, each with its file offset and valid until the next is requested.

    A byte has the same position within its block in the buffer as in the file.
    """
    start = end = offset % BLOCK_BYTES
    for part in parts:
        rest = memoryview(part)
        while len(rest) > (free := len(buffer) - end):
            buffer[end:] = rest[:free]
            yield buffer[start:], offset
            rest = rest[free:]
            offset = offset + len(buffer) - start
            start = end = 0
        buffer[end : end + len(rest)] = rest
        end += len(rest)
    yield buffer[start:end], offset


def _write_chunk(buffered: int, direct: int, data: memoryview, offset: int) -> None:
    """Writes whole blocks to the descriptor `direct`, and partial blocks to `buffered`."""
    while data:
        bytes_to_boundary = -offset % BLOCK_BYTES
        whole_block_bytes = len(data) - len(data) % BLOCK_BYTES
        if bytes_to_boundary:
            written = os.pwrite(buffered, data[:bytes_to_boundary], offset)
        elif not whole_block_bytes:
            written = os.pwrite(buffered, data, offset)
        else:
            written = os.pwrite(direct, data[:whole_block_bytes], offset)
            if not written:  # bcachefs has rejected direct writes this way, and a retry would never end.
                raise OSError(errno.ENOTSUP, "a direct write made no progress")
        # A short write usually means a full disk, which the next call reports as ENOSPC.
        data = data[written:]
        offset = offset + written
