"""An HTTP/2 connection to an upstream server, with one stream per request."""

import asyncio

from net.rpc.grpc.transport import QUEUE_HIGH_BYTES, Http2Protocol
from net.rpc.http2 import HeaderBlock, Http2ErrorCode, Http2Limits, encode_headers
from net.rpc.http2.events import (
    CompleteResponseReceived,
    ConnectionFailed,
    DataReceived,
    GoAwayReceived,
    HeadersReceived,
    Http2Event,
    SettingsReceived,
    StreamDrained,
    StreamEnded,
)
from services.gateway.http2.grpc import http_status
from services.gateway.http2.grpc_web import GrpcWebTranslator, translate_grpc_web
from services.gateway.http2.heads import encode_request, forwardable_trailers, parse_response_head
from services.gateway.http2.websocket import to_upgrade_response
from services.gateway.proxy.attempts import UpstreamAttempts
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.heads import ResponseHead
from services.gateway.upstreams.servers import Server

KEEPALIVE_S = 310.0
"""Idle seconds before a ping. grpc-go servers disconnect clients that ping more than once per five minutes."""
KEEPALIVE_TIMEOUT_S = 20.0
SILENT_S_MAX = 5.0
"""Seconds without input from the server after which an abandoned request retires the connection."""
LINGER_S_MAX = 2.0
"""Seconds that a closing connection has to flush its output."""
REPLAY_BYTES_MAX = 64 * 1024
"""Request body bytes buffered until the response starts, for a retry if the server did not process the request."""
LIMITS = Http2Limits(
    connection_window_bytes=4 * 1024 * 1024, unconsumed_bytes_max=16 * 1024 * 1024, reports_informational=True
)


