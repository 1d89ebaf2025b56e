"""The server side of one gRPC connection."""

import asyncio
from collections.abc import Callable
from typing import cast
from weakref import ref

import grpc
import grpc.aio

from net.http.message import HttpLimits
from net.rpc.grpc.server.call import ServerCall
from net.rpc.grpc.server.connected_client import ConnectedClient
from net.rpc.grpc.server.http_stream import HttpStream
from net.rpc.grpc.server.method import Method, NonGrpcResponder, RequestHead
from net.rpc.grpc.status import OK
from net.rpc.grpc.transport import DRAIN_PING
from net.rpc.http2 import Http2ErrorCode, Stream
from net.rpc.http2.events import (
    DataReceived,
    HeadersReceived,
    Http2Event,
    PingAcknowledged,
    PingReceived,
    StreamDrained,
    StreamEnded,
)
from runtime.memory import release_free_memory
from runtime.open_files import connection_limit

PING_STRIKES_MAX = 2
"""The number of consecutive too-frequent pings that the server tolerates (gRPC's default)."""
MEMORY_RELEASE_CONNECTIONS_MIN = 1000
"""The connection count (about 10 MB) above which memory is returned to the OS once most have closed."""
MEMORY_RELEASE_DELAY_S = 1.0
"""Seconds to wait before returning free memory to the OS, so that a burst of disconnects can finish."""
HTTP_SLOTS_DIVISOR = 4
"""One connection's plain HTTP requests may use the HTTP server's default connection limit divided by this number."""


class ServerConnection(ConnectedClient):
    """A server connection, which parses requests and starts calls."""

    _sent_at_ping = -1
    """The total DATA frames that the server had sent when the client last pinged, or -1 if it never did."""
    _pinged_s = 0.0
    _ping_strikes = 0
    _http_streams: tuple[ref[HttpStream], ...] = ()
    """The streams that held a slot of the HTTP server at the last request. An idle connection does not retain them."""

    def on_closed(self, error: Exception | None) -> None:
        self.budget.set_held_bytes(self, 0)
        serving = self.serving
        connections = serving.connections
        connections.pop(self, None)
        had_many = serving.connections_peak >= MEMORY_RELEASE_CONNECTIONS_MIN
        have_most_closed = len(connections) <= serving.connections_peak // 4
        if had_many and have_most_closed:
            serving.connections_peak = len(connections)
            self.loop.call_later(MEMORY_RELEASE_DELAY_S, release_free_memory)
        gone = self.serving.when_gone
        if not connections and gone is not None and not gone.done():
            gone.set_result(None)
        for stream in list(self.http2.streams.values()):
            call = cast("ServerCall | HttpStream | NonGrpcResponder | None", stream.owner)
            stream.closed = True
            # Free unsent data now: the connection and its streams form a cycle that waits for the garbage collector.
            stream.queue = None
            if call is not None:
                call.on_stream_ended()
        self.http2.streams.clear()

    def _dispatch(self, events: list[Http2Event]) -> None:
        for event in events:
            kind = type(event)
            if kind is HeadersReceived:
                self._on_headers(event)  # type: ignore[arg-type]  # `type() is` is the fast test
            elif kind is DataReceived:
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None and not event.stream.closed:  # type: ignore[attr-defined]
                    call.on_data(event.data, event.credit, event.ended)  # type: ignore[attr-defined]
                elif event.credit:  # type: ignore[attr-defined]
                    self.http2.consume(event.stream, event.credit)  # type: ignore[attr-defined]
            elif kind is StreamEnded:
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None:
                    call.on_stream_ended()
            elif kind is StreamDrained:
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None:
                    call.on_drained()
            elif kind is PingReceived:
                self._enforce_ping_policy()
            elif kind is PingAcknowledged and self.draining and event.opaque == DRAIN_PING:  # type: ignore[attr-defined]
                self.send_final_goaway()
        if self.draining:
            self.close_if_drained()

    def _enforce_ping_policy(self) -> None:
        """Closes the connection of a client that pings too often (gRPC keepalive, "too_many_pings").

        A ping is allowed if data was sent since the previous one, because clients use pings to measure bandwidth.
        """
        sent = self.http2.data_frames
        now_s = self.loop.time()
        has_sent_data = sent != self._sent_at_ping
        is_too_soon = now_s - self._pinged_s < self.options.ping_interval_s_min
        if has_sent_data or not is_too_soon:
            self._ping_strikes = 0
        else:
            self._ping_strikes += 1
            if self._ping_strikes > PING_STRIKES_MAX:
                self.http2.send_goaway(self.http2.last_remote_id, Http2ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")
                self.flush()
                self.close()
                return
        self._sent_at_ping = sent
        self._pinged_s = now_s

    # ---- calls

    def _on_headers(self, event: HeadersReceived) -> None:
        stream = event.stream
        if stream.closed:
            return  # Reset within the same read, so the servicer need not start.
        if event.trailers:
            owner = cast("ServerCall | HttpStream | NonGrpcResponder | None", stream.owner)
            if owner is not None:
                owner.on_request_end()
            return
        block = event.block
        head = block.memo
        if type(head) is not RequestHead:
            head = RequestHead(block, self.serving.find)
            if head.method is not None:
                # Do not cache a failed lookup: the method may be registered later.
                block.memo = head
        if head.http_status is not None and self.serving.http1 is not None:
            self._start_http_request(event, self.serving.http1)
            return
        if head.http_status is not None:
            responder = stream.owner = NonGrpcResponder(self.http2, stream, head.http_status)
            if event.ended:
                responder.on_request_end()
            return
        method = head.method
        if method is None or head.code is not OK:
            self._reject_request(stream, head, head.code, head.details)
            return
        call = ServerCall(self, stream, head, method)
        stream.owner = call
        if self._metrics is not None:
            self._metrics.on_call_started(call)
        call.start()
        if event.ended:
            call.on_request_end()

    def _start_http_request(self, event: HeadersReceived, new_protocol: Callable[[], asyncio.Protocol]) -> None:
        open_streams = []
        for reference in self._http_streams:
            http_stream = reference()
            if http_stream is not None and not http_stream.is_closing():
                open_streams.append(reference)
        self._http_streams = tuple(open_streams)
        streams_max = connection_limit(HttpLimits().connections_max) // HTTP_SLOTS_DIVISOR
        # Short unread responses no longer hold a slot, so `full` limits them.
        if self.full or len(self._http_streams) >= streams_max:
            self.http2.reset_stream(event.stream, Http2ErrorCode.REFUSED_STREAM)
            return
        request = event.stream.owner = HttpStream(self, event.stream, new_protocol())
        self._http_streams += (ref(request),)
        request.start(event.block, has_body=not event.ended)

    def _reject_request(self, stream: Stream, head: RequestHead, code: grpc.StatusCode, details: str) -> None:
        call = ServerCall(self, stream, head, head.method or _NO_METHOD)
        if self._metrics is not None:
            self._metrics.on_call_started(call)
        call.reject(code, details)


_NO_METHOD = Method("", grpc.unary_unary_rpc_method_handler(lambda request, context: request))
"""The placeholder method for calls that name an unknown gRPC method."""
