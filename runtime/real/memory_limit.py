"""Kills a blocking program whose resident memory exceeds a limit, before the machine runs out of memory.

A child process measures the memory, because a thread cannot run while a library holds the GIL. RLIMIT_AS and
RLIMIT_DATA are no alternative: they count the address space that allocators and threads reserve, which depends on the
number of cores. The child runs this file as a script, so it imports only the standard library. It requires /proc,
and has no effect on a container's first process, which cannot be killed from inside.
"""

import os
import select
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from typing import TextIO

POLL_INTERVAL_S = 0.02


class MemoryLimit:
    """Limits the memory of this process until it exits or calls `close`."""

    def __init__(self, bytes_max: int, output: TextIO, message: str, temporary_dir: str = "") -> None:
        """Starts the monitor. At the limit, it writes `message` to `output`, and removes `temporary_dir`."""
        arguments = (str(os.getpid()), str(bytes_max), message, temporary_dir)
        self._monitor = subprocess.Popen(
            (sys.executable, "-I", "-S", __file__, *arguments),
            stdin=subprocess.PIPE,
            stdout=output,
            bufsize=0,
            start_new_session=True,  # The terminal's signals are for the program.
        )

    def set_message(self, line: bytes) -> None:
        """Replaces the message with a short line, which has no line break."""
        assert self._monitor.stdin is not None
        self._monitor.stdin.write(line + b"\n")

    def close(self) -> None:
        self._monitor.communicate()


def _resident_bytes(pid: int) -> int:
    try:
        with open(f"/proc/{pid}/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0


def _monitor(pid: int, bytes_max: int, message: bytes, temporary_dir: str) -> None:
    partial_line = b""
    while os.getppid() == pid:
        is_over = pid != 1 and _resident_bytes(pid) > bytes_max
        if select.select([0], [], [], 0 if is_over else POLL_INTERVAL_S)[0]:
            if not (data := os.read(0, 1 << 16)):
                return
            *lines, partial_line = (partial_line + data).split(b"\n")
            message = lines[-1] if lines else message
        if is_over:
            with suppress(OSError):
                os.write(1, message + b"\n")
            os.kill(pid, signal.SIGKILL)
            if temporary_dir:
                shutil.rmtree(temporary_dir, ignore_errors=True)
            return


if __name__ == "__main__":
    _monitor(int(sys.argv[1]), int(sys.argv[2]), os.fsencode(sys.argv[3]), sys.argv[4])