class UpstreamStream:
    """An HTTP/2 stream to an upstream server, which sends one request and forwards its response."""

    __slots__ = (
        "_connection",
        "_counts_as_success",
        "_exchange",
        "_has_response_begun",
        "_http2",
        "_is_body_paused",
        "_is_grpc_call",
        "_is_tunnel",
        "_sent",
        "_sent_bytes",
        "_slow_after_s",
        "_stream",
        "_unreturned_window_bytes",
        "server",
    )

    def __init__(self, connection: "Http2UpstreamConnection", exchange: Exchange) -> None:
        """Sends the request head and any body received so far. The connection must be able to open a stream."""
        translate_grpc_web(exchange)
        exchange.send_continue()  # HTTP/2 uses flow control instead of 100 Continue.
        self._connection = connection
        self._http2 = connection.http2
        self._exchange: Exchange | None = exchange
        """The exchange that the stream serves, or None after the stream has been released."""
        self._is_grpc_call = exchange.is_grpc_call or isinstance(exchange.reply, GrpcWebTranslator)
        self._has_response_begun = False
        self._is_body_paused = False
        """Whether reading of the client's request body is paused."""
        self._unreturned_window_bytes = 0
        """Window bytes to return to the server once the client is no longer congested."""
        self._sent: list[bytes] | None = []
        """The request body sent so far, or None once it is too large to replay."""
        self._sent_bytes = 0
        self.server = connection.server
        self._counts_as_success = True
        """Whether the request will still be recorded as a success in the upstream server's health statistics."""
        slow_ms = connection.upstream.spec.slow_ms
        self._slow_after_s = exchange.client.proxy.clock.monotonic_s() + slow_ms / 1000 if slow_ms else None
        """The monotonic time after which a response head counts as a failure, or None if there is no such limit."""
        is_websocket = exchange.is_upgrade and exchange.protocol.lower() == b"websocket"
        self._is_tunnel = is_websocket and self._http2.peer.takes_extended_connect
        if self._is_tunnel:
            exchange.set_header(b"sec-websocket-key", None)
        block = encode_request(
            exchange.method,
            connection.scheme,
            exchange.host,
            exchange.upstream_target,
            exchange.lines,
            None if isinstance(exchange.reply, GrpcWebTranslator) else exchange.head.length,
            takes_trailers=self._is_grpc_call or exchange.header(b"te") == b"trailers",
            is_websocket=self._is_tunnel,
        )
        self._stream = self._http2.open_stream(block, ends=not (exchange.has_body or self._is_tunnel))
        self._stream.owner = self
        self._stream.answers_head = exchange.method == b"HEAD"
        exchange.responder = self
        exchange.server = self.server.address
        self.server.in_flight += 1
        if exchange.has_body:
            self.on_request_body(exchange)
        connection.schedule_flush(len(block))
        exchange.client.on_responder_assigned()

    # Called by the client side.

    def on_request_body(self, exchange: Exchange) -> None:
        stream = self._stream
        chunks = exchange.chunks
        data = chunks[0] if len(chunks) == 1 else b"".join(chunks)
        chunks.clear()
        if stream.closed or stream.local_ended:
            return
        if self._sent is not None:
            self._sent_bytes += len(data)
            self._sent.append(data)
            if self._sent_bytes > REPLAY_BYTES_MAX:
                self._sent = None
        if isinstance(exchange.reply, GrpcWebTranslator):
            try:
                data = exchange.reply.decode(data)
            except ValueError:
                self._release_stream()
                exchange.respond(GatewayResponse(400, "the body is not valid base64"))
                return
        trailers = None
        if exchange.has_ended and exchange.trailers:
            trailers = forwardable_trailers(exchange.upstream_trailers())
        ends = exchange.has_ended and not trailers and not self._is_tunnel
        if data or ends:
            self._http2.send_data(stream, data, ends=ends)
        if trailers:
            self._http2.send_headers(stream, encode_headers(trailers), ends=True)
        self._connection.schedule_flush(len(data))
        if stream.queued_bytes > QUEUE_HIGH_BYTES and not self._is_body_paused:
            self._is_body_paused = True
            exchange.client.set_body_paused(True)

    def set_reading(self, *, reads: bool) -> None:
        if reads and self._unreturned_window_bytes:
            credit, self._unreturned_window_bytes = self._unreturned_window_bytes, 0
            self._http2.consume(self._stream, credit)
            self._connection.schedule_flush(0)

    def cancel(self) -> None:
        if self._exchange is not None:
            self._release_stream()

    def on_timeout(self) -> None:
        exchange = self._exchange
        if exchange is not None:
            self._release_stream()
            self._upstream.record_failure(self.server)
            self._upstream.fail_request(exchange, 504, "timeout", "no reply in time")

    # Called by the connection.

    def on_informational(self, block: HeaderBlock) -> None:
        """Forwards an informational response, except 100, which the gateway has already sent."""
        head = parse_response_head(block, b"", ended=False)
        if self._exchange is not None and head.status != 100:
            self._exchange.client.send_informational(ResponseHead(head.status, head.lines, 0))

    def on_response_head(self, block: HeaderBlock, data: bytes = b"", *, ended: bool) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        head = parse_response_head(block, exchange.method, ended=ended)
        if head.status >= 400 and self._upstream.should_retry(exchange, self.server, head):
            self._release_stream()
            self._upstream.schedule_retry(exchange)
            return
        if self._is_tunnel:
            head = to_upgrade_response(head, exchange.header(b"sec-websocket-key"))
        self._has_response_begun = True
        self._sent = None
        exchange.touched_s = exchange.client.proxy.now_s
        if self._slow_after_s is not None and exchange.client.proxy.clock.monotonic_s() > self._slow_after_s:
            self._counts_as_success = False
            self._upstream.record_failure(self.server)
        exchange.reply.begin_response(head, data)
        if ended:
            self.on_response_end(block)

    def on_response_data(self, data: bytes, credit: int) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        exchange.touched_s = exchange.client.proxy.now_s
        if data:
            exchange.reply.write(data)
        if exchange.client.is_congested:
            self._unreturned_window_bytes += credit
        else:
            self._http2.consume(self._stream, credit)

    def on_response_end(self, trailers: HeaderBlock | None = None) -> None:
        """Handles the end of the response. For a trailers-only gRPC response, `trailers` is the head."""
        exchange = self._exchange
        if exchange is None:
            return
        self._release_stream()
        fields = trailers.fields if trailers is not None else ()
        status = http_status(fields) if self._is_grpc_call else None
        if status is not None:
            exchange.status = status
            if status in (500, 503, 504):
                self._upstream.record_failure(self.server)
        if self._counts_as_success and exchange.status < 500:
            record = self.server.record
            record.successes += 1
            record.consecutive = 0
        if fields:
            first_name, _ = fields[0]
            if first_name == b":status":  # A trailers-only response, whose fields were forwarded as its head.
                fields = ()
        exchange.reply.end(fields)

    def on_drained(self) -> None:
        """Resumes reading the client's request body once the upstream has read most of the queued data."""
        if self._is_body_paused and self._exchange is not None:
            self._is_body_paused = False
            self._exchange.client.set_body_paused(False)

    def fail(self, text: str, *, unprocessed: bool) -> None:
        """Retries or fails a request whose response is missing or incomplete. `unprocessed` means that the server
        definitely did not process the request.
        """
        exchange = self._exchange
        if exchange is None:
            return
        self._release_stream()
        if self._is_body_paused:
            exchange.client.set_body_paused(False)
        if exchange.status == 101:
            exchange.reply.end()
        elif self._has_response_begun:
            self._upstream.record_failure(self.server)
            self._upstream.fail_request(exchange, 502, "closed", text)
        elif unprocessed and self._sent is not None:
            exchange.chunks[:0] = self._sent
            self._upstream.retry_unprocessed(exchange, text)
        else:
            self._upstream.on_connection_lost(exchange, self.server, text)

    @property
    def _upstream(self) -> UpstreamAttempts:
        return self._connection.upstream

    def _release_stream(self) -> None:
        self._exchange = None
        if not self._stream.closed:
            self._http2.reset_stream(self._stream, Http2ErrorCode.CANCEL)
            self._connection.schedule_flush(0)
        self.server.in_flight -= 1
        if not self._has_response_begun and self._connection.seconds_since_last_receive > SILENT_S_MAX:
            self._connection.retire()  # The server may be dead, so do not send further requests here.
        self._connection.on_streams_changed()


