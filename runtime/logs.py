"""Structured logging on the standard `logging` module: JSON lines, or colored lines on a terminal.

Pass fields with `extra=`: `log.info("became leader", extra={"group": 3, "term": 7})`.
"""

import json
import logging
import sys
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import TextIO

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_COLOURS = {"DEBUG": "2", "INFO": "32", "WARNING": "33", "ERROR": "31", "CRITICAL": "1;31"}


LOG_IDENTITY: ContextVar[tuple[str, str] | None] = ContextVar("LOGGED_AS", default=None)
"""The service and node to attribute records to, when one process hosts several."""


def extra_fields(record: logging.LogRecord) -> dict[str, object]:
    """Returns the fields that the caller passed with `extra=`."""
    return {key: value for key, value in vars(record).items() if key not in _STANDARD}


class JsonFormatter(logging.Formatter):
    """Formats a record as JSON: time (RFC 3339, UTC), level, service, node, logger, message, extra fields, error."""

    def __init__(self, service: str, node: str) -> None:
        super().__init__()
        self._service = service
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        service, node = LOG_IDENTITY.get() or (self._service, self._node)
        line: dict[str, object] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "service": service,
            "node": node,
            "logger": record.name.removeprefix("orrery._layers."),  # The layers' package in a wheel.
            "message": record.getMessage(),
        }
        for key, value in extra_fields(record).items():
            line.setdefault(key, value)
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return json.dumps(line, default=str, ensure_ascii=False)


class TerminalFormatter(logging.Formatter):
    """Formats a record in color, as in `12:00:00.123 INFO kv-1 became leader group=3`."""

    def __init__(self, service: str, node: str) -> None:
        super().__init__()
        self._identity = (service, node)

    def format(self, record: logging.LogRecord) -> str:
        """Formats a log record as a colored line without a trailing newline, followed by any traceback."""
        time = datetime.fromtimestamp(record.created, UTC).strftime("%H:%M:%S.%f")[:-3]
        service, node = LOG_IDENTITY.get() or self._identity
        colour = _COLOURS.get(record.levelname, "0")
        fields = "".join(f" \x1b[2m{key}=\x1b[0m{value}" for key, value in extra_fields(record).items())
        line = f"{time} \x1b[{colour}m{record.levelname:<8}\x1b[0m {node or service} {record.getMessage()}{fields}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


def configure_logs(service: str, node: str, *, level: str = "INFO", stream: TextIO | None = None) -> None:
    """Sends all logs to `stream` (stderr by default), replacing what was configured before.

    Raises ValueError for an unknown level.
    """
    target = stream if stream is not None else sys.stderr
    handler = logging.StreamHandler(target)
    handler.setFormatter(TerminalFormatter(service, node) if target.isatty() else JsonFormatter(service, node))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    if logging.getLevelName(root.level) != level.upper():  # It writes to every logger, which copies shared pages.
        root.setLevel(level.upper())
