"""Ends the processes that a command or an interrupted seed step has left behind.

`orrery run` leaves its command in the caller's process group, so that terminals and job control work. The command's
descendants are therefore recognized by a variable in their environment, which only Linux exposes.
"""

import os
import signal
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from orrery.supervision import processes
from plugin.errors import OperatorError
from plugin.local.liveness import process_start_time

STOP_S_MAX = 2.0
"""Seconds between SIGTERM and SIGKILL."""


def end_leftovers(variable: str, sessions: Collection[int], known: Collection[tuple[int, str]]) -> None:
    """Ends the `known` processes, and those in `sessions` that have `variable` (NAME=VALUE) in their environment.

    A daemon has a session of its own, and is not ended: other commands may share it, as they share Gradle's.
    """
    for number in (signal.SIGTERM, signal.SIGKILL):
        found = {*known, *find_processes(variable, sessions)}
        signalled = [(pid, start) for pid, start in found if _signal_if_permitted(pid, start, number)]
        if not signalled:
            return
        deadline_s = time.monotonic() + STOP_S_MAX
        for pid, start in signalled:
            processes.wait_for_exit(pid, start, deadline_s - time.monotonic())


def _signal_if_permitted(pid: int, start: str, number: signal.Signals) -> bool:
    try:
        return processes.send_signal(pid, start, number)
    except OperatorError:  # A command such as sudo has changed its user.
        return False


def find_processes(variable: str, sessions: Collection[int]) -> Iterator[tuple[int, str]]:
    """Yields the ID and the start time of each process in `sessions` that has `variable` in its environment."""
    marker = os.fsencode(variable)
    for entry in Path("/proc").glob("[0-9]*"):
        pid = int(entry.name)
        with suppress(OSError):
            start = process_start_time(pid) if os.getsid(pid) in sessions else None
            if start and marker in (entry / "environ").read_bytes().split(b"\0"):
                yield pid, start
