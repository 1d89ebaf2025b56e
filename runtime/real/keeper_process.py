"""The keeper: a process that runs a node's external programs, one at a time, and ends them when the node exits.

It runs as a script, and imports only the standard library. The node writes one JSON request per line to its standard
input, and reads each command's exit code from its standard output. The input ends when the node exits for any reason.
The keeper then sends SIGQUIT to its descendants, later SIGKILL, and exits last, which releases its inherited locks.
"""

import ctypes
import fcntl
import json
import os
import resource
import select
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

QUIT_S_MAX = 2.0
"""Seconds between SIGQUIT and SIGKILL."""
POLL_S = 0.01
TOUCH_INTERVAL_S = 3600.0
_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_CHILD_SUBREAPER = 36
_prctl = getattr(ctypes.CDLL(None), "prctl", None)


def descendants(pid: int) -> list[int]:
    """Returns the IDs of a process's descendants, parents first."""
    children: dict[int, list[int]] = {}
    if os.path.exists("/proc/self/stat"):
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as file:
                _, _, after_name = file.read().rpartition(b")")
                parent = int(after_name.split()[1])  # proc_pid_stat(5): the state, and then the parent's ID.
                children.setdefault(parent, []).append(int(name))
    else:
        with subprocess.Popen(["/bin/ps", "-A", "-o", "pid=", "-o", "ppid="], stdout=subprocess.PIPE) as listing:
            output, _ = listing.communicate()
            for line in output.splitlines():
                child, parent = map(int, line.split())
                if child != listing.pid:
                    children.setdefault(parent, []).append(child)
    tree = [pid]
    for parent in tree:  # A breadth-first search: the loop also visits the processes that it appends.
        tree += children.pop(parent, [])
    return tree[1:]


def _set_option(option: int, value: int) -> None:
    if _prctl is not None:
        _prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def _send(pid: int, number: int) -> bool:
    try:
        os.kill(pid, number)
    except OSError:
        return False
    return True


def touch_files(directory: str) -> None:
    """Updates the times of a directory's files, because cleaners of /tmp remove those that are a few days old."""
    with suppress(OSError):
        for name in os.listdir(directory):
            with suppress(OSError):
                os.utime(os.path.join(directory, name), follow_symlinks=False)


class _Keeper:
    def __init__(self, lock: int, temporary_directory: str) -> None:
        self._lock = lock
        self._temporary_directory = temporary_directory
        self._child: subprocess.Popen[bytes] | None = None
        """The running command, or None between commands."""
        self._request: dict[str, Any] = {}
        """The request that started the latest command."""

    def serve(self) -> None:
        """Executes requests until the input ends."""
        wakeups, writer = os.pipe()
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer)
        # The node decides when its programs stop. Unlike SIG_IGN, a handler is not inherited by them.
        for number in (signal.SIGCHLD, signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: None)
        os.write(1, b"0\n")  # The first exit code reports that the keeper is ready.
        pending = b""
        while True:
            readable, _, _ = select.select([0, wakeups], [], [], TOUCH_INTERVAL_S)
            if not readable:
                touch_files(self._temporary_directory)
            elif 0 in readable:
                data = os.read(0, 1 << 16)
                if not data:
                    return
                *lines, pending = (pending + data).split(b"\n")
                for line in lines:
                    self._execute(json.loads(line))
            else:
                os.read(wakeups, 1 << 16)
            self._reap()
            code = None if self._child is None else self._child.returncode
            if code is not None:
                self.end_descendants()
                self._child = None
                os.write(1, b"%d\n" % code)

    def _execute(self, request: dict[str, Any]) -> None:
        if "signal" in request:
            if self._child is not None:
                _send(request["pid"] or self._child.pid, request["signal"])
            return
        self._request = request
        try:
            self._child = subprocess.Popen(
                request["command"],
                env=request["environment"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[self._lock],
                start_new_session=True,
                preexec_fn=lambda: _set_option(_PR_SET_PDEATHSIG, request["abort_signal"]),  # noqa: PLW1509 - no threads
            )
        except OSError as error:
            os.write(2, f"FATAL: user {os.getuid()} cannot run {request['command'][0]}: {error.strerror}\n".encode())
            os.write(1, b"127\n")
            return
        assert self._child.stdin is not None
        with suppress(BrokenPipeError), self._child.stdin as stdin:
            stdin.write(request["input"].encode())

    def _reap(self) -> bool:
        """Reaps the children that have exited, and returns whether any child remains."""
        try:
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return True
                if self._child is not None and pid == self._child.pid:
                    self._child.returncode = os.waitstatus_to_exitcode(status)
        except ChildProcessError:
            return False

    def end_descendants(self) -> None:
        """Ends all descendants, including paused ones, and waits for them."""
        daemons = []
        signalled = set[int]()
        if _prctl is None:  # Without a subreaper, a daemon is not a descendant.
            with suppress(OSError, ValueError), open(self._request.get("pid_file", ""), "rb") as file:
                daemon = int(file.readline())
                if daemon > 1:
                    daemons.append(daemon)
        deadline_s = time.monotonic() + QUIT_S_MAX
        while True:
            has_children = self._reap()
            daemons = [pid for pid in daemons if _send(pid, 0)]  # Signal 0 only tests whether the process exists.
            if not has_children and not daemons:
                break
            is_late = time.monotonic() > deadline_s
            for pid in [*descendants(os.getpid()), *daemons]:
                if is_late:
                    _send(pid, signal.SIGKILL)
                elif pid not in signalled:
                    is_command = self._child is not None and pid == self._child.pid
                    _send(pid, self._request["abort_signal"] if is_command else signal.SIGQUIT)
                    _send(pid, signal.SIGCONT)
                    signalled.add(pid)
            time.sleep(POLL_S)


def main(lock: int, uid: int, gid: int, temporary_directory: str) -> None:
    """Runs the keeper as the user `uid`, and finally removes the temporary directory."""
    if uid != os.geteuid():
        os.setgroups([])
        os.setgid(gid)
        os.setuid(uid)
        _set_option(_PR_SET_DUMPABLE, 1)  # Otherwise /proc/PID/fd is accessible only to root.
    # A paused keeper must resume when the node dies. POSIX sends SIGCONT to an orphaned process group.
    if _prctl is None:
        os.setpgid(0, 0)
    else:
        os.setsid()
    _set_option(_PR_SET_PDEATHSIG, signal.SIGCONT)
    _set_option(_PR_SET_CHILD_SUBREAPER, 1)
    os.umask(0o077)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # SIGQUIT dumps core by default.
    with suppress(OSError):  # systemd-tmpfiles skips a locked directory, even after the machine has slept for days.
        fcntl.flock(os.open(temporary_directory, os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
    keeper = _Keeper(lock, temporary_directory)
    try:
        with suppress(ConnectionError):
            keeper.serve()
    finally:
        keeper.end_descendants()
        shutil.rmtree(temporary_directory, ignore_errors=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4])
