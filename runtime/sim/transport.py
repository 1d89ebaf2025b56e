"""The asyncio transport for one end of a simulated TCP connection.

The upper half models the process: its write buffer, flow control and protocol. The lower half models the kernel, which
keeps running while the process is paused and responds after it has exited. Network events always reach the protocol in
a separate loop step of the host. Only `pause_writing` is called from within `write`, as in asyncio.
"""

import asyncio
import contextvars
import errno
from collections import deque
from collections.abc import Callable, Iterable
from typing import cast

from runtime.sim.incarnation import DeterministicHash, Incarnation, NetworkHost
from runtime.sim.wire import ControlSegment, NetworkFabric, Pipe

Address = tuple[str, int]

READ_BYTES_MAX = 256 << 10
"""Maximum bytes per read, as in asyncio."""
WRITE_HIGH_BYTES = 64 << 10
"""Default high-water mark of the write buffer, as in asyncio. The low-water mark is a quarter of it."""


class SimTransport(DeterministicHash, asyncio.Transport):
    """The asyncio transport for one end of a simulated TCP connection."""

    pipe: Pipe
    """The pipe that carries data from this transport to the peer."""
    back: Pipe
    """The pipe that carries data from the peer to this transport."""

    def __init__(
        self,
        net: NetworkFabric,
        host: NetworkHost,
        owner: Incarnation,
        context: contextvars.Context,
        local: Address,
        remote: Address,
        lost: "Callable[[SimTransport], None] | None" = None,
    ) -> None:
        """Initializes the transport, which calls `lost` when the owning process loses the connection."""
        super().__init__({"sockname": local, "peername": remote})
        self.host = host
        self.owner = owner
        self.identity = net.next_pipe_number()
        self.is_dropped = False
        """True once the kernel has dropped the connection, after which incoming data triggers a reset."""
        self._net = net
        self._loop = net.loop
        self._context = context
        self._on_lost = lost
        self._protocol: asyncio.BaseProtocol | None = None
        self._started = False
        """Whether the protocol's `connection_made` has been called."""
        self._received: deque[bytes] = deque()
        """The data that the kernel has received and the protocol has not read."""
        self._received_eof = False
        """Whether a FIN has arrived that the protocol has not seen yet."""
        self._delivery_scheduled = False
        self._reading = True
        self._backlog: deque[bytes] = deque()
        """The written data that does not fit into the window yet."""
        self._backlog_bytes = 0
        self._high_water_bytes = WRITE_HIGH_BYTES
        self._low_water_bytes = WRITE_HIGH_BYTES // 4
        self._writing_paused = False
        self._eof_written = False
        self._closing = False
        """Whether the transport was closed or has failed. It accepts no more writes, but may still send its backlog."""
        self._lost = False
        """Whether an abort or the end of the backlog has scheduled `_connection_lost`, or that method has run."""

    def __repr__(self) -> str:
        local_address, local_port = self.get_extra_info("sockname")
        remote_address, remote_port = self.get_extra_info("peername")
        return f"<SimTransport {self.owner.name} {local_address}:{local_port} to {remote_address}:{remote_port}>"

    # Called by protocols

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Sends the data, buffering whatever exceeds the window."""
        if not isinstance(data, (bytes, bytearray, memoryview)):
            raise TypeError(f"data must be bytes-like, not {type(data).__name__}")
        if self._eof_written:
            raise RuntimeError("Cannot call write() after write_eof()")
        if self._closing or not self.owner.alive or not data:
            return
        payload = bytes(data)
        if not self._backlog:
            available = self._net.options.window_bytes - self.pipe.in_flight_bytes
            if available >= len(payload):
                self.pipe.send(payload)
                return
            if available > 0:
                self.pipe.send(payload[:available])
                payload = payload[available:]
        self._backlog.append(payload)
        self._backlog_bytes += len(payload)
        if self._backlog_bytes > self._high_water_bytes and not self._writing_paused:
            self._writing_paused = True
            self._call_protocol("pause_writing")

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if self._closing or self._eof_written or not self.owner.alive:
            return
        self._eof_written = True
        if not self._backlog:
            self.pipe.send(ControlSegment.FIN)

    def close(self) -> None:
        if self._closing or not self.owner.alive:
            return
        self._closing = True
        if not self._backlog:
            self._loop.call_soon(self._connection_lost, None, context=self._context)

    def abort(self) -> None:
        self._force_close(None)

    def is_closing(self) -> bool:
        return self._closing or not self.owner.alive

    def pause_reading(self) -> None:
        """Leaves incoming data in the kernel, so that the peer's window fills up."""
        self._reading = False

    def resume_reading(self) -> None:
        if not self._reading:
            self._reading = True
            self._schedule_delivery()

    def is_reading(self) -> bool:
        return self._reading and not self._closing

    def get_write_buffer_size(self) -> int:
        return self._backlog_bytes

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low_water_bytes, self._high_water_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if high is None:
            high = WRITE_HIGH_BYTES if low is None else 4 * low
        if low is None:
            low = high // 4
        if not high >= low >= 0:
            raise ValueError(f"high ({high}) must be >= low ({low}) must be >= 0")
        self._high_water_bytes = high
        self._low_water_bytes = low
        if self._backlog_bytes > self._high_water_bytes and not self._writing_paused:
            self._writing_paused = True
            self._call_protocol("pause_writing")

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self._protocol is not None
        return self._protocol

    # Setup and teardown

    def start(self, protocol: asyncio.BaseProtocol, made: "asyncio.Future[None] | None") -> None:
        """Schedules the protocol's `connection_made` call, and then completes the future `made`."""
        self._protocol = protocol
        self._loop.call_soon(self._connection_made, made, context=self._context)

    def _connection_made(self, made: "asyncio.Future[None] | None") -> None:
        assert self._protocol is not None
        self._started = True
        self._protocol.connection_made(self)
        if self._received or self._received_eof:
            self._schedule_delivery()
        if made is not None and not made.done():
            made.set_result(None)

    def _force_close(self, error: OSError | None) -> None:
        if self._lost or not self.owner.alive:
            return
        self._lost = self._closing = True
        self._backlog.clear()
        self._backlog_bytes = 0
        self._loop.call_soon(self._connection_lost, error, context=self._context)

    def _connection_lost(self, error: OSError | None) -> None:
        if self._on_lost is not None:
            on_lost, self._on_lost = self._on_lost, None
            on_lost(self)
        if not self.is_dropped:
            # Closing with unread data sends a reset to the peer.
            self.kernel_close(reset=bool(self._received))
        self._lost = True
        protocol, self._protocol = self._protocol, None
        if protocol is not None and self._started:
            protocol.connection_lost(error)

    def _call_protocol(self, name: str) -> None:
        # pause_writing and resume_writing are called from inside `write`, as asyncio does.
        if self._protocol is not None:
            getattr(self._protocol, name)()

    # Reading

    def _schedule_delivery(self) -> None:
        if not self._delivery_scheduled and self._started and self._reading and not self._closing:
            self._delivery_scheduled = True
            self._loop.call_soon(self._deliver, context=self._context)

    def _deliver(self) -> None:
        self._delivery_scheduled = False
        if self._closing or not self._reading or self._protocol is None:
            return
        if not self._received:
            if self._received_eof:
                self._deliver_eof()
            return
        data = self._received.popleft() if len(self._received) == 1 else b"".join(self._received)
        self._received.clear()
        size = min(len(data), READ_BYTES_MAX)
        if size > 1 and self._net.options.split_probability > self._net.random.random():
            size = self._net.random.randrange(1, size)
        if size < len(data):
            self._received.append(data[size:])
            data = data[:size]
        if self._received or self._received_eof:
            self._schedule_delivery()
        self.back.on_bytes_read(size)
        try:
            self._feed_protocol(data)
        except BaseException:
            self._force_close(None)
            raise

    def _feed_protocol(self, data: bytes) -> None:
        protocol = self._protocol
        if not isinstance(protocol, asyncio.BufferedProtocol):
            cast(asyncio.Protocol, protocol).data_received(data)
            return
        while data and not self._closing:
            buffer = memoryview(protocol.get_buffer(len(data)))
            size = min(len(buffer), len(data))
            if not size:
                raise RuntimeError("get_buffer() returned an empty buffer")
            buffer[:size] = data[:size]
            protocol.buffer_updated(size)
            data = data[size:]

    def _deliver_eof(self) -> None:
        self._received_eof = False
        protocol = cast(asyncio.Protocol, self._protocol)
        if not protocol.eof_received():
            self.close()

    # Called by the simulated kernel

    @property
    def has_backlog(self) -> bool:
        """Returns whether the transport has buffered outgoing data that did not fit in the TCP window."""
        return bool(self._backlog)

    def on_window_update(self) -> None:
        if not self.is_dropped:
            self._loop.call_soon(self._flush, context=self._context)

    def _flush(self) -> None:
        window = self._net.options.window_bytes
        while self._backlog:
            available = window - self.pipe.in_flight_bytes
            if available <= 0:
                break
            payload = self._backlog.popleft()
            if len(payload) > available:
                self._backlog.appendleft(payload[available:])
                payload = payload[:available]
            self._backlog_bytes -= len(payload)
            self.pipe.send(payload)
        if self._writing_paused and self._backlog_bytes <= self._low_water_bytes:
            self._writing_paused = False
            self._call_protocol("resume_writing")
        if not self._backlog and not self._lost:
            if self._closing:
                self._lost = True
                self._loop.call_soon(self._connection_lost, None, context=self._context)
            elif self._eof_written:
                self.pipe.send(ControlSegment.FIN)

    def on_data(self, data: bytes) -> None:
        if self.is_dropped:
            self.back.drop_in_flight()
            self.pipe.send(ControlSegment.RST)
            return
        self._received.append(data)
        self._schedule_delivery()

    def on_control_segment(self, segment: ControlSegment) -> None:
        if self.is_dropped:
            return
        if segment is ControlSegment.RST:
            self.fail_connection(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
        else:
            self._received_eof = True
            self._schedule_delivery()

    def fail_connection(self, error: OSError) -> None:
        """Fails the connection: drops in-flight data and notifies the process."""
        if self.is_dropped:
            return
        self.is_dropped = True
        self.pipe.drop_in_flight()
        self._received.clear()
        self._net.remove_endpoint(self)
        self._loop.call_soon(self._force_close, error, context=self._context)

    def kernel_close(self, *, reset: bool) -> None:
        """Sends a FIN or RST to the peer, after the process has closed the connection or exited."""
        if self.is_dropped:
            return
        self.is_dropped = True
        self._received.clear()
        self._net.remove_endpoint(self)
        if reset:
            self.pipe.send(ControlSegment.RST)
        elif not self._eof_written or self._backlog:
            self.pipe.send(ControlSegment.FIN)

    def drop_silently(self, *, keep_in_flight: bool) -> None:
        """Drops the connection after a power loss, without notifying the peer."""
        self.is_dropped = True
        self._received.clear()
        self._net.remove_endpoint(self)
        if not keep_in_flight:
            self.pipe.drop_in_flight()
