"""Shared parts of the custom message protocols that share a port with gRPC.

Large payloads are sent without copying, received into one buffer, and copied out of it once.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import cast

from net.rpc.http2.traffic import Http2Traffic
from runtime.timers import coalesced_delay_s

WRITE_HIGH_BYTES = 4 << 20
"""High-water mark of a connection's write buffer: 40 ms at 100 MB/s."""
PING_S = 7.5
"""Seconds between pings. If one is unanswered when the next is due, the connection is closed, because the peer's host
may have failed silently.
"""
INITIAL_READ_BYTES = 16 << 10
"""Initial size of the read buffer. It is small because many connections carry only heartbeats."""
READ_BYTES = 256 << 10
"""Size of the read buffer after a read has filled the initial one. It grows further for longer messages."""
RETAINED_BYTES_MAX = 4 << 20
"""Maximum size of a read buffer that is kept for reuse, because allocating costs more than copying."""


class MessageBuffer:
    """A connection's read buffer, which splits the input into messages."""

    def __init__(self, measure: Callable[[bytearray, int, int], int]) -> None:
        """Creates a buffer. `measure(buffer, start, available)` returns a message's length or, if too few bytes are
        available, the number needed to determine it. It raises ValueError for invalid data.
        """
        self._measure = measure
        self._buffer = bytearray(INITIAL_READ_BYTES)
        self._filled = 0
        self._awaited = 0
        """The number of bytes that must be buffered before the next message can be complete."""

    def free_space(self) -> memoryview:
        """Returns the free part of the buffer for the next read. It is never empty."""
        return memoryview(self._buffer)[self._filled :]

    def peek(self, count: int) -> bytes | None:
        """Returns the `count` new bytes, or None if they continue an incomplete message. If they are complete messages,
        the caller may handle them without calling `extract_messages`.
        """
        return None if self._filled else bytes(self._buffer[:count])

    def extract_messages(self, count: int) -> Iterator[memoryview]:
        """Yields the messages that `count` new bytes complete. Each is valid only until the next is requested.

        The caller must exhaust the iterator, or the remaining data is lost. Raises the ValueError of `measure`.
        """
        buffer = self._buffer
        filled = self._filled + count
        if filled < self._awaited:
            self._filled = filled
            return
        self._filled = self._awaited = 0
        view = memoryview(buffer)
        at = 0
        while True:
            size = self._measure(buffer, at, filled - at)
            if size > filled - at:
                break
            yield view[at : at + size]
            at += size
        left = self._filled = filled - at
        self._awaited = size
        has_outgrown_initial_size = filled == len(buffer) and len(buffer) < READ_BYTES
        is_too_small = size > len(buffer) or has_outgrown_initial_size
        is_too_large = len(buffer) > max(RETAINED_BYTES_MAX, size)
        if is_too_small or is_too_large:
            self._buffer = bytearray(max(READ_BYTES, size))
        if at or self._buffer is not buffer:  # Move the incomplete message to the start.
            self._buffer[:left] = view[at:filled]


class MessageStreamClient(asyncio.BaseProtocol):
    """The client side of a connection. It sends the greeting and pings, and aborts if the peer stops responding."""

    def __init__(self, greeting: bytes, ping: bytes, traffic: Http2Traffic) -> None:
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.has_received_data = False
        self.full = False
        """Whether the write buffer is above its high-water mark."""
        self._greeting = greeting
        self._ping_message = ping
        self._traffic = traffic
        self._transport: asyncio.Transport | None = None
        self._ping_timer: asyncio.TimerHandle | None = None
        self._unanswered = 1
        """The number of pings sent since data last arrived. The greeting counts as the first."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(WRITE_HIGH_BYTES)
        self.write([self._greeting])
        self._schedule_ping()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._ping_timer is not None:
            self._ping_timer.cancel()
        if not self.lost.done():
            self.lost.set_result(None)

    def pause_writing(self) -> None:
        self.full = True

    def resume_writing(self) -> None:
        self.full = False

    def record_peer_activity(self, count: int) -> None:
        self._traffic.received_bytes += count
        self.has_received_data = True
        self._unanswered = 0

    def write(self, buffers: Sequence[bytes | memoryview]) -> None:
        """Sends buffers in order. They must not be modified until they have been delivered."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        self._traffic.sent_bytes += sum(map(len, buffers))
        if len(buffers) == 1:
            transport.write(buffers[0])
        else:
            transport.writelines(buffers)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _schedule_ping(self) -> None:
        self._ping_timer = asyncio.get_running_loop().call_later(coalesced_delay_s(PING_S), self._on_ping_timer)

    def _on_ping_timer(self) -> None:
        if self._unanswered:
            self.abort()
            return
        self._unanswered += 1
        self.write([self._ping_message])
        self._schedule_ping()
