"""Checks whether ports are free, and names the process that uses one."""

import errno
import socket
from pathlib import Path

from orrery.supervision.processes import command_line_of

_PROC = Path("/proc")
_LISTENING = "0A"
_UNCONNECTED = "07"
"""The socket state in the kernel's /proc/net tables of a bound, unconnected UDP socket."""


def port_unavailable_reason(host: str, port: int, *, datagrams: bool = False) -> str | None:
    """Returns a message that explains why a server cannot listen on the port, or None if it can.

    Checks TCP, and with `datagrams` also UDP.
    """
    kinds = [socket.SOCK_STREAM]
    if datagrams:
        kinds.append(socket.SOCK_DGRAM)
    for kind in kinds:
        try:
            probe_port(host, port, kind)
        except OSError as error:
            name = f"port {port}" if kind == socket.SOCK_STREAM else f"UDP port {port}"
            if error.errno != errno.EADDRINUSE:
                return f"{name} on {host} cannot be used: {error.strerror or error}"
            owner = port_owner(port, kind)
            if owner is None:
                return f"{name} is taken"
            pid, command = owner
            return f"{name} is taken by pid {pid}" + (f" ({command})" if command else "")
    return None


def address_family(host: str) -> socket.AddressFamily:
    """Returns IPv6 for a host with colons, otherwise IPv4."""
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def has_ipv6() -> bool:
    """Returns whether this machine has the IPv6 loopback address."""
    try:
        probe_port("::1", 0, socket.SOCK_STREAM)
    except OSError:
        return False
    return True


def probe_port(host: str, port: int, kind: socket.SocketKind) -> None:
    """Binds a port and releases it. Raises OSError."""
    with socket.socket(address_family(host), kind) as probe:
        if probe.family == socket.AF_INET6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if kind == socket.SOCK_DGRAM:
            probe.bind((host, port))
            return
        # Servers set this too. Without it, connections in TIME_WAIT after a restart would block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((host, port))
        probe.listen(1)


def port_owner(port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> tuple[int, str] | None:
    """Returns the id and command line of the process listening on a port, or None if /proc does not show it."""
    if kind == socket.SOCK_STREAM:
        name = "tcp"
        state = _LISTENING
    else:
        name = "udp"
        state = _UNCONNECTED
    inodes = set()
    for table in (name, f"{name}6"):
        try:
            lines = (_PROC / "net" / table).read_text().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            if fields[3] == state and int(fields[1].rpartition(":")[2], 16) == port:
                inodes.add(f"socket:[{fields[9]}]")
    if not inodes:
        return None
    for entry in _PROC.iterdir():
        if not entry.name.isdigit():
            continue
        try:
            if any(str(link.readlink()) in inodes for link in (entry / "fd").iterdir()):
                return int(entry.name), command_line_of(int(entry.name))
        except OSError:
            continue  # It exited, or belongs to another user.
    return None
