"""An HTTP/2 connection on an asyncio transport, for clients and servers.

Each transport read causes one `receive`, one dispatch of its events and one write of the resulting output. Output from
tasks is written once per event-loop iteration. When the transport's buffer is full, streams queue their data (see
`http2.outbound`) and writers wait in their `call` objects.
"""

import asyncio
from typing import cast

from net.rpc.grpc.framing import PREFIX, PREFIX_BYTES
from net.rpc.http2 import Connection, Http2ErrorCode, Http2Limits, Stream
from net.rpc.http2.events import Http2Event
from net.rpc.http2.frames import STREAM_ID_MAX
from runtime.timers import coalesced_delay_s

FLUSH_BYTES = 64 * 1024
"""The size in bytes at which pending output is flushed before the end of the event-loop iteration."""
FLUSH_BYTES_PER_CALL = 4 * 1024
"""Extra bytes that each complete request or response counts towards FLUSH_BYTES. Flushing after sixteen calls lets the
peer work in parallel. Otherwise the two sides take turns, which halved throughput on two cores with 50 calls in flight.
"""
COALESCE_BYTES = 16 * 1024
"""The size in bytes at which a stream's coalesced messages are passed to the HTTP/2 layer."""
QUEUE_HIGH_BYTES = 64 * 1024
"""The high-water mark of a stream's send queue in bytes. A writer waits while the queue exceeds it."""
FULL_READ_BYTES = 256_000
"""uvloop's read size in bytes. After a full read, reading pauses until the next iteration. Otherwise uvloop reads up to
32 more times, which can block the event loop for 2 s with small frames.
"""
READ_AHEAD_BYTES = 64 * 1024
"""Bytes of unread messages above which the peer's flow-control window is not replenished."""
WRITES_PER_ITERATION_MAX = 64
"""Messages that a call writes before yielding to the event loop."""
KEEPALIVE_PING = b"orrery\x00k"
DRAIN_PING = b"orrery\x00d"

_pack_prefix = PREFIX.pack


