"""A network in which a temporary cluster can have fixed ports that another server has on the machine.

The machine's other loopback servers are forwarded into it. Other clusters are not, and neither is a server that runs in
a project's directory, because an application's development server writes to the development data.

This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import errno
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from orrery.testing.namespaces import acquire_privilege, enter_network_namespace
from orrery.testing.project_sockets import find_project_sockets

SCAN_INTERVAL_S = 0.1
"""Seconds between the searches for new servers, such as the containers that a test starts."""
CHUNK_BYTES = 256 << 10
_LISTENING = "0A"


class PortConflictError(Exception):
    """Another server has a fixed port. The message has the remedies for a system without namespaces."""

    def __init__(self, message: str, reason: str, hidden: Collection[int], is_required: bool) -> None:
        super().__init__(message)
        self.reason = reason
        self.is_required = is_required
        """Whether the command must not start without a private network."""
        self.hidden = set(hidden)
        """The ports that must not lead to the machine's servers."""


class _Server(NamedTuple):
    """A socket that accepts connections on a loopback address."""

    host: str
    port: int
    inode: str


class _Network:
    """Creates sockets and lists servers for any thread, in the network of the thread that creates this object."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], object], SimpleQueue[Any]]] = SimpleQueue()
        _start_thread(self._serve)

    def call(self, function: Callable[[], object]) -> Any:
        """Returns the result of a call in this network, or raises its OSError."""
        results: SimpleQueue[Any] = SimpleQueue()
        self._calls.put((function, results))
        result = results.get()
        if isinstance(result, OSError):
            raise result
        return result

    def _serve(self) -> None:
        while True:
            function, results = self._calls.get()
            try:
                results.put(function())
            except OSError as error:
                results.put(error)


class PrivateNetwork:
    """The forwarding between the machine's network and a private one. It lasts as long as the process."""

    def __init__(self, conflict: PortConflictError) -> None:
        """Moves the calling thread into a new network. Raises OSError."""
        self.notice = f"{conflict.reason}, so the command has a private network, in which outside hosts are unreachable"
        self._hidden = conflict.hidden
        self._known: set[_Server] = set()
        """The machine's servers at the last search."""
        self._listeners: dict[_Server, socket.socket] = {}
        self._machine = _Network()
        enter_network_namespace()
        self._private = _Network()
        self._update_listeners()
        _start_thread(self._watch)

    def publish(self, url: str) -> str:
        """Forwards a free port of the machine to a server in the private network. Returns its URL for the machine."""
        target = urlsplit(url)
        address = target.hostname or "", target.port or 0
        listener = self._machine.call(partial(_listen, address[0], 0))
        port = listener.getsockname()[1]
        self._hidden.add(port)
        _start_thread(partial(_forward, listener, self._private, address))
        return url.replace(f":{target.port}/", f":{port}/", 1)

    def _watch(self) -> None:
        while True:
            time.sleep(SCAN_INTERVAL_S)
            with suppress(OSError):
                self._update_listeners()

    def _update_listeners(self) -> None:
        servers = {server for server in self._machine.call(_list_servers) if server.port not in self._hidden}
        for server in self._listeners.keys() - servers:
            with self._listeners.pop(server) as listener:
                listener.shutdown(socket.SHUT_RDWR)  # This ends its thread's `accept`.
        added = servers - self._known
        self._known = servers
        of_projects = find_project_sockets() if added else set()
        for server in added:
            if server.inode in of_projects:
                continue
            with suppress(OSError):  # The private network has its own server on this port, or the port needs root.
                self._listeners[server] = _listen(server.host, server.port)
                _start_thread(partial(_forward, self._listeners[server], self._machine, (server.host, server.port)))


def enter_private_network(conflict: PortConflictError) -> PrivateNetwork | None:
    """Moves the calling thread into a private network.

    If the system has none, it raises OSError with a message for the user, or returns None if none is required.
    """
    if threading.current_thread() is threading.main_thread():  # A process with other threads must have the privilege.
        acquire_privilege(enter_network_namespace)
    if sys.platform == "linux":
        with suppress(OSError):
            return PrivateNetwork(conflict)
    if not conflict.is_required:
        return None
    raise OSError(f"{conflict}. With Linux's user and network namespaces, both could run at once")


def _start_thread(work: Callable[[], None]) -> None:
    """Starts a thread in the caller's network. It receives no signals, because `orrery run` waits for them."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=work, name="orrery-network", daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _list_servers() -> set[_Server]:
    """Returns the TCP servers that this thread reaches on loopback. See proc_net(5)."""
    servers = set()
    for table, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        path = Path("/proc/thread-self/net", table)
        lines = path.read_text().splitlines()[1:] if path.exists() else []
        for fields in map(str.split, lines):
            if fields[3] != _LISTENING:
                continue
            address, _, port = fields[1].partition(":")
            words = [int(address[start : start + 8], 16) for start in range(0, len(address), 8)]
            packed = b"".join(word.to_bytes(4, sys.byteorder) for word in words)
            for host in _loopback_hosts(socket.inet_ntop(family, packed)):
                servers.add(_Server(host, int(port, 16), fields[9]))
    return servers


def _loopback_hosts(bound: str) -> list[str]:
    """Returns the loopback addresses on which a socket accepts connections."""
    if bound == "::":
        return ["::1", "127.0.0.1"]
    if bound == "0.0.0.0":  # noqa: S104
        return ["127.0.0.1"]
    host = bound.replace("::ffff:", "")  # Java binds IPv4 addresses in this form.
    return [host] if host == "::1" or host.startswith("127.") else []


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _listen(host: str, port: int) -> socket.socket:
    listener = socket.create_server((host, port), family=_family(host))
    listener.settimeout(None)  # The application may have set a default timeout.
    return listener


def _forward(listener: socket.socket, network: _Network, address: tuple[str, int]) -> None:
    """Relays each connection to an address in another network, until the listener is shut down."""
    while True:
        try:
            client, _ = listener.accept()
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                return
            time.sleep(SCAN_INTERVAL_S)  # Other connections must release their descriptors first.
        else:
            _start_thread(partial(_relay, client, network, address))


def _relay(client: socket.socket, network: _Network, address: tuple[str, int]) -> None:
    with suppress(OSError), client, network.call(partial(socket.socket, client.family)) as server:
        for end in (client, server):
            end.settimeout(None)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        server.connect(address)
        responses = threading.Thread(target=_copy, args=(server, client), daemon=True)
        responses.start()
        _copy(client, server)
        responses.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while chunk := source.recv(CHUNK_BYTES):
            target.sendall(chunk)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
