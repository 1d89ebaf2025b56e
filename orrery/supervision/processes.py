"""Starts and signals local processes without ever signaling an unrelated one.

Process ids are reused, so a process is identified by its id and its start time, and both are compared before each
signal. On Linux the signal goes through a pidfd that was opened before the comparison and stays bound to that process.
"""

import gc
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path

from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, is_process_suspended, process_start_time
from runtime.platform import close_descriptors_from, signal_process

_WAIT_STEP_S = 0.02
_FIRST_DESCRIPTOR = 3
"""The first descriptor after the standard streams."""
_started: "list[ChildProcess]" = []


def send_signal(pid: int | None, start: str, number: signal.Signals) -> bool:
    """Signals the process with this id and start time. Returns False if it has exited. Raises OperatorError."""
    try:
        return pid is not None and signal_process(pid, number, lambda: process_start_time(pid) == start)
    except PermissionError as error:
        raise OperatorError(f"process {pid} belongs to another user; run this command as that user") from error


def signal_tree(pid: int | None, start: str, number: signal.Signals) -> bool:
    """Signals a process and all its descendants. Returns False if it has exited. Raises OperatorError."""
    from runtime.real.keeper_process import descendants  # Most commands do not need this package.

    if pid is None or not send_signal(pid, start, number):
        return False
    signalled: set[int] = set()
    # A process can fork until it is stopped.
    while True:
        children = [child for child in descendants(pid) if child not in signalled]
        signalled.update(children)
        for child in children:
            send_signal(child, process_start_time(child) or "", number)
        if not children or number != signal.SIGSTOP:
            break
    return True


def resume_if_paused(pid: int | None, start: str) -> bool:
    """Sends SIGCONT to a process, and also to its descendants if it is paused. Returns False if it has exited."""
    send = signal_tree if pid is not None and is_process_suspended(pid) else send_signal
    return send(pid, start, signal.SIGCONT)


def wait_for_exit(pid: int | None, start: str, within_s: float) -> bool:
    """Waits for the process to exit. Returns False if it is still running after `within_s` seconds."""
    deadline_s = time.monotonic() + within_s
    while is_alive(pid, start):
        if time.monotonic() > deadline_s:
            return False
        time.sleep(_WAIT_STEP_S)
    return True


class ChildProcess:
    """A child process."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        """The exit code as in `subprocess.Popen`: negative for a signal, or None while the process runs."""
        self._reaping = threading.Lock()
        """Only one call of `waitpid` gets the exit code, so other threads must wait until it is stored."""

    def poll(self) -> int | None:
        """Reaps the process if it has exited, without blocking, and returns `returncode`."""
        return self._wait(os.WNOHANG)

    def wait(self) -> int | None:
        return self._wait(0)

    def _wait(self, options: int) -> int | None:
        with self._reaping:
            if self.returncode is not None:
                return self.returncode
            try:
                reaped_pid, status = os.waitpid(self.pid, options)
            except ChildProcessError:  # It has been reaped elsewhere, so its exit code is unknown.
                reaped_pid = self.pid
                status = 0
            if reaped_pid:
                self.returncode = os.waitstatus_to_exitcode(status)
            return self.returncode


def fork(main: Callable[[], int], log: Path, environment: Mapping[str, str], directory: Path) -> ChildProcess:
    """Forks a process that runs `main` and outlives this process and its terminal. Its output is appended to `log`.

    The child shares this process's imported modules. Imports dominate a service's startup time, so eight processes pay
    for them once instead of eight times. It inherits no descriptor.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    # The child sets only the differences, because it copies each page on which it changes a reference count.
    removed_names = os.environ.keys() - environment.keys()
    changed_variables = environment.items() - os.environ.items()
    # Keep the child's garbage collector away from existing objects: its writes would copy their pages.
    gc.freeze()
    pid = os.fork()
    if pid:
        gc.unfreeze()
        child = ChildProcess(pid)
        _started.append(child)
        return child
    code = 1
    try:
        os.setsid()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        for descriptor, path, flags in (
            (0, os.devnull, os.O_RDONLY),
            (1, str(log), os.O_WRONLY | os.O_CREAT | os.O_APPEND),
        ):
            opened = os.open(path, flags, 0o600)
            os.dup2(opened, descriptor)
        os.dup2(1, 2)
        # The other descriptors include the lock of the cluster's directory, which the child must not hold.
        close_descriptors_from(_FIRST_DESCRIPTOR)
        for name in removed_names:
            del os.environ[name]
        os.environ.update(changed_variables)
        os.chdir(directory)
        code = main()
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 1
    except BaseException:  # noqa: BLE001 - it goes no further than this process
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def reap_children() -> None:
    """Reaps the children that have exited."""
    for child in _started:
        child.poll()
    _started[:] = [child for child in _started if child.returncode is None]


def command_line_of(pid: int) -> str:
    """Returns a process's command line, truncated to 80 characters, or an empty string if it is unreadable."""
    try:
        argv = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return ""
    line = b" ".join(argv).decode(errors="replace").strip()
    return line if len(line) <= 80 else line[:77] + "..."
