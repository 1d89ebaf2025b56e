"""Creates Linux namespaces without root.

A thread can have its own network or mount namespace, which the processes that it starts inherit. This module is also
part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from orrery.testing.project_sockets import start_observer

_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000
_CLONE_NEWNET = 0x40000000
_MS_BIND = 0x1000
_MS_REC = 0x4000
_MS_SLAVE = 0x80000
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 0x1
_INTERFACE_REQUEST = struct.Struct("16sH22x")


def acquire_privilege(enter_namespace: Callable[[], object]) -> bool:
    """Returns whether threads can call `enter_namespace` from now on. The process must have only one thread."""
    if sys.platform != "linux":
        return False
    # A process cannot leave a user namespace, and some systems deny it all privileges there. So a child tries first.
    # It reports through a pipe, because its exit code is lost if this process ignores SIGCHLD.
    read_end, write_end = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            _enter_user_namespace()
            enter_namespace()
            os.write(write_end, b"1")
        finally:
            os._exit(0)
    os.close(write_end)
    has_succeeded = bool(os.read(read_end, 1))
    os.close(read_end)
    with suppress(ChildProcessError):
        os.waitpid(child, 0)
    if not has_succeeded:
        return False
    try:
        if os.geteuid() != 0:
            start_observer()  # It must stay outside the user namespace.
        _enter_user_namespace()
    except OSError:
        return False
    return True


@lru_cache(maxsize=None)
def _enter_user_namespace() -> None:
    """Gives this process, but not the programs that it starts, the privilege to create namespaces. Its IDs remain."""
    user = os.geteuid()
    group = os.getegid()
    if user == 0:  # Root runs an external server as another user, who would not exist in the namespace.
        return
    _call_libc("unshare", _CLONE_NEWUSER)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def enter_network_namespace() -> None:
    """Moves the calling thread into a new network that has only a loopback interface. Raises OSError."""
    _call_libc("unshare", _CLONE_NEWNET)
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, _INTERFACE_REQUEST.pack(b"lo", _IFF_UP))


class MountNamespace:
    """A mount namespace whose mounts are invisible to the rest of the system. Only its thread may use this object."""

    def __init__(self) -> None:
        """Moves the calling thread into a new namespace. Raises OSError."""
        if sys.platform != "linux":
            raise OSError("only Linux has mount namespaces")
        _call_libc("unshare", _CLONE_NEWNS)
        # The system's later mounts still appear here, but no mount propagates in the other direction.
        _call_libc("mount", None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_SLAVE), None)

    def cover(self, target: Path, source: Path) -> None:
        """Makes the path `target` lead to the file `source`. The original file is unchanged. Raises OSError.

        The mount disappears if another namespace deletes the file to which `target` led before.
        """
        _call_libc("mount", bytes(source), bytes(target), None, ctypes.c_ulong(_MS_BIND), None)


def _call_libc(function: str, *arguments: object) -> None:
    """Calls a function that the module `os` of Python 3.11 lacks. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if getattr(libc, function)(*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
