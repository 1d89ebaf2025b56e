"""DNS over TCP (RFC 7766): messages have a two-byte length prefix, and a connection carries many queries.

Responses are sent in query order, since no query blocks.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

from services.registry.dns.message import QUERY_BYTES_MAX
from services.registry.dns.metrics import DnsCounters, DnsProtocol, DropReason
from services.registry.dns.requests import NO_PEER, Peer
from services.registry.dns.responder import DnsResponder
from services.registry.dns.wire import HEADER_BYTES

LENGTH_BYTES = 2
ANSWERS_PER_TURN_MAX = 64
"""Maximum number of queries per connection handled in one event-loop iteration."""
WRITE_BYTES_MAX = 256 << 10
"""The write buffer size at which a connection stops reading queries."""


@dataclass(eq=False)
class TcpConnection(asyncio.Protocol):
    """One TCP connection. It buffers at most one read's data, plus the pending responses.

    Reading pauses while the client does not read its responses.
    """

    responder: DnsResponder
    counters: DnsCounters
    idle_s_max: float
    on_open: "Callable[[TcpConnection, str], bool]"
    on_lost: "Callable[[TcpConnection], None]"
    peer: Peer = field(default=NO_PEER, init=False)
    _transport: asyncio.Transport | None = field(default=None, init=False)
    _received: bytearray = field(default_factory=bytearray, init=False)
    _is_writable = True
    """False while the transport's write buffer is full."""
    _is_reading = True
    """False while reading from the transport is paused."""
    _has_eof = False
    """Whether the client has finished sending. The connection closes after the last buffered query."""
    _next_turn: asyncio.Handle | None = field(default=None, init=False)
    """The scheduled call of `_process_queries`, if there is one."""
    _idle_timer: asyncio.TimerHandle | None = field(default=None, init=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.peer = transport.get_extra_info("peername") or NO_PEER
        if not self.on_open(self, str(self.peer[0])):
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=WRITE_BYTES_MAX)
        self._restart_idle_timer()

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._next_turn is None:
            self._process_queries()

    def eof_received(self) -> bool:
        # Queries that were already received still get responses.
        self._has_eof = True
        if self._next_turn is None:
            self._process_queries()
        return True

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._restart_idle_timer()
        if self._next_turn is None:
            self._process_queries()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._next_turn is not None:
            self._next_turn.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._received.clear()
        self.on_lost(self)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _process_queries(self) -> None:
        """Responds to up to ANSWERS_PER_TURN_MAX complete queries."""
        self._next_turn = None
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        received = self._received
        offset = 0
        answers: list[bytes] = []
        answer_bytes = 0
        has_backlog = False
        while len(received) - offset >= LENGTH_BYTES:
            size = (received[offset] << 8) | received[offset + 1]
            if not HEADER_BYTES <= size <= QUERY_BYTES_MAX:
                # Framing is lost: the next message boundary is unknown.
                self.counters.dropped[DropReason.FRAME] += 1
                self._write_answers(transport, answers)
                transport.close()
                return
            end = offset + LENGTH_BYTES + size
            if end > len(received):
                break
            is_turn_over = len(answers) >= ANSWERS_PER_TURN_MAX or answer_bytes >= WRITE_BYTES_MAX
            if is_turn_over or not self._is_writable:
                has_backlog = True
                break
            query = bytes(received[offset + LENGTH_BYTES : end])
            response = self.responder.respond(query, DnsProtocol.TCP, self.peer)
            offset = end
            if response is None:
                # The client sent a response instead of a query, so disconnect it.
                self._write_answers(transport, answers)
                transport.close()
                return
            answers.append(response)
            answer_bytes += len(response)
        del received[:offset]
        if answers:
            self._restart_idle_timer()
            self._write_answers(transport, answers)
        self._update_flow_control(transport, has_backlog=has_backlog)

    def _update_flow_control(self, transport: asyncio.Transport, *, has_backlog: bool) -> None:
        """Pauses or resumes reading, or closes the connection. `has_backlog`: a complete query is still buffered."""
        if has_backlog and self._is_writable:
            self._next_turn = asyncio.get_running_loop().call_soon(self._process_queries)
        should_read = not has_backlog and self._is_writable and not self._has_eof
        if should_read is not self._is_reading:
            self._is_reading = should_read
            if should_read:
                transport.resume_reading()
            else:
                transport.pause_reading()
        if self._has_eof and not has_backlog:
            transport.close()

    def _write_answers(self, transport: asyncio.Transport, answers: list[bytes]) -> None:
        if not answers:
            return
        parts: list[bytes] = []
        for answer in answers:
            parts += (len(answer).to_bytes(LENGTH_BYTES, "big"), answer)
        transport.write(b"".join(parts))

    def _restart_idle_timer(self) -> None:
        """Restarts the idle timer, after a response was written or the client read one."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = asyncio.get_running_loop().call_later(self.idle_s_max, self._on_idle_timeout)

    def _on_idle_timeout(self) -> None:
        self.counters.dropped[DropReason.IDLE] += 1
        self.abort()
