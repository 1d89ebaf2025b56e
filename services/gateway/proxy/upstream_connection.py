"""An HTTP/1.1 connection to an upstream server. It sends requests and streams responses back."""

import asyncio
import sys
from collections.abc import Sequence
from typing import Any, cast

from net.http.message import HttpLimits
from net.http.reader import COMPLETE, UNTIL_CLOSE, IncomingResponse, MessageEnd, ResponseReader
from services.gateway.proxy.attempts import UpstreamAttempts
from services.gateway.proxy.exchange import Exchange
from services.gateway.proxy.heads import Fields, ResponseHead, encode_trailers
from services.gateway.proxy.write_batch import BatchedTransport
from services.gateway.upstreams.servers import Server

LIMITS = HttpLimits(header_bytes_max=64 * 1024, headers_max=sys.maxsize, body_bytes_max=sys.maxsize)
_CLOSED = "the server has closed the connection before its reply's end"


class UpstreamConnection(asyncio.Protocol):
    """An HTTP/1.1 connection to an upstream server, which carries one request at a time."""

    transport: BatchedTransport

    def __init__(self, upstream: UpstreamAttempts, server: Server) -> None:
        self.server = server
        self.touched_s = 0.0
        self._upstream = upstream
        self._reader: ResponseReader[ResponseHead] = ResponseReader(LIMITS, upstream.known_heads)
        self._exchange: Exchange | None = None
        """The exchange in progress. It is None while the connection is idle, and once a retry has been decided."""
        self._is_reused = False
        self._is_reading = True
        self._has_response_begun = False
        """Whether any byte of the current response has arrived."""
        self._status = 0
        """The status of the final response, once its head has arrived."""
        self._keep_alive = False
        self._is_tunnel = False
        self._has_sent_request = False
        self._failure_status_min = 500
        """The lowest HTTP status code that does not count as a success of the upstream server."""

    # Called by the client side.

    def send_request(self, exchange: Exchange) -> None:
        """Sends the request head and any body received so far."""
        self._exchange = exchange
        self._reader.is_for_head = exchange.method == b"HEAD"
        exchange.responder = self
        exchange.server = self.server.address
        lines = exchange.lines
        if exchange.is_upgrade:
            lines += b"connection: upgrade\r\nupgrade: %b\r\n" % exchange.protocol
            if exchange.version == b"2":  # WebSocket over HTTP/2 has no key.
                lines += b"sec-websocket-key: %b\r\n" % self._upstream.new_websocket_key()
        if exchange.head.length is not None:
            lines += b"content-length: %d\r\n" % exchange.head.length
        elif exchange.has_body:
            lines += b"transfer-encoding: chunked\r\n"
        method = exchange.method
        target = exchange.upstream_target
        host = exchange.host
        head = b"".join((method, b" ", target, b" HTTP/1.1\r\nhost: ", host, b"\r\n", lines, b"\r\n"))
        if exchange.has_body:
            self._has_sent_request = False
            self._send_body(exchange, head)
        else:
            self._has_sent_request = True
            self.transport.write(head)
        exchange.client.on_responder_assigned()

    def on_request_body(self, exchange: Exchange) -> None:
        self._send_body(exchange)

    def _send_body(self, exchange: Exchange, *head: bytes) -> None:
        """Sends the buffered chunks of the request body, preceded by the request `head` if it is given."""
        chunks = exchange.chunks
        is_chunked = exchange.has_body and exchange.head.length is None and not self._is_tunnel
        if is_chunked:
            if self._has_sent_request:
                return
            # Coalesce into one chunk, so that one-byte chunks from a client cannot amplify the server's work.
            data = b"".join(chunks)
            chunks = [b"%x\r\n" % len(data), data, b"\r\n"] if data else []
            if exchange.has_ended:
                chunks.append(encode_trailers(exchange.upstream_trailers()))
        if chunks or head:
            self.transport.writelines((*head, *chunks))
            exchange.chunks.clear()
        self._has_sent_request = exchange.has_ended

    def set_reading(self, *, reads: bool) -> None:
        if reads is not self._is_reading and not self.transport.is_closing():
            self._is_reading = reads
            if reads:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def cancel(self) -> None:
        if self._exchange is None:
            return  # The exchange has already failed, and the client is now closing its side.
        self._exchange = None
        self._upstream.release_connection(self, is_usable=False)
        if not self._is_tunnel:  # A tunnel's last bytes may still be in flight.
            self.transport.abort()

    def on_timeout(self) -> None:
        exchange = self._exchange
        self.cancel()
        if exchange is not None:
            self._upstream.record_failure(self.server)
            self._upstream.fail_request(exchange, 504, "timeout", "no reply in time")

    # Called by the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # No isinstance check: uvloop's transports do not inherit from asyncio's.
        self.transport = BatchedTransport(cast("asyncio.Transport", transport), self._upstream.writes)

    def data_received(self, data: bytes) -> None:
        exchange = self._exchange
        if exchange is None:
            self.transport.abort()  # Unsolicited data.
            return
        if not self._has_response_begun:
            self._has_response_begun = True
            if exchange.method != b"HEAD" and self._try_fast_path(exchange, data):
                return
        exchange.touched_s = exchange.client.proxy.now_s
        if self._is_tunnel:
            exchange.reply.write(data)
        else:
            self._handle_events(exchange, self._reader.receive(data))

    def _try_fast_path(self, exchange: Exchange, data: bytes) -> bool:
        """Forwards a response without the full parser if `data` holds a whole, simple head. Returns True if so."""
        block, empty_line, body = data.partition(b"\r\n\r\n")
        if not empty_line or len(block) + 4 > LIMITS.header_bytes_max:
            return False
        heads = self._upstream.plain_heads
        head = heads.responses.get(block) or heads.parse_response(block)
        if head is None or head.length is None:
            return False
        if head.status >= 400 and head.status in exchange.chain.retries.statuses:
            return False
        missing_bytes = head.length - len(body)
        if missing_bytes < 0:
            return False
        exchange.reply.begin_response(head, body)
        self._status = head.status
        if missing_bytes:
            self._keep_alive = True
            self._reader.skip_head(missing_bytes)
            exchange.touched_s = exchange.client.proxy.now_s
        else:
            self._finish_response(exchange, is_usable=exchange.has_ended)
        return True

    def _handle_events(self, exchange: Exchange, events: Sequence[Any]) -> None:
        reader = self._reader
        head = None
        error_text = ""
        will_retry = False
        chunks: list[bytes] = []
        trailers: Fields = ()
        for event in events:
            if isinstance(event, bytes):
                chunks.append(event)
            elif isinstance(event, MessageEnd):
                trailers = event.trailers
            elif not isinstance(event, IncomingResponse):
                error_text = event.message
            elif event.status < 200 and event.status != 101:
                exchange.client.send_informational(event.fields.view)
            elif event.status == 101 and not exchange.is_upgrade:
                error_text = "the server switched protocols without an upgrade request"
            else:
                head = event.fields.view
                self._status = event.status
                self._keep_alive = event.keep_alive
        if error_text:
            self._on_protocol_error(error_text)
            return
        # Coalesce the body's chunks into one write.
        body = chunks[0] if len(chunks) == 1 else b"".join(chunks)
        if head is not None:
            if head.status == 101:
                self._is_tunnel = True
                body = reader.switch_protocol()
            elif head.length != 0 and not reader.has_body:
                # The parsed head does not depend on the method, but the response to HEAD has no body.
                head = ResponseHead(head.status, head.lines, 0)
            if head.status >= 400 and self._upstream.should_retry(exchange, self.server, head):
                self._exchange = None
                will_retry = True
            else:
                exchange.reply.begin_response(head, body)
        elif body and self._exchange is not None:
            exchange.reply.write(body)
        is_complete = reader.state is COMPLETE
        if will_retry or (is_complete and self._exchange is not None):
            # Bytes after a response would be read as the next request's response, so do not reuse the connection.
            is_usable = is_complete and self._keep_alive and exchange.has_ended and not reader.unread
            if is_usable:
                reader.start_next_message()
            self._finish_response(exchange, trailers, is_usable=is_usable)

    def eof_received(self) -> None:
        self.transport.flush()
        if self._reader.state is UNTIL_CLOSE and self._exchange is not None:
            self._finish_response(self._exchange, is_usable=False)

    def connection_lost(self, error: Exception | None) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        self._exchange = None
        self._upstream.release_connection(self, is_usable=False)
        if self._is_tunnel:
            exchange.reply.end()
        elif not self._has_response_begun:
            # A server may close an idle connection just as a request arrives. That is not a server failure.
            self._upstream.on_connection_lost(exchange, None if self._is_reused else self.server, _CLOSED)
        else:
            self._upstream.record_failure(self.server)
            self._upstream.fail_request(exchange, 502, "closed", _CLOSED)

    def pause_writing(self) -> None:
        if self._exchange is not None:
            self._exchange.client.set_body_paused(True)

    def resume_writing(self) -> None:
        if self._exchange is not None:
            self._exchange.client.set_body_paused(False)

    def _finish_response(self, exchange: Exchange, trailers: Fields = (), *, is_usable: bool) -> None:
        if self._status < self._failure_status_min:
            record = self.server.record
            record.successes += 1
            record.consecutive = 0
        will_retry = self._exchange is None
        self._exchange = None
        self._has_response_begun = False
        self._status = 0
        self.touched_s = exchange.client.proxy.now_s
        self._is_reused = True
        if not self._is_reading:
            self.set_reading(reads=True)
        self._upstream.release_connection(self, is_usable=is_usable)
        if will_retry:
            self._upstream.schedule_retry(exchange)
        else:
            exchange.reply.end(trailers)

    def _on_protocol_error(self, text: str) -> None:
        exchange, self._exchange = self._exchange, None
        self._upstream.release_connection(self, is_usable=False)
        self.transport.abort()
        self._upstream.record_failure(self.server)
        if exchange is not None:
            self._upstream.fail_request(exchange, 502, "bad reply", text)


class ResponseTimingConnection(UpstreamConnection):
    """A connection that counts slow responses as failures, for upstreams with `slow_ms`."""

    _begun_s = 0.0

    def send_request(self, exchange: Exchange) -> None:
        self._begun_s = exchange.client.proxy.clock.monotonic_s()
        super().send_request(exchange)

    def data_received(self, data: bytes) -> None:
        exchange = self._exchange
        if exchange is not None and not self._has_response_begun:
            elapsed_s = exchange.client.proxy.clock.monotonic_s() - self._begun_s
            is_slow = elapsed_s > self._upstream.spec.slow_ms / 1000
            self._failure_status_min = 0 if is_slow else 500
            if is_slow:
                self._upstream.record_failure(self.server)
        super().data_received(data)
