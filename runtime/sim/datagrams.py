"""UDP between simulated hosts, with per-datagram loss, duplication, delay and reordering set by the world's options.

As in a real kernel, there is no retransmission, ordering or flow control, and only a connected endpoint gets an error
for an undeliverable datagram.
"""

import asyncio
import contextvars
import errno
from collections import deque
from collections.abc import Callable
from ipaddress import ip_address
from typing import TypeVar

from runtime.sim.incarnation import DeterministicHash, Incarnation, NetworkHost
from runtime.sim.trace import TraceEvent
from runtime.sim.wire import Link, NetworkFabric

D = TypeVar("D", bound=asyncio.BaseProtocol)
Address = tuple[str, int]

DATAGRAM_BYTES_MAX = 65_507
"""Maximum payload of an IPv4 datagram. A larger one fails with EMSGSIZE."""
HEADERS_BYTES = 28
"""Size of the IPv4 and UDP headers, counted in a link's traffic."""
RECEIVE_BUFFER_BYTES = 208 << 10
"""Receive buffer size (Linux's net.core.rmem_default). Datagrams that do not fit are dropped."""
CLOGGED_DATAGRAMS_MAX = 1_024
"""Maximum datagrams held by a clogged network. Further ones are dropped, as in a router's queue."""


class SimDatagramTransport(DeterministicHash, asyncio.DatagramTransport):
    """The asyncio transport of a UDP endpoint. Datagrams are delivered in loop steps of the receiving host."""

    def __init__(
        self, datagrams: "UdpNetwork", host: NetworkHost, owner: Incarnation, local: Address, remote: Address | None
    ) -> None:
        super().__init__({"sockname": local, "peername": remote})
        self.host = host
        self.owner = owner
        self.local = local
        self.local_address, self.local_port = local
        self.remote = remote
        self.identity = datagrams.net.next_pipe_number()
        self._datagrams = datagrams
        self._loop = datagrams.net.loop
        self._context = contextvars.copy_context()
        self._protocol: asyncio.BaseProtocol | None = None
        self._received: deque[tuple[bytes, Address]] = deque()
        self._received_bytes = 0
        self._delivery_scheduled = False
        self._closing = False

    def __repr__(self) -> str:
        return f"<SimDatagramTransport {self.owner.name}:{self.local_port}>"

    # Called by protocols

    def sendto(self, data: bytes | bytearray | memoryview, addr: object = None) -> None:
        """Sends a datagram, which may be lost. Like uvloop, raises ValueError for a host name."""
        if not isinstance(data, bytes | bytearray | memoryview):
            raise TypeError(f"data must be bytes-like, not {type(data).__name__}")
        if self.remote is not None:
            if addr is not None and addr != self.remote:
                raise ValueError(f"Invalid address: must be None or {self.remote}")
            addr = self.remote
        if not isinstance(addr, tuple) or len(addr) != 2:
            raise ValueError(f"an endpoint that is not connected needs (address, port) to send to, not {addr!r}")
        ip_address(addr[0])  # Raises ValueError for a host name.
        if self._closing or not self.owner.alive:
            return
        if len(data) > DATAGRAM_BYTES_MAX:
            self.report_error(OSError(errno.EMSGSIZE, "Message too long"))
            return
        self._datagrams.send(self, addr, bytes(data))

    def close(self) -> None:
        if self._closing or not self.owner.alive:
            return
        self._closing = True
        self._datagrams.unbind(self)
        self._received.clear()
        self._loop.call_soon(self._connection_lost, context=self._context)

    def abort(self) -> None:
        self.close()

    def is_closing(self) -> bool:
        return self._closing or not self.owner.alive

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self._protocol is not None
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        """Returns 0, because the kernel accepts or drops a datagram immediately."""
        return 0

    # Called by the simulated kernel

    def start(self, protocol: asyncio.BaseProtocol, made: "asyncio.Future[None]") -> None:
        """Calls `connection_made` in a separate loop step, then completes `made`."""
        self._protocol = protocol
        self._loop.call_soon(self._connection_made, made, context=self._context)

    def _connection_made(self, made: "asyncio.Future[None]") -> None:
        assert self._protocol is not None
        self._protocol.connection_made(self)
        if not made.done():
            made.set_result(None)

    def on_datagram(self, data: bytes, source: Address) -> bool:
        """Queues a received datagram. Returns False if the buffer is full or the source is not the connected peer."""
        if self.remote is not None and source != self.remote:
            return False
        if self._received_bytes + len(data) > RECEIVE_BUFFER_BYTES:
            return False
        self._received.append((data, source))
        self._received_bytes += len(data)
        self._schedule_delivery()
        return True

    def report_error(self, error: OSError) -> None:
        self._loop.call_soon(self._error_received, error, context=self._context)

    def _schedule_delivery(self) -> None:
        if not self._delivery_scheduled:
            self._delivery_scheduled = True
            self._loop.call_soon(self._deliver, context=self._context)

    def _deliver(self) -> None:
        # Deliver one datagram per step, as asyncio does, so that other callbacks can run in between.
        self._delivery_scheduled = False
        if self._closing or not self._received:
            return
        data, source = self._received.popleft()
        self._received_bytes -= len(data)
        if self._received:
            self._schedule_delivery()
        if isinstance(self._protocol, asyncio.DatagramProtocol):
            self._protocol.datagram_received(data, source)

    def _error_received(self, error: OSError) -> None:
        if not self._closing and isinstance(self._protocol, asyncio.DatagramProtocol):
            self._protocol.error_received(error)

    def _connection_lost(self) -> None:
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(None)


