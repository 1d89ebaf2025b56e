"""A file of lines that several processes append to. It is outside their data directories, so `Disk` cannot open it."""

import logging
import os
from contextlib import suppress
from pathlib import Path

INCOMPLETE_SUFFIX = ".incomplete"
"""The suffix that the file gets when a write fails. A full disk allows a rename, but no further line."""

_log = logging.getLogger(__name__)


class SharedLog:
    """Appends lines to an existing file. Each line is one write, so those of several processes do not mix."""

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._descriptor: int | None = None
        try:
            self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        except OSError as error:
            self._abandon(str(error))

    def append(self, entry: bytes) -> None:
        """Appends an entry. After a failure, it marks the file as incomplete and discards all further entries."""
        if self._descriptor is None:
            return
        line = entry + b"\n"
        try:
            if os.write(self._descriptor, line) < len(line):
                self._abandon("a write was cut short")
        except OSError as error:
            self._abandon(str(error))

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _abandon(self, cause: str) -> None:
        _log.warning("cannot append to %s: %s", self._path, cause)
        self.close()
        with suppress(OSError):  # Another node has renamed it.
            self._path.rename(f"{self._path}{INCOMPLETE_SUFFIX}")
