"""Identifies a local process by its ID and its start time, because process IDs are reused."""

import os
import subprocess
from contextlib import suppress
from functools import cache
from pathlib import Path

_PROC = Path("/proc")
_IS_LINUX: bool = (_PROC / "self/stat").exists()


@cache
def _boot_id_prefix() -> str:
    """Returns a prefix of the boot id. Start times in /proc are relative to the boot, so they are unique
    only with it. It does not use `runtime.platform`, because the idle console must not import asyncio.
    """
    try:
        return (_PROC / "sys/kernel/random/boot_id").read_text().strip()[:8]
    except OSError:
        return ""


def process_start_time(pid: int) -> str | None:
    """Returns the start time of the process with this id, or None if there is none or it is a zombie."""
    state, started = _read_state_and_start_time(pid)
    return None if not started or state in ("Z", "X") else started


def is_process_suspended(pid: int) -> bool:
    """Returns whether the process is stopped by a signal."""
    return _read_state_and_start_time(pid)[0] == "T"


def is_process_of_root(pid: int | None, directory: Path) -> bool:
    """Returns whether a process runs as root and has a file below `directory` open. Without /proc, it returns False."""
    process = _PROC / str(pid)
    try:
        descriptors = list((process / "fd").iterdir()) if process.stat().st_uid == 0 else []
    except OSError:
        return False
    for descriptor in descriptors:
        with suppress(OSError):  # The process has just closed it.
            if descriptor.readlink().is_relative_to(directory):
                return True
    return False


def _read_state_and_start_time(pid: int) -> tuple[str, str]:
    """Returns a process's state letter, as in ps(1), and its start time. Both are empty if it does not exist."""
    if _IS_LINUX:
        try:
            fields = (_PROC / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()
        except OSError:
            return "", ""
        # proc_pid_stat(5): after the name come the state (field 3) and, 19 further, the start in clock ticks.
        # Z is only the main thread's state. Until the others (field 20) have exited, the process holds its sockets.
        state = "R" if fields[0] == b"Z" and int(fields[17]) > 1 else fields[0].decode()
        return state, f"{_boot_id_prefix()}:{fields[19].decode()}"
    # The start time identifies the process, so its text must not depend on the caller's time zone or language.
    command = ["ps", "-o", "stat=,lstart=", "-p", str(pid)]
    environment = os.environ | {"TZ": "UTC", "LC_ALL": "C"}
    found = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    state, _, started = found.stdout.strip().partition(" ")
    return state[:1], started.strip()


def is_alive(pid: int | None, start: str) -> bool:
    """Returns whether the process with this id and start time is still running."""
    return pid is not None and process_start_time(pid) == start
