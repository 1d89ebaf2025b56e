"""Gives each further job a loopback interface of its own, so that clusters with fixed ports can run in parallel.

On Linux, a thread can have its own network namespace, which its processes inherit. The first job stays in the host's
network, and runs the tests that need other hosts or other local servers.
"""

import ctypes
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from orrery.explore.observation import Target
from orrery.explore.reruns import Runner, run_baseline
from orrery.explore.settings import Settings
from orrery.project.binding import find_project
from plugin.errors import OperatorError

_CLONE_NEWUSER = 0x10000000
_CLONE_NEWNET = 0x40000000
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 0x1
_INTERFACE_REQUEST = struct.Struct("16sH22x")


class PrivateNetworks:
    """The network namespaces of one exploration. All jobs share it."""

    def __init__(self, settings: Settings) -> None:
        """Must be called while the process has only one thread."""
        self._settings = settings
        is_needed = settings.jobs > 1 and _has_fixed_ports(settings.cluster_options)
        self.is_enabled = is_needed and _acquire_privilege()
        self._passes: dict[str, bool] = {}
        """Whether each test that has been tried passes in a private network."""

    def enter(self) -> None:
        """Moves the calling thread into a new network. Raises OperatorError."""
        try:
            _enter_network_namespace()
        except OSError as error:
            raise OperatorError(f"cannot create a network namespace: {error.strerror}") from error

    def can_run(self, runner: Runner, target: Target, usual_s: float | None) -> bool:
        """Returns whether a test passes in a private network. The first call for a test runs it on `runner`."""
        if target.name not in self._passes:
            baseline = run_baseline(runner, self._settings, target, usual_s)
            self._passes[target.name] = baseline.run.status == "passed"
        return self._passes[target.name]


def _has_fixed_ports(options: Mapping[str, Any]) -> bool:
    if options.get("port_base") not in (None, "auto"):
        return True
    ports = options.get("ports")
    if ports is None:
        with suppress(OperatorError):  # The cluster's start reports an invalid file.
            project = find_project(Path())
            ports = None if project is None else project.ports
    return ports not in (None, "auto")


def _acquire_privilege() -> bool:
    """Returns whether threads can create network namespaces from now on."""
    if sys.platform != "linux":
        return False
    # A process cannot leave a user namespace, and some systems deny it all privileges there. So a child tries first.
    child = os.fork()
    if child == 0:
        code = 1
        try:
            _enter_user_namespace()
            _enter_network_namespace()
            code = 0
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    if status != 0:
        return False
    try:
        _enter_user_namespace()
    except OSError:
        return False
    return True


def _enter_user_namespace() -> None:
    """Gives this process, but not the programs that it starts, the privilege to create networks. Its IDs remain."""
    user = os.geteuid()
    group = os.getegid()
    if user == 0:  # Root runs PostgreSQL as another user, who would not exist in the namespace.
        return
    _unshare(_CLONE_NEWUSER)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def _enter_network_namespace() -> None:
    _unshare(_CLONE_NEWNET)
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, _INTERFACE_REQUEST.pack(b"lo", _IFF_UP))


def _unshare(flags: int) -> None:
    """Does the same as `os.unshare` of Python 3.12."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(flags) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