class Http2Protocol(asyncio.Protocol):
    """The base class of the server and client HTTP/2 connections of gRPC."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: Http2Limits,
        *,
        client: bool,
        keepalive_s: float,
        keepalive_timeout_s: float,
        linger_s_max: float,
    ) -> None:
        self.loop = loop
        self.http2 = Connection(limits, client=client)
        self.transport: asyncio.Transport | None = None
        self.lost = False
        self._flush_scheduled = False
        self._keepalive_s = keepalive_s
        self._keepalive_timeout_s = keepalive_timeout_s
        self._linger_s_max = linger_s_max
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._linger_timer: asyncio.TimerHandle | None = None
        self._last_received_s = 0.0
        self._silent_since_s = 0.0
        """The value of `_last_received_s` when the keepalive timer was set."""
        self._ping_pending = False
        self.unflushed_bytes = 0
        """The approximate bytes that gRPC calls have buffered since the last write to the transport."""
        self.outboxes: list[MessageCoalescer] = []
        """The coalescers that have buffered messages since the last flush."""
        self.held_bytes = 0
        """The number of unsent bytes that this connection last reported for memory accounting."""
        self.draining = False
        """Whether the client has been sent a graceful GOAWAY."""

    # ---- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._last_received_s = self.loop.time()
        self.http2.start()
        self.flush()
        if self._keepalive_s > 0:
            self._set_keepalive_timer(self._keepalive_s)

    def data_received(self, data: bytes) -> None:
        now_s = self._last_received_s = self.loop.time()
        self._ping_pending = False
        self._dispatch(self.http2.receive(data, now_s))
        if self.http2.out or self.outboxes or self.held_bytes:
            self.flush()
        if self.http2.failed:
            self.close()
        elif len(data) >= FULL_READ_BYTES and self.transport is not None and not self.transport.is_closing():
            self.transport.pause_reading()
            self.loop.call_soon(self._resume_reading)

    def _resume_reading(self) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()

    def eof_received(self) -> bool:
        """Closes the connection, because HTTP/2 cannot continue without the peer's window updates and acknowledgements.

        The transport would close by itself only after the peer has read everything, which may never happen.
        """
        self.close()
        return False

    def pause_writing(self) -> None:
        self.http2.pause_sending()

    def resume_writing(self) -> None:
        self._dispatch(self.http2.resume_sending())
        self.flush()
        self.on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
        self.on_closed(exc)

    # ---- for calls

    def schedule_flush(self, size: int) -> None:
        """Schedules a write for the end of this event-loop iteration, or writes now if `FLUSH_BYTES` are pending."""
        self.unflushed_bytes += size
        if self.unflushed_bytes >= FLUSH_BYTES:
            self.flush()
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self.loop.call_soon(self._run_scheduled_flush)

    def _run_scheduled_flush(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        self.unflushed_bytes = 0
        if self.outboxes:
            outboxes, self.outboxes = self.outboxes, []
            for outbox in outboxes:
                outbox.flush()
        http2 = self.http2
        data = http2.take_output()
        if data and self.transport is not None and not self.lost:
            self.transport.write(data)
            while http2.has_more_output and not http2.blocked:
                self._dispatch(http2.produce_more_output())
                self.transport.write(http2.take_output())
        if http2.queued_bytes or self.held_bytes or http2.blocked:
            self.account_unsent_bytes()

    def close(self) -> None:
        """Closes the connection after flushing, waiting at most `linger_s_max` for the peer to read. Idempotent."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.close()
            if not self.lost:
                self._linger_timer = self.loop.call_later(self._linger_s_max, self.abort)

    def abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()

    # ---- keepalive

    def _on_keepalive_timer(self) -> None:
        """Pings after `keepalive_s` of silence, and aborts the connection if the peer does not respond in time."""
        if self.lost:
            return
        if self._ping_pending:
            self.http2.send_goaway(self.http2.last_remote_id, Http2ErrorCode.NO_ERROR, b"keepalive timeout")
            self.flush()
            self.abort()
            return
        if self._last_received_s > self._silent_since_s:
            self._set_keepalive_timer(self._keepalive_s - self.seconds_since_last_receive)
        else:
            self.send_keepalive_ping()

    def _set_keepalive_timer(self, left_s: float) -> None:
        """Sets the timer that sends a ping unless data arrives before it expires."""
        self._silent_since_s = self._last_received_s
        self._keepalive_timer = self.loop.call_later(coalesced_delay_s(left_s), self._on_keepalive_timer)

    @property
    def seconds_since_last_receive(self) -> float:
        return self.loop.time() - self._last_received_s

    def send_keepalive_ping(self) -> None:
        """Sends a ping, and aborts the connection if the peer does not respond in time."""
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
        self._ping_pending = True
        self.http2.ping(KEEPALIVE_PING)
        self.flush()
        self._keepalive_timer = self.loop.call_later(self._keepalive_timeout_s, self._on_keepalive_timer)

    # ---- draining, for servers

    def drain(self) -> None:
        """Starts a graceful shutdown, which closes the connection when its calls are done (RFC 9113 section 6.8).

        The first GOAWAY refuses no stream. The final one follows once the client has acknowledged DRAIN_PING, and so
        has seen the first.
        """
        if self.draining or self.transport is None:
            return
        self.draining = True
        self.http2.send_goaway(STREAM_ID_MAX)
        self.http2.ping(DRAIN_PING)
        self.flush()

    def send_final_goaway(self) -> None:
        """Sends the final GOAWAY with the last stream that will be served."""
        self.http2.refuse_above = self.http2.last_remote_id
        self.http2.send_goaway(self.http2.last_remote_id)
        self.flush()
        self.close_if_drained()

    def close_if_drained(self) -> None:
        has_sent_final_goaway = self.http2.refuse_above != STREAM_ID_MAX
        if has_sent_final_goaway and not self.http2.streams:
            self.flush()
            self.close()

    # ---- for subclasses

    def _dispatch(self, events: list[Http2Event]) -> None:
        raise NotImplementedError

    def account_unsent_bytes(self) -> None:
        """Lets a subclass track unsent bytes. Called after a write if bytes are unsent now or were before it."""

    def on_writable(self) -> None:
        raise NotImplementedError

    def on_closed(self, error: Exception | None) -> None:
        raise NotImplementedError


class MessageCoalescer:
    """Coalesces the messages that a streaming call writes in one event-loop iteration into few DATA frames.

    gRPC's framing is independent of DATA frame boundaries. A frame per message would cost both sides several times as
    much as the message itself.
    """

    __slots__ = ("_parts", "_protocol", "_stream", "size")

    def __init__(self, protocol: Http2Protocol, stream: Stream) -> None:
        self._protocol = protocol
        self._stream = stream
        self._parts: list[bytes] = []
        self.size = 0
        """The number of bytes that are buffered and not yet passed to HTTP/2."""

    def put(self, flag: int, body: bytes) -> None:
        """Adds a gRPC message to the pending output. A `flag` of 1 marks the message as compressed."""
        parts = self._parts
        length = len(body)
        if not parts:
            self._protocol.outboxes.append(self)
        parts.append(_pack_prefix(flag, length))
        parts.append(body)
        self.size += length + PREFIX_BYTES
        if self.size >= COALESCE_BYTES:
            self.flush()
        self._protocol.schedule_flush(length)

    def flush(self, *, ends: bool = False) -> None:
        """Passes all buffered messages to HTTP/2. `ends` also ends the stream."""
        if not self._parts and not ends:
            return
        data = b"".join(self._parts)
        self._parts.clear()
        self.size = 0
        if not self._stream.closed:
            self._protocol.http2.send_data(self._stream, data, ends=ends)
