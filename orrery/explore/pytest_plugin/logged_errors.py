"""Records the exceptions that the application logs, without changing its logging."""

from __future__ import annotations

import logging
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from json import dumps, loads
from os import fstat, pread, write  # A test may replace these in `os`.
from types import FrameType
from typing import Any

from .failures import describe_errors
from .origins import CLIENT_PACKAGES
from .patches import find_class, observe_calls, observe_lookups

BYTES_MAX = 1 << 18
_LIBRARY_METHODS = (("loguru._logger", "Logger", "_log"), ("structlog._base", "BoundLoggerBase", "_process_event"))
"""The methods through which each message of loguru and of structlog passes."""


class LoggedErrors:
    """The exceptions that one test's processes have logged. A file holds them, because a worker may be a fork."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._inode = fstat(descriptor).st_ino

    def add(self, logger_name: str, level: object, value: object) -> None:
        """Records `value` if it is an exception.

        Client libraries and debug messages are ignored, because they also log exceptions that they raise again.
        """
        if not issubclass(type(value), Exception):
            return
        if not isinstance(level, int) or level < logging.INFO:
            return
        package, _, _ = logger_name.partition(".")
        if package in CLIENT_PACKAGES:
            return
        with suppress(Exception):  # The application must not notice.
            status = fstat(self._descriptor)  # A daemon may have closed the descriptor, and reused its number.
            if status.st_ino == self._inode and status.st_size < BYTES_MAX:
                line = dumps(describe_errors([value])) + "\n"  # type: ignore[list-item]
                write(self._descriptor, line.encode())

    def close(self) -> None:
        """Ignores later calls. A thread may still be inside one."""
        self._descriptor = -1

    def read(self) -> list[dict[str, object]]:
        """Returns the fields of each `orrery.explore.observation.ErrorText`."""
        with suppress(OSError, ValueError):
            *complete_lines, _ = pread(self._descriptor, BYTES_MAX, 0).split(b"\n")
            return [error for line in complete_lines for error in loads(line)]
        return []


@contextmanager
def record_logged_errors() -> Iterator[LoggedErrors]:
    """Records the exceptions in log records, and those being handled during a logging call, even a disabled one."""

    def record_check(logger: logging.Logger, level: int) -> None:
        errors.add(logger.name, level, sys.exc_info()[1])

    def record_contents(record: logging.LogRecord, _: object) -> None:
        for values in (record.exc_info, record.args, (record.msg,)):
            if type(values) is tuple:
                for value in values:
                    errors.add(record.name, record.levelno, value)

    def record_library_call(logger: object, frame: FrameType) -> None:
        level, values = _read_library_call(logger, frame)
        candidates = (sys.exc_info()[1], *values)
        exceptions = [value for value in candidates if issubclass(type(value), Exception)]
        if exceptions and not _is_forwarded(frame):
            for value in exceptions:
                errors.add("", level, value)

    with tempfile.TemporaryFile("a+b") as file, ExitStack() as stack:
        errors = LoggedErrors(file.fileno())
        stack.enter_context(observe_calls(logging.Logger, "isEnabledFor", record_check))
        # Filters and handlers may look for the logger's caller, so no frame is added around them.
        stack.enter_context(observe_calls(logging.LogRecord, "__init__", after=record_contents))
        for module, owner, name in _LIBRARY_METHODS:
            stack.enter_context(observe_lookups(find_class(module, owner), name, record_library_call))
        try:
            yield errors
        finally:
            errors.close()


def _read_library_call(logger: object, frame: FrameType) -> tuple[int, list[object]]:
    """Returns the level and the arguments of the call of loguru or structlog that is running in `frame`."""
    variables = frame.f_locals
    level_variables = ("method_name", "_Logger__level", "level")
    method_name = frame.f_code.co_name  # The methods of loguru without such a variable are named after their level.
    level: Any = next((variables[name] for name in level_variables if name in variables), method_name)
    if not isinstance(level, int):
        level = logging.DEBUG if level.lower() in ("trace", "debug") else logging.INFO
    exception_option = vars(logger).get("_options", ())[:1]  # loguru's `opt(exception=...)` is its first option.
    values = [*variables.values(), *exception_option]
    for _ in range(2):  # Flattens two levels, because a keyword argument may be the tuple of `sys.exc_info`.
        values = [item for value in values for item in _items_of(value)]
    return level, values


def _items_of(value: Any) -> list[object]:
    if type(value) is dict:
        return list(value.values())
    if type(value) is tuple:
        return list(value)
    return [value]


def _is_forwarded(frame: FrameType | None) -> bool:
    """Returns whether a handler of `logging` is passing on a record, which may be that of a client library."""
    while frame is not None and frame.f_globals.get("__name__") != "logging":
        frame = frame.f_back
    return frame is not None
