"""The two ends of a one-way message stream between members. `wire` defines the format."""

import asyncio
import logging
from collections.abc import Callable, Container
from typing import cast

from cluster.raft.core.types import MessageKind
from cluster.raft.driver import wire
from cluster.raft.driver.transport import GroupMessage
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.message_stream import MessageBuffer, MessageStreamClient

GREETING_S_MAX = 5.0
"""The time in seconds within which a new peer stream must identify its sender."""
REPEATED_READS_MAX = 8
REPEATED_READ_BYTES_MAX = 16 << 10

_HEARTBEAT_KINDS = (MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_REPLY)
_log = logging.getLogger(__name__)


class SendingStream(MessageStreamClient, asyncio.Protocol):
    """The sending end of a peer stream."""

    def __init__(self, greeting: bytes, writable: Callable[[], None], traffic: Http2Traffic) -> None:
        """Creates the stream, which sends `greeting` first and calls `writable` when its send buffer has drained."""
        super().__init__(greeting, wire.PING, traffic)
        self._writable = writable

    def data_received(self, data: bytes) -> None:
        self.record_peer_activity(len(data))

    def resume_writing(self) -> None:
        super().resume_writing()
        self._writable()


class ReceivingStream(asyncio.BufferedProtocol):
    """The receiving end of a peer stream."""

    def __init__(
        self,
        members: Container[int],
        greeted: Callable[["ReceivingStream", int, int], Http2Traffic | None],
        arrived: Callable[[list[GroupMessage]], None],
    ) -> None:
        """Initializes a stream that passes messages from `members` to `arrived` and drops all others. `greeted`
        receives the sender's cluster and member IDs, and returns the traffic counters to use, or None to reject the
        stream. `arrived` must not modify the list.
        """
        self._members = members
        self._greeted = greeted
        self._arrived = arrived
        self._traffic: Http2Traffic | None = None
        """The sender's traffic counters; None until its handshake has been accepted."""
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._buffer = MessageBuffer(self._next_message_size)
        self._heartbeat_reads: dict[bytes | None, list[GroupMessage]] = {}
        """The messages of recent reads by their bytes, because an idle peer repeats its heartbeats and replies."""
        self.is_closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._timer = asyncio.get_running_loop().call_later(GREETING_S_MAX, self.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        raw_bytes = None
        # A heartbeat or its reply is normally a bare header, so only a multiple of that size can be cached.
        is_cacheable = nbytes <= REPEATED_READ_BYTES_MAX and nbytes % wire.HEAD_BYTES == 0
        if self._traffic is not None and is_cacheable:
            raw_bytes = self._buffer.peek(nbytes)
            repeated = self._heartbeat_reads.get(raw_bytes)
            if repeated and repeated[0].message.source in self._members:
                self._traffic.received_bytes += nbytes
                self._arrived(repeated)
                return
        messages: list[GroupMessage] = []
        try:
            for data in self._buffer.extract_messages(nbytes):
                if self._traffic is None:
                    if not self._accept_handshake(data):
                        self.abort()
                        return
                elif len(data) == wire.HEAD_BYTES and data == wire.PING:
                    self._send_ack()
                else:
                    item = wire.decode(data)
                    if item.message.source in self._members:
                        messages.append(item)
        except ValueError as error:
            _log.warning("closing a peer stream after a malformed message", extra={"reason": str(error)})
            self.abort()
            return
        if self._traffic is not None:
            self._traffic.received_bytes += nbytes
        if messages:
            if raw_bytes is not None and messages[0].message.kind in _HEARTBEAT_KINDS:
                self._remember_read(raw_bytes, messages)
            self._arrived(messages)

    def _remember_read(self, raw_bytes: bytes, messages: list[GroupMessage]) -> None:
        """Caches a read that consists only of one member's complete messages."""
        source = messages[0].message.source
        has_only_headers = len(raw_bytes) == len(messages) * wire.HEAD_BYTES
        if has_only_headers and all(item.message.source == source for item in messages):
            if len(self._heartbeat_reads) >= REPEATED_READS_MAX:
                self._heartbeat_reads.clear()
            self._heartbeat_reads[raw_bytes] = messages

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _next_message_size(self, buffer: bytearray, at: int, count: int) -> int:
        if self._traffic is None:
            return wire.GREETING_BYTES
        return wire.read_message_size(buffer, at) if count >= wire.HEAD_BYTES else wire.HEAD_BYTES

    def _accept_handshake(self, data: memoryview) -> bool:
        cluster_id, source = wire.decode_handshake(data)
        self._traffic = self._greeted(self, cluster_id, source)
        if self._traffic is None:
            return False
        if self._timer is not None:
            self._timer.cancel()
        self._send_ack()
        return True

    def _send_ack(self) -> None:
        transport = self._transport
        if transport is not None and self._traffic is not None and not transport.is_closing():
            transport.write(wire.ANSWER)
            self._traffic.sent_bytes += len(wire.ANSWER)
