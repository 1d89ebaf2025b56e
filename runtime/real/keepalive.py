"""TCP keepalive for a single connection."""

import asyncio
import contextlib
import socket

PROBES = 3
IDLE_S_MAX = 32767
"""The longest TCP keepalive idle time, in seconds, that Linux accepts."""


def set_keepalive(transport: asyncio.BaseTransport, idle_s: int) -> None:
    """Makes the kernel probe a peer after `idle_s` of silence, and close the connection after twice that time.

    0 disables the probes. Does nothing for a simulated or closed connection.
    """
    connection = transport.get_extra_info("socket")
    idle_s = min(idle_s, IDLE_S_MAX)
    if connection is None:
        return
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(idle_s > 0))
        if idle_s and hasattr(socket, "TCP_KEEPIDLE"):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(idle_s // PROBES, 1))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES)
