"""Injects network partitions between the processes of a local cluster, for `orrery partition`.

A link is cut on the connecting side, because only that side knows the peer's port and therefore its identity; the
accepting side sees an ephemeral port. A cut link behaves like packet loss: writes are buffered, nothing is received,
new connections hang, and a close does not reach the peer. When the link heals, buffered data is delivered. Datagrams
are dropped. See docs/decisions/0060-local-partitions.md.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from typing import Unpack, cast
from weakref import WeakSet

import msgspec

from runtime.runtime import ClientTlsOptions, DatagramFactory, Datagrams, Net, Stream, StreamFactory
from runtime.timers import aligned_delay_s

POLL_INTERVAL_S = 1.0
CONNECT_S_MAX = 130.0
"""The connect timeout in seconds on a blocked link. It matches Linux's default of six SYN retries."""
HELD_BYTES_MAX = 64 * 1024
"""The bytes that a partitioned connection buffers before it pauses its writer."""

_STREAM_METHODS = tuple(name for name in dir(asyncio.Transport) if not name.startswith("_"))


class BlockedPorts(msgspec.Struct, frozen=True):
    """The peer ports to and from which a process drops traffic in an injected network partition."""

    unreached: frozenset[int] = frozenset()
    """The peer ports to which outgoing traffic is dropped."""
    unheard: frozenset[int] = frozenset()
    """Ports from which incoming traffic is dropped."""