class UdpNetwork:
    """A network's UDP endpoints and in-flight datagrams."""

    def __init__(self, net: NetworkFabric) -> None:
        self.net = net
        self._endpoints: dict[tuple[str, int], SimDatagramTransport] = {}
        """Endpoints by host name and port. UDP ports are independent of TCP ports."""
        self._clogged: deque[tuple[Link, SimDatagramTransport, NetworkHost, int, bytes, int]] = deque()
        """The arguments of `_on_arrival` for each datagram that a clogged link holds."""

    async def open(
        self,
        factory: Callable[[], D],
        owner: Incarnation,
        local_host: NetworkHost,
        local: Address,
        remote: Address | None,
        *,
        loopback: str,
    ) -> tuple[SimDatagramTransport, D]:
        """Binds an endpoint, and connects it if `remote` is given. Raises OSError if the port is in use."""
        name, port = local
        if port == 0:
            port = local_host.next_ephemeral_port()
            while (local_host.name, port) in self._endpoints:
                port = local_host.next_ephemeral_port()
        elif (local_host.name, port) in self._endpoints:
            raise OSError(errno.EADDRINUSE, f"Address already in use: {local_host.name}:{port}")
        is_local = name == loopback or (remote is not None and remote[0] == loopback)
        address = loopback if is_local else local_host.address
        transport = SimDatagramTransport(self, local_host, owner, (address, port), remote)
        self._endpoints[local_host.name, port] = transport
        protocol = factory()
        made: asyncio.Future[None] = self.net.loop.create_future()
        transport.start(protocol, made)
        try:
            await made
        except BaseException:
            transport.close()
            raise
        return transport, protocol

    def send(self, source: SimDatagramTransport, target: Address, data: bytes) -> None:
        """Sends a datagram, randomly choosing its loss, duplication and delay."""
        net = self.net
        target_address, target_port = target
        remote_host = net.host_at(source.host, target_address)
        net.counters.datagrams += 1
        net.counters.bytes += len(data)
        if remote_host is None:
            return
        number = net.next_pipe_number()
        if (log := net.loop.trace.log) is not None:
            log.append(TraceEvent(net.loop.virtual_s, source.host.name, "sends", remote_host.name, number, len(data)))
        link = net.link(source.host.name, remote_host.name)
        if link.cut or link.should_drop(len(data) + HEADERS_BYTES):
            return
        copies = 2 if link.should_duplicate() else 1
        for _ in range(copies):
            due_s = link.datagram_arrival_s(net.loop.virtual_s, len(data) + HEADERS_BYTES)
            net.schedule_at(due_s, self._on_arrival, link, source, remote_host, target_port, data, number)

    def _on_arrival(
        self, link: Link, source: SimDatagramTransport, remote_host: NetworkHost, port: int, data: bytes, number: int
    ) -> None:
        net = self.net
        if link.cut or not remote_host.powered:
            return
        if link.clogged:
            if len(self._clogged) < CLOGGED_DATAGRAMS_MAX:
                self._clogged.append((link, source, remote_host, port, data, number))
            return
        endpoint = self._endpoints.get((remote_host.name, port))
        is_local = remote_host is source.host
        # An endpoint that is bound to the loopback address is unreachable from other hosts.
        if endpoint is None or (endpoint.local_address != remote_host.address and not is_local):
            self._send_port_unreachable(source, remote_host)
            return
        source_address = endpoint.local_address if is_local else source.host.address
        if endpoint.on_datagram(data, (source_address, source.local_port)):
            net.loop.trace.hash_bytes(data, number)
            if (log := net.loop.trace.log) is not None:
                log.append(
                    TraceEvent(net.loop.virtual_s, remote_host.name, "takes", source.host.name, number, len(data))
                )

    def _send_port_unreachable(self, source: SimDatagramTransport, remote_host: NetworkHost) -> None:
        """Models ICMP port unreachable, which only a connected endpoint receives (udp(7))."""
        is_bound = self._endpoints.get((source.host.name, source.local_port)) is source
        if source.remote is None or not is_bound:
            return
        back = self.net.link(remote_host.name, source.host.name)
        if not back.is_blocked:
            error = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
            self.net.schedule_at(back.segment_arrival_s(self.net.loop.virtual_s, 0), source.report_error, error)

    def release_held_datagrams(self) -> None:
        """Delivers, in order, the datagrams that were held on stalled links that have since recovered."""
        waiting, self._clogged = self._clogged, deque()
        for arguments in waiting:
            link, *_ = arguments
            if link.clogged:
                self._clogged.append(arguments)
            else:
                arrival_s = link.segment_arrival_s(self.net.loop.virtual_s, 0)
                self.net.schedule_at(arrival_s, self._on_arrival, *arguments)

    def unbind(self, endpoint: SimDatagramTransport) -> None:
        key = endpoint.host.name, endpoint.local_port
        if self._endpoints.get(key) is endpoint:
            del self._endpoints[key]

    def on_process_exit(self, owner: Incarnation) -> None:
        for endpoint in [endpoint for endpoint in self._endpoints.values() if endpoint.owner is owner]:
            self.unbind(endpoint)
