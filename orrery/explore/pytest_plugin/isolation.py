"""Gives a fork its own connections, file offsets, event loop and executor threads, without any client library's help.

Each descriptor keeps its number, so the objects that use it need no change. This requires Linux.
A service's `operations/session_copy.py` copies its sessions. It must run on Python 3.8, and import nothing of Orrery.
"""

from __future__ import annotations

import _socket
import asyncio
import fcntl
import os
import re
import select
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import thread as executors
from contextlib import closing, suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

CONNECT_S_MAX = 10.0
_EPOLL_REGISTRATION = re.compile(r"^tfd: *(\d+) events: *([0-9a-f]+)", re.MULTILINE)


class Inheritance:
    """The part of a process that a fork loses. Create it before the fork."""

    def __init__(self) -> None:
        self._loop: Any = asyncio._get_running_loop()
        self._task = asyncio.current_task() if self._loop is not None else None
        threads: list[Any] = threading.enumerate()
        self._workers = [each for each in threads if getattr(each, "_target", None) is executors._worker]

    def separate(self, servers: Mapping[str, Any]) -> None:
        """Runs in the fork. `servers` has the copier and the login of each port that accepts plain connections.

        Raises OSError, or NotImplementedError with a phrase about the call if a session's state cannot be copied.
        """
        for descriptor in _find_descriptors("socket:"):
            _reconnect(descriptor, servers)
        for descriptor in _find_descriptors("/"):
            with suppress(OSError):  # The file's permissions may have changed since it was opened.
                _reopen_file(descriptor)
        if self._loop is not None:
            asyncio._set_running_loop(self._loop)
            if self._task is not None and asyncio.current_task() is None:  # Python 3.14 clears it in a fork.
                asyncio.tasks._enter_task(self._loop, self._task)
            _replace_wakeup_sockets(self._loop)
        for descriptor in _find_descriptors("anon_inode:[eventpoll]"):
            _replace_epoll(descriptor)
        for worker in self._workers:
            threading.Thread(target=worker._target, args=worker._args, daemon=True).start()


def _find_descriptors(prefix: str) -> Iterator[int]:
    for path in list(Path("/proc/self/fd").iterdir()):
        target = ""
        with suppress(OSError):  # The listing's own descriptor has been closed.
            target = os.readlink(path)
        if target.startswith(prefix):
            yield int(path.name)


def _reopen_file(descriptor: int) -> None:
    """Prevents the fork's reads of a regular file from moving the parent's offset."""
    path = Path(f"/proc/self/fd/{descriptor}")
    if not path.is_file():
        return
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
    replacement = os.open(path, flags)
    os.lseek(replacement, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
    os.dup2(replacement, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(replacement)


def _reconnect(descriptor: int, servers: Mapping[str, Any]) -> None:
    """Replaces a TCP connection with an equal one if it leads to the cluster, and otherwise with a closed one."""
    is_blocking = os.get_blocking(descriptor)
    shared = _socket.socket(fileno=os.dup(descriptor))
    try:
        address = _read_tcp_peer(shared)
        if address is None:
            return
        is_local = address[0] == shared.getsockname()[0]
        server = servers.get(str(address[1])) if is_local else None
        replacement = _open_closed_connection() if server is None else _copy_connection(shared, address, server)
    finally:
        os.set_blocking(descriptor, is_blocking)  # The parent shares this flag, which a timeout changes.
        shared.close()
    with closing(replacement):
        os.dup2(replacement.fileno(), descriptor)
    os.set_blocking(descriptor, is_blocking)


def _read_tcp_peer(connection: _socket.socket) -> Any:
    is_tcp = connection.family in (_socket.AF_INET, _socket.AF_INET6) and connection.type == _socket.SOCK_STREAM
    if is_tcp:
        with suppress(OSError):  # A listener has no peer.
            return connection.getpeername()
    return None


def _open_closed_connection() -> _socket.socket:
    """Returns a socket whose peer has left. Connection pools replace it, as they do after an idle timeout."""
    connection, peer = _socket.socketpair()
    peer.close()
    return connection


def _copy_connection(shared: _socket.socket, address: Any, server: Mapping[str, str]) -> _socket.socket:
    connection = _socket.socket(shared.family)
    connection.settimeout(CONNECT_S_MAX)
    connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
    connection.connect(address)
    if "copier" in server:
        copier = ModuleType("session_copy")
        SourceFileLoader(copier.__name__, server["copier"]).exec_module(copier)
        copier.copy_session(shared, connection, server["user"], server["password"])
    return connection


def _replace_wakeup_sockets(loop: Any) -> None:
    """Prevents each process from reading the wakeups that the other's threads send to their loop."""
    if not isinstance(loop, asyncio.SelectorEventLoop):
        return
    shared_ends = (vars(loop)["_ssock"], vars(loop)["_csock"])
    for shared, replacement in zip(shared_ends, _socket.socketpair()):
        with closing(replacement):
            replacement.setblocking(False)
            os.dup2(replacement.fileno(), shared.fileno())


def _replace_epoll(descriptor: int) -> None:
    """Replaces an epoll instance, which refers to the parent's sockets, with one that has the same registrations."""
    registrations = _EPOLL_REGISTRATION.findall(Path(f"/proc/self/fdinfo/{descriptor}").read_text())
    with select.epoll() as replacement:
        for registered, events in registrations:
            with suppress(OSError):  # A closed descriptor stays registered while another process has it.
                replacement.register(int(registered), int(events, 16))
        os.dup2(replacement.fileno(), descriptor)
