"""Identifies a local process by its ID and its start time, because process IDs are reused."""

import os
import subprocess
from contextlib import suppress
from functools import cache
from pathlib import Path

_PROC = Path("/proc")
_IS_LINUX: bool = (_PROC / "self/stat").exists()
# Indexes into the fields that follow the name in /proc/PID/stat. proc_pid_stat(5) numbers them 3, 20 and 22.
_STATE_FIELD = 0
_THREAD_COUNT_FIELD = 17
_START_TICKS_FIELD = 19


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
    state, _ = _read_state_and_start_time(pid)
    return state == "T"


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
            stat = (_PROC / str(pid) / "stat").read_bytes()
        except OSError:
            return "", ""
        _, _, after_name = stat.rpartition(b")")
        fields = after_name.split()
        state = fields[_STATE_FIELD].decode()
        # Z is only the main thread's state. Until the other threads have exited, the process holds its sockets.
        if state == "Z" and int(fields[_THREAD_COUNT_FIELD]) > 1:
            state = "R"
        return state, f"{_boot_id_prefix()}:{fields[_START_TICKS_FIELD].decode()}"
    # The start time identifies the process, so its text must not depend on the caller's time zone or language.
    command = ["ps", "-o", "stat=,lstart=", "-p", str(pid)]
    environment = os.environ | {"TZ": "UTC", "LC_ALL": "C"}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    state, _, started = result.stdout.strip().partition(" ")
    return state[:1], started.strip()


def is_alive(pid: int | None, start: str) -> bool:
    """Returns whether the process with this id and start time is still running."""
    return pid is not None and process_start_time(pid) == start
