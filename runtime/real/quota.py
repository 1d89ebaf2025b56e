"""An artificial free-space limit, with which `orrery chaos` simulates a full disk for one process.

A control file gives the number of bytes that the process may still write. The process tracks the size of its own files,
and fails with ENOSPC at the limit. Without the control file there is no limit.
"""

import os
import time
from errno import ENOSPC

POLL_INTERVAL_S = 0.5


class DiskQuota:
    """Tracks how many more bytes may be written under one directory."""

    def __init__(self, root: str, file: str) -> None:
        """Limits writes under `root` to the byte count in `file`, which may change at any time. Empty: no limit."""
        self._root = root
        self._file = file
        self._polled_s = float("-inf")
        self._limit_bytes: int | None = None
        self._remaining_bytes = float("inf")

    def remaining_bytes(self) -> float:
        """Returns the remaining quota in bytes, or infinity if there is no limit."""
        if self._file and time.monotonic() - self._polled_s >= POLL_INTERVAL_S:
            self._reload_limit()
            self._polled_s = time.monotonic()
        return self._remaining_bytes

    def charge(self, size: int) -> None:
        """Deducts `size` bytes from the remaining quota. Raises OSError (ENOSPC) if too few remain."""
        if size > self.remaining_bytes():
            raise OSError(ENOSPC, os.strerror(ENOSPC), self._root)
        self._remaining_bytes -= size

    def _reload_limit(self) -> None:
        try:
            with open(self._file, encoding="ascii") as file:
                given = int(file.read())
        except FileNotFoundError:
            self._limit_bytes = None
            self._remaining_bytes = float("inf")
            return
        used = _directory_size(self._root)
        if self._limit_bytes is None:
            self._limit_bytes = used + given
        self._remaining_bytes = self._limit_bytes - used


def _directory_size(directory: str) -> int:
    """Returns the total size of the files under `directory`, ignoring files deleted during the scan."""
    size = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            try:
                size += os.lstat(os.path.join(folder, name)).st_size
            except FileNotFoundError:
                continue
    return size
