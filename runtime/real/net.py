"""TCP and UDP on the running event loop."""

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable

from runtime.platform import limit_unsent_bytes, linux_tcp_info
from runtime.runtime import DatagramFactory, Datagrams

ACCEPT_BACKLOG = 1024
"""The listen backlog. All clients reconnect simultaneously after a restart, and asyncio's default of 100 would make
some of them wait for a SYN retransmission.
"""

UNSENT_BYTES_MAX = 128 * 1024
"""Limit on unsent bytes in the kernel per client. By default the kernel buffers up to 4 MB for a client that does not
read, and its total for all connections is limited (`tcp_mem`).
"""

NEARBY_RTT_S_MAX = 0.0005
"""The round-trip time in seconds below which a server gets the NEAR_BUFFER_BYTES receive buffer."""
NEAR_BUFFER_BYTES = 256 * 1024
"""Receive buffer size for a nearby server, enough for 4 Gbit/s. The kernel doubles it for bookkeeping. Autotuning would
use megabytes for a connection that is not currently being read.
"""
_ROUND_TRIP = struct.Struct("=68xI")
"""The layout that reads `tcpi_rtt`, the round-trip time in microseconds, from Linux's `struct tcp_info`."""
_BYTE_COUNTERS = struct.Struct("=120xQQ")
"""The layout that reads `tcpi_bytes_acked` and `tcpi_bytes_received` from Linux's `struct tcp_info`."""


class EventLoopNet:
    """Listens and connects through the running loop, which is uvloop in production.

    It relies on asyncio and uvloop setting TCP_NODELAY on every TCP connection, because small frames must not wait for
    acknowledgements. tests/unit/runtime/real/test_net.py verifies this for both loops.
    """

    async def listen(
        self,
        protocol_factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ssl.SSLContext | None = None,
        shares_port: bool = False,
    ) -> asyncio.Server:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(
            protocol_factory, host, port, ssl=tls, backlog=ACCEPT_BACKLOG, reuse_port=shares_port or None
        )
        for listening in server.sockets:
            configure_listener(listening.setsockopt)
        return server

    async def connect(
        self,
        protocol_factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        loop = asyncio.get_running_loop()
        transport, protocol = await loop.create_connection(
            protocol_factory, host, port, ssl=tls, server_hostname=server_hostname if tls is not None else None
        )
        fields = _tcp_info(transport, _ROUND_TRIP)
        if fields:
            (round_trip_us,) = fields
            if round_trip_us < NEARBY_RTT_S_MAX * 1e6:
                transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, NEAR_BUFFER_BYTES)
        return transport, protocol

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        loop = asyncio.get_running_loop()
        return await loop.create_datagram_endpoint(protocol_factory, local_addr=(host, port), remote_addr=remote)


async def connect_unix(protocol_factory: Callable[[], asyncio.Protocol], path: str) -> None:
    """Connects to a Unix socket. It is not part of `Net`, because partitions and the simulator do not apply to it."""
    await asyncio.get_running_loop().create_unix_connection(protocol_factory, path)


def bind_socket(address: tuple[str, int], kind: socket.SocketKind) -> socket.socket:
    """Returns a bound socket, which listens if it is for TCP. Raises OSError."""
    host, _ = address
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind)
    try:
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # IPv4 has a socket of its own.
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            configure_listener(sock.setsockopt)
        sock.bind(address)
        if kind == socket.SOCK_STREAM:
            sock.listen(ACCEPT_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def configure_listener(set_option: Callable[[int, int, int], None]) -> None:
    """Sets the options that accepted connections inherit. `set_option` is the listening socket's `setsockopt`."""
    limit_unsent_bytes(set_option, UNSENT_BYTES_MAX)
    set_option(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # Detects machines that have vanished.


def bytes_transferred(transport: asyncio.BaseTransport) -> tuple[int, int]:
    """Returns the kernel's counts of bytes sent (and acknowledged) and received on a TCP connection.

    Returns zeros for a closed connection, in the simulator, and on systems other than Linux.
    """
    sent, received = _tcp_info(transport, _BYTE_COUNTERS) or (0, 0)
    return sent, received


def _tcp_info(transport: asyncio.BaseTransport, wanted: struct.Struct) -> tuple[int, ...]:
    """Returns the `wanted` fields of TCP_INFO, or an empty tuple if they are unavailable, as on old kernels."""
    connection = transport.get_extra_info("socket")
    if connection is None or transport.is_closing():
        return ()
    info = linux_tcp_info(connection.getsockopt, wanted.size)
    return wanted.unpack(info) if len(info) == wanted.size else ()
