"""Redirects a process's output to a size-limited, rotated file.

The file replaces descriptors 1 and 2, so it captures everything: log records, tracebacks of failed imports and output
of C libraries. A rotating log handler would miss those, and a pipe to a supervisor would add a process that can fail.
"""

import asyncio
import os

from runtime.timers import aligned_delay_s

BYTES_MAX = 16 * 1024 * 1024
"""The size above which a log file is renamed to `.1`, replacing the previous one. Checked every CHECK_S."""
CHECK_S = 2.0


class LogFile:
    """The file that receives a process's output."""

    def __init__(self, path: str, bytes_max: int = BYTES_MAX) -> None:
        """Opens the file for appending and redirects standard output and error to it. Raises OSError."""
        self._path = path
        self._bytes_max = bytes_max
        self._handle: asyncio.TimerHandle | None = None
        self._redirect()

    def start(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(aligned_delay_s(CHECK_S), self._rotate_and_reschedule)

    def stop(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def move(self, path: str) -> None:
        """Appends the output so far to another file, and continues there. Raises OSError."""
        with open(self._path, "rb") as earlier:  # noqa: PTH123 - no pathlib in a server for one call
            self._path = path
            self._redirect()
            os.write(1, earlier.read())

    def rotate_when_full(self) -> bool:
        """Rotates the file if it exceeds its maximum size, and returns whether it did. No lines are lost."""
        try:
            if os.fstat(1).st_size <= self._bytes_max:
                return False
            os.replace(self._path, f"{self._path}.1")  # noqa: PTH105 - no pathlib in a server for one call
            self._redirect()
        except OSError:
            # A full disk or a deleted log directory must not crash the service.
            return False
        return True

    def _rotate_and_reschedule(self) -> None:
        self.rotate_when_full()
        self.start()

    def _redirect(self) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        os.dup2(descriptor, 1)
        os.dup2(descriptor, 2)
        os.close(descriptor)