class PartitionableNet:
    """A `Net` that applies a partition file. Connections on intact links call the wrapped transport directly."""

    def __init__(self, net: Net, file: str) -> None:
        """Wraps `net`. `file` holds BlockedPorts as JSON and may be created, changed or deleted at any time."""
        self._net = net
        self.listen = net.listen
        """The wrapped network's own `listen` function. Partitions apply to its connections only after `adopt`."""
        self._file = file
        self._file_version: tuple[int, int] | None = None
        """The modification time and the inode of the file at the last poll, or None if it did not exist."""
        self._links = BlockedPorts()
        self._changed = asyncio.Event()
        self._is_watching = False
        self._connections: WeakSet[_PartitionableTransport] = WeakSet()
        self._closed: set[_PartitionableTransport] = set()
        """Connections closed locally during a partition, whose peer must not see the close yet."""

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Opens a connection, waiting until the link is intact in both directions."""
        await self.wait_for_link(port)
        streams: list[tuple[asyncio.Transport, asyncio.Protocol]] = []

        def on_connected(transport: asyncio.Transport) -> None:
            connection = _PartitionableTransport(transport, port, self._closed)
            protocol = protocol_factory()
            streams.append((connection, protocol))
            self._connections.add(connection)
            transport.set_protocol(protocol)
            protocol.connection_made(connection)
            connection.apply_partition(self._links)

        await self._net.connect(lambda: _HandoffProtocol(on_connected), host, port, **tls)
        return streams[0]

    async def wait_for_link(self, port: int) -> None:
        """Waits until the link to the process with this port is intact in both directions. Raises TimeoutError."""
        self._start_polling()
        if self._is_cut(port):
            async with asyncio.timeout(CONNECT_S_MAX):
                while self._is_cut(port):
                    await self._changed.wait()

    async def adopt(self, transport: asyncio.Transport, port: int) -> asyncio.Transport:
        """Waits for the link, and returns a replacement for an accepted transport to which partitions apply.

        It is for clients that do not connect through a `Net`, such as another node's child process, and that identify
        themselves. `port` is any port of that node.
        """
        await self.wait_for_link(port)
        connection = _PartitionableTransport(transport, port, self._closed)
        self._connections.add(connection)
        return connection

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        """Opens a UDP endpoint. Datagrams on a cut link are dropped by the sender."""
        self._start_polling()
        endpoint, protocol = await self._net.datagram(protocol_factory, host, port, remote=remote)
        return cast(asyncio.DatagramTransport, _PartitionableDatagrams(endpoint, remote, lambda: self._links)), protocol

    def _is_cut(self, port: int) -> bool:
        return port in self._links.unreached or port in self._links.unheard

    def _start_polling(self) -> None:
        if not self._is_watching:
            self._is_watching = True
            self._poll_partition_file()

    def _poll_partition_file(self) -> None:
        asyncio.get_running_loop().call_later(aligned_delay_s(POLL_INTERVAL_S), self._poll_partition_file)
        try:
            status = os.stat(self._file)
            version = status.st_mtime_ns, status.st_ino
        except FileNotFoundError:
            version = None
        if version == self._file_version:
            return
        self._file_version = version
        self._links = read_partition_file(self._file)
        for connection in (*self._connections, *self._closed):
            connection.apply_partition(self._links)
        self._changed.set()
        self._changed = asyncio.Event()


def read_partition_file(file: str) -> BlockedPorts:
    """Reads a partition file. A missing file means that no link is cut."""
    try:
        with open(file, "rb") as opened:
            return msgspec.json.decode(opened.read(), type=BlockedPorts)
    except FileNotFoundError:
        return BlockedPorts()


class _HandoffProtocol(asyncio.Protocol):
    """A temporary protocol that passes a new transport to a callback, which replaces the protocol."""

    def __init__(self, introduce: Callable[[asyncio.Transport], None]) -> None:
        self._on_connected = introduce

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._on_connected(cast(asyncio.Transport, transport))


class _PartitionableTransport(asyncio.Transport):
    """A transport that can be partitioned.

    The methods below implement a cut connection. While the link is intact, the wrapped transport's methods shadow them
    in the instance `__dict__`, so the wrapper adds no overhead.
    """

    def __init__(self, transport: asyncio.Transport, port: int, closed: "set[_PartitionableTransport]") -> None:
        super().__init__()
        self._transport = transport
        self._port = port
        self._closed = closed
        self._links = BlockedPorts()
        self._buffered: list[bytes] = []
        self._has_paused_writer = False
        self._wants_to_read = True
        """Whether the protocol wants to read. It is only current while incoming traffic is dropped."""
        self._deferred_close: Callable[[], None] | None = None
        """The deferred `close` or `abort`, called when the link heals. None while the connection is open."""
        self._bind_wrapped_transport_methods(_STREAM_METHODS)

    def _bind_wrapped_transport_methods(self, names: Iterable[str]) -> None:
        for name in names:
            if hasattr(self._transport, name):
                self.__dict__[name] = getattr(self._transport, name)

    def apply_partition(self, links: BlockedPorts) -> None:
        was_unreached = self._port in self._links.unreached
        was_unheard = self._port in self._links.unheard
        unreached = self._port in links.unreached
        unheard = self._port in links.unheard
        self._links = links
        if (unreached, unheard) == (was_unreached, was_unheard):
            return
        transport = self._transport
        if transport.is_closing():
            self._buffered.clear()
            self._closed.discard(self)
            self._bind_wrapped_transport_methods(_STREAM_METHODS)
            return
        if unheard and not was_unheard:
            self._wants_to_read = transport.is_reading()
            if self._wants_to_read:
                transport.pause_reading()
        if was_unheard and not unheard and self._wants_to_read:
            transport.resume_reading()
        self._bind_wrapped_transport_methods(_STREAM_METHODS)
        intercepted = []
        if unreached or unheard:
            intercepted += ["close", "abort", "is_closing"]
        if unreached:
            intercepted += ["write", "writelines", "write_eof", "can_write_eof", "get_write_buffer_size"]
        if unheard:
            intercepted += ["pause_reading", "resume_reading", "is_reading"]
        for name in intercepted:
            self.__dict__.pop(name, None)
        # This comes last, because the protocol may write as soon as it is resumed.
        if was_unreached and not unreached:
            self._flush_buffered()
        if not unreached and not unheard and self._deferred_close is not None:
            self._closed.discard(self)
            self._deferred_close()

    def _flush_buffered(self) -> None:
        buffered, self._buffered = self._buffered, []
        if buffered:
            self._transport.writelines(buffered)
        if self._has_paused_writer:
            self._has_paused_writer = False
            cast(asyncio.Protocol, self._transport.get_protocol()).resume_writing()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Buffers data while the link is cut, as the kernel does while it retransmits."""
        if self._deferred_close is not None:
            return
        self._buffered.append(bytes(data))
        if not self._has_paused_writer and self.get_write_buffer_size() > HELD_BYTES_MAX:
            self._has_paused_writer = True
            cast(asyncio.Protocol, self._transport.get_protocol()).pause_writing()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        """Returns False: the transport does not support half-close, so callers must close the connection."""
        return False

    def get_write_buffer_size(self) -> int:
        return sum(map(len, self._buffered))

    def pause_reading(self) -> None:
        self._wants_to_read = False

    def resume_reading(self) -> None:
        self._wants_to_read = True

    def is_reading(self) -> bool:
        return self._wants_to_read

    def is_closing(self) -> bool:
        return self._deferred_close is not None or self._transport.is_closing()

    def close(self) -> None:
        """Closes the local end. The peer receives the buffered data and the close when the link heals."""
        self._defer_close(self._transport.close)

    def abort(self) -> None:
        """Aborts the local end. The peer sees the abort when the link heals."""
        if self._deferred_close is None:
            self._buffered.clear()
        self._defer_close(self._transport.abort)

    def _defer_close(self, close: Callable[[], None]) -> None:
        if self.is_closing():
            return
        self._deferred_close = close
        self._closed.add(self)
        protocol = self._transport.get_protocol()
        self._has_paused_writer = False
        self._transport.set_protocol(asyncio.Protocol())
        asyncio.get_running_loop().call_soon(protocol.connection_lost, None)


class _PartitionableDatagrams:
    """A UDP endpoint that sends nothing over cut links."""

    def __init__(
        self, endpoint: asyncio.DatagramTransport, remote: tuple[str, int] | None, links: Callable[[], BlockedPorts]
    ) -> None:
        self._endpoint = endpoint
        self._remote = remote
        self._links = links
        self.is_closing = endpoint.is_closing  # Called for every datagram, and `__getattr__` is slow.

    def __getattr__(self, name: str) -> object:
        return getattr(self._endpoint, name)

    def sendto(self, data: bytes, addr: tuple[str, int] | None = None) -> None:
        target = addr or self._remote
        if target is None or target[1] not in self._links().unreached:
            self._endpoint.sendto(data, addr)