class Http2UpstreamConnection(Http2Protocol):
    """A multiplexed HTTP/2 connection to an upstream server."""

    def __init__(
        self, upstream: UpstreamAttempts, server: Server, usable: "dict[Http2UpstreamConnection, None]"
    ) -> None:
        """Creates a connection to `server`. `usable` is the pool of its connections that accept requests."""
        super().__init__(
            asyncio.get_running_loop(),
            LIMITS,
            client=True,
            keepalive_s=KEEPALIVE_S,
            keepalive_timeout_s=KEEPALIVE_TIMEOUT_S,
            linger_s_max=LINGER_S_MAX,
        )
        self.upstream = upstream
        self.server = server
        self.scheme = b"http"
        self.is_leaving = False
        """Whether the connection is retired, and closes when its last stream ends."""
        self.ready: asyncio.Future[None] = self.loop.create_future()
        """Resolved by the server's SETTINGS frame; fails with ConnectionError if the server does not speak HTTP/2."""
        self._usable = usable

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if transport.get_extra_info("ssl_object") is not None:
            self.scheme = b"https"
        super().connection_made(transport)

    def retire(self) -> None:
        """Stops accepting requests and closes after those in flight. Pings the server to detect a dead one."""
        if not self.is_leaving and self.http2.streams:
            self.send_keepalive_ping()
        self.is_leaving = True
        self._usable.pop(self, None)
        self.on_streams_changed()

    def on_streams_changed(self) -> None:
        if self.is_leaving and not self.http2.streams:
            self.flush()
            self.close()

    def _dispatch(self, events: list[Http2Event]) -> None:
        for event in events:
            if isinstance(event, SettingsReceived):
                if not self.ready.done():
                    self.ready.set_result(None)
            elif isinstance(event, GoAwayReceived | ConnectionFailed):
                self.retire()
            elif isinstance(
                event, CompleteResponseReceived | HeadersReceived | DataReceived | StreamEnded | StreamDrained
            ):
                owner = event.stream.owner
                if isinstance(owner, UpstreamStream):
                    _dispatch_event(owner, event)

    def on_writable(self) -> None:
        """Does nothing: streams are notified individually."""

    def on_closed(self, error: Exception | None) -> None:
        if not self.ready.done():
            self.ready.set_exception(ConnectionError(f"the HTTP/2 handshake failed: {error or 'closed'}"))
            self.ready.exception()  # Marks the exception as retrieved, in case there is no waiter.
        streams = list(self.http2.streams.values())
        self.http2.streams.clear()
        self.retire()
        for stream in streams:
            stream.closed = True
            if isinstance(stream.owner, UpstreamStream):
                stream.owner.fail("the server has closed the connection before its reply's end", unprocessed=False)


def _dispatch_event(
    stream: UpstreamStream,
    event: CompleteResponseReceived | HeadersReceived | DataReceived | StreamEnded | StreamDrained,
) -> None:
    if isinstance(event, HeadersReceived):
        if event.trailers:
            stream.on_response_end(event.block)
            return
        _, status = event.block.fields[0]
        if status[:1] == b"1":
            stream.on_informational(event.block)
        else:
            stream.on_response_head(event.block, ended=event.ended)
    elif isinstance(event, DataReceived):
        stream.on_response_data(event.data, event.credit)
        if event.ended:
            stream.on_response_end()
    elif isinstance(event, CompleteResponseReceived):
        stream.on_response_head(event.head, event.data, ended=False)
        stream.on_response_end(event.trailers)
    elif isinstance(event, StreamEnded):
        stream.fail(f"the server has ended the stream: {event.reason}", unprocessed=event.unprocessed)
    else:
        stream.on_drained()
