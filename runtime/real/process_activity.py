"""Observes whether the processes of another program are working."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import suppress

from runtime.real.keeper_process import descendants

_BUSY_STATES = ("R", "D", "U")
"""Running or waiting for a processor, and waiting for a disk on Linux and on macOS."""
# Indexes into the fields that follow the name in /proc/PID/stat. proc_pid_stat(5) numbers them 3, 14 and 15.
_STATE_FIELD = 0
_CPU_TIME_FIELDS = slice(11, 13)


class ProcessActivity:
    """The activity of a process and its descendants."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._cpu_times: dict[int, str] = {}

    @property
    def is_running(self) -> bool:
        return any(_sample([self._pid]))

    def has_worked(self) -> bool:
        """Returns whether one of the processes is busy, or has started, exited or used CPU time since the last call."""
        samples = list(_sample([self._pid, *descendants(self._pid)]))
        previous = self._cpu_times
        self._cpu_times = {pid: cpu_time for pid, _, cpu_time in samples}
        is_busy = any(state.startswith(_BUSY_STATES) for _, state, _ in samples)
        return is_busy or self._cpu_times != previous


def _sample(pids: list[int]) -> Iterator[tuple[int, str, str]]:
    """Yields the ID, the state and the CPU time of each process that still exists."""
    if os.path.exists("/proc/self/stat"):
        for pid in pids:
            with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", encoding="latin-1") as file:
                _, _, after_name = file.read().rpartition(")")
                fields = after_name.split()
                yield pid, fields[_STATE_FIELD], " ".join(fields[_CPU_TIME_FIELDS])
        return
    command = ["/bin/ps", "-o", "pid=", "-o", "state=", "-o", "time=", "-p", ",".join(map(str, pids))]
    listing = subprocess.run(command, capture_output=True, text=True, check=False)
    for line in listing.stdout.splitlines():
        number, state, cpu_time = line.split()
        yield int(number), state, cpu_time
