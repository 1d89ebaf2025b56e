"""Records the exceptions that the application logs, without changing its logging."""

from __future__ import annotations

import logging
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from json import dumps, loads
from os import fstat, pread, write  # A test may replace these in `os`.
from typing import Any

import pytest

from .failures import describe_errors
from .origins import CLIENT_PACKAGES

BYTES_MAX = 1 << 18


class LoggedErrors:
    """The exceptions that one test's processes have logged. A file holds them, because a worker may be a fork."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._inode = fstat(descriptor).st_ino

    def add(self, logger: logging.Logger, level: object, value: object) -> None:
        """Records `value` if it is an exception. Client libraries and debug messages also log what they pass on."""
        if not issubclass(type(value), Exception):
            return
        if isinstance(level, int) and level >= logging.INFO and logger.name.partition(".")[0] not in CLIENT_PACKAGES:
            with suppress(Exception):  # The application must not notice.
                status = fstat(self._descriptor)  # A daemon may have closed the descriptor, and reused its number.
                if status.st_ino == self._inode and status.st_size < BYTES_MAX:
                    write(self._descriptor, dumps(describe_errors([value])).encode() + b"\n")  # type: ignore[list-item]

    def close(self) -> None:
        """Ignores later calls. A thread may still be inside one."""
        self._descriptor = -1

    def read(self) -> list[dict[str, object]]:
        """Returns the fields of each `orrery.explore.observation.ErrorText`."""
        with suppress(OSError, ValueError):
            return [each for line in pread(self._descriptor, BYTES_MAX, 0).split(b"\n")[:-1] for each in loads(line)]
        return []


@contextmanager
def record_logged_errors() -> Iterator[LoggedErrors]:
    """Records the exceptions in log records, and those being handled during a logging call, even a disabled one."""
    is_enabled_for, handle = logging.Logger.isEnabledFor, logging.Logger.handle

    def record_and_check(logger: logging.Logger, level: int) -> bool:
        errors.add(logger, level, sys.exc_info()[1])
        return is_enabled_for(logger, level)

    def record_and_handle(logger: logging.Logger, record: logging.LogRecord) -> Any:
        for values in (record.exc_info, record.args, (record.msg,)):
            for value in values if type(values) is tuple else ():
                errors.add(logger, record.levelno, value)
        return handle(logger, record)

    with tempfile.TemporaryFile("a+b") as file, pytest.MonkeyPatch.context() as patch:
        errors = LoggedErrors(file.fileno())
        patch.setattr(logging.Logger, "isEnabledFor", record_and_check)
        patch.setattr(logging.Logger, "handle", record_and_handle)
        try:
            yield errors
        finally:
            errors.close()
