"""Paced background writeback, which keeps log syncs from queuing behind large writes.

The kernel holds unsynced writes for up to 30 seconds and then writes them in one burst, as does a late sync of a large
file. A device also accepts data into its cache at memory speed and persists it only on a flush, so the next sync of any
file pays for all data since the last one: about 1 ms per MiB on a good disk. This module therefore sends small amounts,
and flushes each before sending more.
"""

import ctypes
import errno
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from runtime.disk import SyncFailed
from runtime.platform import sync_data

STEP_BYTES = 1 << 20
"""Bytes per writeback step, and the amount of unsynced data in a file that triggers writeback. A log sync waits for at
most one step.
"""
SPREAD_S = 0.5
"""The period in seconds over which queued writeback is spread evenly, because writes come in bursts."""
LATE_PAUSE_S = 0.05
"""Seconds between writeback steps if a backlog remains SPREAD_S after the last write. Such a backlog is not urgent, so
the pause leaves almost all of the device's bandwidth to other I/O.
"""
_WAIT_WRITE_WAIT = 1 | 2 | 4
"""Flags that make sync_file_range(2) return only after the pages have reached the device."""


def _load_sync_file_range() -> Callable[[int, int, int, int], int] | None:
    try:
        call = ctypes.CDLL(None, use_errno=True).sync_file_range
    except (OSError, AttributeError):
        return None  # Not Linux: leave writeback to the kernel.
    call.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    return call


_sync_file_range = _load_sync_file_range()


def write_back_in_steps(descriptor: int, start: int, end: int) -> Iterator[float]:
    """Flushes a byte range of a file to the device in steps, without syncing the file's size.

    Yields the duration of each step in seconds. Raises OSError.
    """
    if _sync_file_range is None:
        return
    try:
        directory = os.path.dirname(os.readlink(f"/proc/self/fd/{descriptor}"))
        directory_descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return  # Without /proc, leave writeback to the kernel.
    try:
        for offset in range(start, end, STEP_BYTES):
            begin_s = time.perf_counter()
            if _sync_file_range(descriptor, offset, min(STEP_BYTES, end - offset), _WAIT_WRITE_WAIT):
                number = ctypes.get_errno()
                raise OSError(number, os.strerror(number))
            # Flush the device cache. Syncing the file itself would first write all its remaining dirty pages.
            sync_data(directory_descriptor)
            yield time.perf_counter() - begin_s
    finally:
        os.close(directory_descriptor)


class UnsyncedRanges:
    """The byte ranges of a file written since its last sync. Not thread-safe."""

    def __init__(self) -> None:
        self.ranges: list[tuple[int, int, int]] = []
        """The byte ranges queued for writeback, as (token from `WriteBehind.enqueue`, start, end)."""
        self._size = 0
        """The bytes written since `add` last returned a range. Unless it is 0, [_start, _end) covers these writes."""
        self._start = 0
        self._end = 0

    def add(self, offset: int, size: int) -> tuple[int, int] | None:
        """Records a write. Returns a range for writeback once STEP_BYTES have accumulated."""
        end = offset + size
        if self._size:
            self._start = min(self._start, offset)
            self._end = max(self._end, end)
        else:
            self._start = offset
            self._end = end
        self._size += size
        if self._size < STEP_BYTES:
            return None
        self._size = 0
        return self._start, self._end

    def pop_unwritten_ranges(self, done_bytes: int) -> list[tuple[int, int]]:
        """Clears the queued ranges, and returns those beyond the first `done_bytes` bytes that were queued."""
        ranges, self.ranges = self.ranges, []
        return [(start, end) for queued_bytes, start, end in ranges if queued_bytes > done_bytes]


class WriteBehind:
    """The background thread that writes back ranges sequentially for all files of a disk."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "disk-behind")
        self._queued_bytes = 0
        self.done_bytes = 0
        self._due_s = 0.0
        """The time, on `time.perf_counter`, by which the queued ranges should be written."""
        self._failures: dict[str, OSError] = {}
        """Writeback errors by path. The kernel does not repeat a reported error to descriptors opened later."""

    @property
    def pending_bytes(self) -> int:
        return self._queued_bytes - self.done_bytes

    def enqueue(self, path: str, size: int, work: Callable[[], None]) -> int:
        """Queues a range of `size` bytes for writeback. `work` must call `write_back`.

        Returns the value that `done_bytes` will have when the range is written.
        """
        self._queued_bytes += size
        self._due_s = time.perf_counter() + SPREAD_S
        self._thread.submit(self._run_job, path, size, work)
        return self._queued_bytes

    def write_back(self, descriptor: int, start: int, end: int) -> None:
        """Writes back a range through a separately opened descriptor, so that the kernel also reports any error to the
        next sync of the original descriptor. Raises OSError.
        """
        try:
            reopened = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            return
        try:
            for took_s in write_back_in_steps(reopened, start, end):
                steps_left = self.pending_bytes / STEP_BYTES
                left_s = self._due_s - time.perf_counter()
                pause_s = left_s / steps_left if left_s > 0 else LATE_PAUSE_S
                # On a slow device, leave at least half of the time to other I/O.
                time.sleep(max(took_s, pause_s))
        finally:
            os.close(reopened)

    def raise_if_failed(self, path: str) -> None:
        """Raises SyncFailed if writeback of any part of the file failed."""
        if (failure := self._failures.get(path)) is not None:
            raise SyncFailed(failure.errno, f"sync failed: {failure.strerror}", path) from failure

    def clear_failure(self, path: str) -> None:
        self._failures.pop(path, None)

    def close(self) -> None:
        """Cancels queued writeback, leaving it to the kernel."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _run_job(self, path: str, size: int, work: Callable[[], None]) -> None:
        try:
            work()
        except OSError as error:
            if error.errno != errno.EBADF:  # EBADF: the file was closed, and the kernel writes the rest.
                self._failures[path] = error
        finally:
            self.done_bytes += size
