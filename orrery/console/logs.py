"""Streams a process's log to the page: the last lines first, then new ones."""

import asyncio
from collections.abc import AsyncGenerator

import msgspec

from net.http import HttpError
from orrery.cli.logs import LogFollower, format_log_line, last_lines, node_of_line, parse_log_record
from plugin.local.state import ClusterDirectory
from runtime.terminal import MULTILINE_WHITESPACE, escape_unprintable

LEVELS = ("debug", "info", "warning", "error", "critical")
LINES_MAX = 200
"""The number of existing log lines that the console sends when a browser opens the log stream."""
POLL_INTERVAL_S = 0.5
HEARTBEAT_S = 5.0
"""Idle seconds after which an empty batch is sent, to detect a disconnected page."""


class LogLine(msgspec.Struct, frozen=True):
    """A log line formatted for display."""

    level: str
    """The log level, or empty for a line that is not a log record, such as a traceback."""
    text: str


async def follow_log(directory: ClusterDirectory, node: str, level: str) -> AsyncGenerator[list[LogLine], None]:
    """Yields a node's log lines at or above `level` indefinitely. Lines that are not log records are always included.

    Raises HttpError.
    """
    state = directory.require_state()
    if node not in state.nodes or level not in LEVELS:
        raise HttpError(404, f"there is no log of {node!r} from level {level!r} on")
    wanted = ("", *LEVELS[LEVELS.index(level) :])
    log = state.colocated_nodes(node)[0]

    def is_wanted(line: str) -> bool:
        return node_of_line(log, line) == node and _line_log_level(line) in wanted

    followed = LogFollower(directory.log_path(log))
    lines = last_lines(directory.log_path(log), LINES_MAX, is_wanted)
    silent_s = HEARTBEAT_S
    try:
        while True:
            if lines or silent_s >= HEARTBEAT_S:
                yield [
                    LogLine(_line_log_level(line), escape_unprintable(format_log_line(line), MULTILINE_WHITESPACE))
                    for line in lines
                ]
                silent_s = 0.0
            await asyncio.sleep(POLL_INTERVAL_S)
            silent_s += POLL_INTERVAL_S
            lines = list(filter(is_wanted, followed.read()))
    finally:
        followed.close()


def _line_log_level(line: str) -> str:
    return str((parse_log_record(line) or {}).get("level", "")).lower()
