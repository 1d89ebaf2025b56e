"""Finds and kills the local process that has sent a request, if it belongs to the command of a temporary cluster.

The cluster's data directory has a folder of empty files, each of which gives one process a role. A process without a
file has the role of its nearest ancestor that has one. Only the owner of the data directory can assign roles. A file's
name includes the start time of its process, so a later process with the same ID has no role.
"""

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from runtime.platform import signal_process

_SOCKET_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
# The columns of those tables.
_LOCAL_ADDRESS_COLUMN = 1
_INODE_COLUMN = 9
# Indexes into the fields that follow the name in /proc/PID/stat. proc_pid_stat(5) numbers them 4 and 22.
_PARENT_FIELD = 1
_START_TICKS_FIELD = 19


class Role(StrEnum):
    """The role of a process and its descendants."""

    COMMAND = "command"
    """The command of `orrery run` or `orrery explore`, which a fault rule may kill."""
    CLUSTER = "cluster"
    """A node or a controller, which is never killed. A test that resets the cluster is their ancestor."""


class LocalProcess(NamedTuple):
    """A process of this machine. The order of the fields sorts processes from the oldest to the youngest."""

    start_ticks: int
    pid: int
    parent_pid: int

    def kill(self) -> bool:
        """Sends SIGKILL. Returns False if the process has exited, or now belongs to another user."""
        try:
            return signal_process(self.pid, signal.SIGKILL, self._has_its_pid)
        except PermissionError:
            return False

    def _has_its_pid(self) -> bool:
        current = _read_process(self.pid)
        return current is not None and current.start_ticks == self.start_ticks


def is_supported() -> bool:
    """Returns whether the system shows which process owns a socket, as Linux does."""
    return os.path.exists(_SOCKET_TABLES[0])


def assign_role(folder: str | Path, pid: int, role: Role) -> None:
    """Gives a process a role. It does nothing if the process or the folder does not exist."""
    process = _read_process(pid)
    if process is not None:
        with suppress(FileNotFoundError):
            Path(folder, _role_file(process, role)).touch()


def protect_this_process(folder: str | Path) -> None:
    """Gives this process the role CLUSTER."""
    assign_role(folder, os.getpid(), Role.CLUSTER)


def find_command_process(folder: str | Path, port: int) -> LocalProcess | None:
    """Returns the process with the role COMMAND that has a TCP socket with a local port, or None.

    A fork shares its parent's sockets, and the system does not record which of them has sent data. The youngest process
    is chosen, because a parent usually waits while its fork works.
    """
    try:
        role_files = set(os.listdir(folder))
    except FileNotFoundError:  # The cluster is being deleted.
        return None
    sockets = set(_sockets_with_port(port))
    processes = {process.pid: process for process in _list_processes()}
    for process in sorted(processes.values(), reverse=True):
        is_of_command = _find_role(process, processes, role_files) is Role.COMMAND
        if is_of_command and not sockets.isdisjoint(_open_files(process.pid)):
            return process
    return None


def _find_role(process: LocalProcess, processes: Mapping[int, LocalProcess], role_files: set[str]) -> Role | None:
    for role in (Role.CLUSTER, Role.COMMAND):
        if _role_file(process, role) in role_files:
            return role
    parent = processes.get(process.parent_pid)
    # A parent that is younger than its child has taken over the ID of the real parent while the list was read.
    if parent is None or parent.start_ticks > process.start_ticks:
        return None
    return _find_role(parent, processes, role_files)


def _role_file(process: LocalProcess, role: Role) -> str:
    return f"{role}-{process.pid}-{process.start_ticks}"


def _list_processes() -> Iterator[LocalProcess]:
    for name in filter(str.isdigit, os.listdir("/proc")):
        process = _read_process(int(name))
        if process is not None:
            yield process


def _read_process(pid: int) -> LocalProcess | None:
    try:
        stat = Path(f"/proc/{pid}/stat").read_bytes()
    except OSError:
        return None
    _, _, after_name = stat.rpartition(b")")
    fields = after_name.split()
    return LocalProcess(int(fields[_START_TICKS_FIELD]), pid, int(fields[_PARENT_FIELD]))


def _sockets_with_port(port: int) -> Iterator[str]:
    """Yields the TCP sockets with a local port, by the names that `_open_files` yields."""
    for table in filter(os.path.exists, _SOCKET_TABLES):
        for line in Path(table).read_text().splitlines():
            columns = line.split()
            if columns[_LOCAL_ADDRESS_COLUMN].endswith(f":{port:04X}"):
                yield f"socket:[{columns[_INODE_COLUMN]}]"


def _open_files(pid: int) -> Iterator[str]:
    with suppress(OSError):  # The process has exited, or belongs to another user.
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):  # The process has just closed it.
                yield os.readlink(f"/proc/{pid}/fd/{descriptor}")
