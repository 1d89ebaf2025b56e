"""The server side of one HTTP/1.1 connection, as an asyncio protocol.

A listener creates one per accepted connection. A port that serves several protocols instead passes it a transport
(`transport.set_protocol`, `connection_made`) and the bytes read so far (`data_received`) once it has detected HTTP/1.1.

Requests are handled sequentially, in order (RFC 9112, 9.3.2). While one is being handled, at most one further socket
read is buffered and the rest stays in the kernel, which applies backpressure to a peer that does not read its
responses. A streamed request body also stays in the kernel until the handler reads it.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

from net.draining import CALL_IDLE_S_MAX, STREAM_IDLE_S_MAX, IdleTimer
from net.http.address import join_address
from net.http.body import NO_BODY, BodyStream, ConnectionDropped, IncompleteBody
from net.http.body_budget import EXEMPT_BYTES, BodyBudget
from net.http.fields import REQUEST_CONTROL_HEADERS, CachingHeaderParser
from net.http.layouts import LayoutHeaderParser
from net.http.message import Handler, Headers, HttpError, HttpLimits, Request, Response, text_error_response
from net.http.outbound import close_body
from net.http.protocol import HttpProtocol
from net.http.reader import END, IDLE, LINGER_S, LINGER_S_MAX, IncomingRequest, MessageEnd, RequestReader
from net.http.writer import CONTINUE, encode_head, encode_short_response, has_no_body
from net.rpc.response_budget import ResponseBudget
from net.security.tls import peer_common_name
from net.trace_context import (
    CURRENT_TRACE,
    TRACEPARENT,
    TRACESTATE,
    XRAY_HEADER,
    parse_trace_context,
    parse_xray_context,
)
from net.tracing import Tracer
from runtime import Clock

log = logging.getLogger(__name__)

DISCARDED_BODY_BYTES_MAX = 64 * 1024
"""Maximum bytes of an unread request body that are discarded to keep the connection reusable."""

RejectionObserver: TypeAlias = Callable[[HttpError, str, Request | None], None]
"""A callback for a malformed or oversized request, or an HttpError of the handler. It also gets the peer's address, and
the request if its head is valid. The request's body may be missing.
"""


def new_request_header_parser() -> CachingHeaderParser[Headers]:
    """Returns a header cache to share among the connections of a listener."""
    return LayoutHeaderParser(REQUEST_CONTROL_HEADERS)


class HttpConnection(HttpProtocol):
    """The server side of one HTTP/1.1 connection, which passes each request to `handler`."""

    def __init__(
        self,
        handler: Handler,
        clock: Clock,
        limits: HttpLimits | None = None,
        on_closed: Callable[["HttpConnection"], None] | None = None,
        budget: ResponseBudget | None = None,
        *,
        streams: bool = False,
        refusal: Callable[[HttpError], Response] = text_error_response,
        known: CachingHeaderParser[Headers] | None = None,
        tracer: Tracer | None = None,
        on_rejection: RejectionObserver | None = None,
        body_budget: BodyBudget | None = None,
    ) -> None:
        """Creates a connection. With `streams`, request bodies are streamed to the handler instead of buffered."""
        self._limits = limits or HttpLimits()
        super().__init__(budget or ResponseBudget(), self._limits.write_s_max)
        self._handler = handler
        self._tracer = tracer
        self._error_response = refusal
        self._on_rejection = on_rejection
        self._clock = clock
        self._on_closed = on_closed
        self._streams = streams
        self._reader: RequestReader[Headers] = RequestReader(self._limits, known or new_request_header_parser())
        self._peer = ""
        self._client_name = ""
        self._partial_request: IncomingRequest[Headers] | None = None
        """The head of the request whose body is being buffered in `_body_chunks`, or None."""
        self._body_chunks: list[bytes] = []
        self._body_budget = body_budget
        self._reserved_bytes = 0
        """The bytes of `_body_chunks` that are charged to the body budget."""
        self._expects_continue = False
        """Whether the client is waiting for 100 Continue (RFC 9110, 10.1.1)."""
        self._next_request: Request | None = None
        """The parsed request that the task has not yet taken, or None."""
        self._current_request: Request | None = None
        """The request that the task is handling, or None."""
        self._keep_alive = False
        """Whether the most recently parsed request allows the connection to be reused."""
        self._protocol_error: HttpError | None = None
        """The error to send after any parsed request. Once it is set, input is ignored and the connection closes."""
        self._task: asyncio.Task[None] | None = None
        self._request_arrived: asyncio.Future[None] = self._loop.create_future()
        """The future that wakes the task when there is a request or a protocol error."""
        self._timer: asyncio.TimerHandle | None = None
        self._deadline_s = math.inf
        """The event-loop time in seconds at which the connection times out unless the peer acts."""
        self._on_deadline: Callable[[], None] = self.abort
        self._timed_receiving = False
        """Whether the receive deadline has been set since the connection was last idle."""
        self._is_sending_unknown_length = False
        """Whether a streamed response without a Content-Length is being sent."""
        self._closing = False
        """Whether the connection closes after the requests that it has received. It then reads only a streamed body."""
        self._drain_timer: IdleTimer | None = None
        """Set by `drain`. The next response is then the connection's last."""
        self._lingers_until_s: float | None = None
        """The latest time to close, or None. It is set after the last response, while further input is discarded."""
        self.is_busy = False
        """Whether a request is being handled and its response is not yet sent."""
        self.has_received_data = False

    # Transport callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self._transport is not None
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple) and len(peer) >= 2:
            self._peer = join_address(str(peer[0]), int(peer[1]))
        self._client_name = peer_common_name(transport)
        if self._closing:  # the server stopped after accepting this connection
            self._transport.abort()
            return
        self._task = self._loop.create_task(self._serve_requests(self._transport))
        self._wait_for_request()

    def buffer_updated(self, nbytes: int) -> None:
        self.has_received_data = True
        if self._lingers_until_s is not None:
            self._extend_linger(self._lingers_until_s)
            return
        wants_input = self._body is not None or not self._closing
        if self._protocol_error is None and wants_input:
            self._handle_events(self._parse_received(nbytes))
            self._dispatch_or_wait()

    def eof_received(self) -> bool:
        """Keeps a half-closed connection open for pending responses, for at most `half_closed_s_max`.

        The connection closes if no response is pending. It also closes during a response of unknown length: a
        disconnect looks like a half-close, and an idle stream would never detect it.
        """
        assert self._transport is not None
        if not self.is_busy or self._is_sending_unknown_length or not self._transport.can_write_eof():
            return False  # TLS does not support half-close
        request = self.request_in_progress
        ends_at_half_close = self._limits.ends_at_half_close
        if request is not None and ends_at_half_close is not None and ends_at_half_close(request):
            return False
        self._closing = True
        self._fail_incomplete_body()
        self._set_deadline(self._limits.half_closed_s_max, self.abort)
        return True

    def connection_lost(self, error: Exception | None) -> None:
        """Cancels the running handler, unless it has already received the error from its body stream."""
        if self._timer is not None:
            self._timer.cancel()
        self._closing = True
        self._next_request = None
        self._release_body()
        if self._task is not None:
            is_handler_notified = self._fail_incomplete_body()
            if not is_handler_notified:
                self._task.cancel()
        if self._outbound is not None:
            self._outbound.resume()
        if self._on_closed is not None:
            self._on_closed(self)

    # Server interface.

    @property
    def request_in_progress(self) -> Request | None:
        """The request that is being handled, or whose response is being sent."""
        return self._current_request or self._next_request

    def detach_if_idle(self) -> asyncio.Transport | None:
        """Ends this protocol between two requests, and returns its open transport with reading paused."""
        transport = self._transport
        is_idle = not self.is_busy and not self._closing and self._reader.state is IDLE
        if transport is None or not is_idle or transport.is_closing():
            return None
        transport.pause_reading()
        transport.set_protocol(asyncio.Protocol())
        self.connection_lost(None)
        return transport

    def close_when_idle(self) -> None:
        self._closing = True
        if not self.is_busy and self._transport is not None:
            self._transport.close()

    def drain(self) -> None:
        """Adds `Connection: close` to the next response. Repeated calls also close a connection that stays idle."""
        if self._transport is None or self._outbound is None or self._transport.is_closing():
            return
        now_s = self._loop.time()
        self._drain_timer = self._drain_timer or IdleTimer(now_s)
        idle_s = self._drain_timer.idle_s(now_s, self._outbound.flushed_bytes(), has_unsent=self._outbound.is_paused)
        if not self.is_busy:
            if idle_s >= STREAM_IDLE_S_MAX and self._reader.state is IDLE:
                self._transport.close()
            return
        idle_s_max = STREAM_IDLE_S_MAX if self._is_sending_unknown_length else CALL_IDLE_S_MAX
        if idle_s >= idle_s_max:
            self.abort()

    def abort(self) -> None:
        self._closing = True
        if self._transport is not None:
            self._transport.abort()
        elif self._on_closed is not None:
            # After a failed TLS handshake, asyncio calls neither connection_made nor connection_lost.
            self._on_closed(self)

    # Receiving.

    def _handle_events(self, events: Sequence[Any]) -> None:
        if len(events) == 3 and not self._streams:  # Fast path: most bodies arrive together with their headers.
            head, body, end = events
            if isinstance(head, IncomingRequest) and end is END:
                self._keep_alive = head.keep_alive
                self._next_request = self._build_request(head, body)
                return
        for event in events:
            if isinstance(event, IncomingRequest):
                self._keep_alive = event.keep_alive
                if event.fields.has_body:
                    self._begin_body(event)
                else:
                    self._next_request = self._build_request(event)
            elif isinstance(event, bytes):
                if self._body is not None:
                    self._body.feed(event)
                elif not self._buffer_chunk(event):
                    return
            elif isinstance(event, MessageEnd):
                self._expects_continue = False
                if self._body is not None:
                    self._body.feed_eof()
                    self._body = None
                elif self._partial_request is not None:
                    self._next_request = self._build_request(self._partial_request, b"".join(self._body_chunks))
                    self._partial_request = None
                    self._release_body()
            elif self._body is None:  # The remaining kind of event is an HttpError.
                self._protocol_error = event
            else:
                self._body.fail(event)

    def _buffer_chunk(self, chunk: bytes) -> bool:
        """Adds a chunk to the buffered body. Returns False if the request is rejected instead."""
        if self._body_budget is not None:
            try:
                self._body_budget.reserve(self._reserved_bytes, len(chunk))
            except HttpError as error:
                self._protocol_error = error
                self._release_body()
                return False
            self._reserved_bytes += len(chunk)
        self._body_chunks.append(chunk)
        return True

    def _release_body(self) -> None:
        self._body_chunks.clear()
        if self._body_budget is not None:
            self._body_budget.release(self._reserved_bytes)
            self._reserved_bytes = 0

    def _begin_body(self, incoming: IncomingRequest[Headers]) -> None:
        self._expects_continue = incoming.fields.expects_continue and incoming.version == b"1.1"
        if not self._streams:
            self._partial_request = incoming
            return
        self._body = BodyStream(
            incoming.fields.length,
            on_wanted=self._on_body_demand_changed,
            patience_s=self._limits.receive_s_max,
            too_slow=lambda: HttpError(408, "the request's body took too long to arrive"),
        )
        self._next_request = self._build_request(incoming, stream=self._body)

    def _build_request(
        self, incoming: IncomingRequest[Headers], body: bytes = b"", stream: BodyStream = NO_BODY
    ) -> Request:
        return Request(
            incoming.method.decode(),
            incoming.target.decode(),
            incoming.fields.view,
            body,
            "1.1" if incoming.version == b"1.1" else "1.0",
            self._peer,
            stream,
            self._client_name,
            self._transport,
        )

    def _dispatch_or_wait(self) -> None:
        """Starts handling a complete request or waits for one, and updates read flow control."""
        if not self.is_busy:
            if self._next_request is not None or self._protocol_error is not None:
                self._deadline_s = math.inf
                self.is_busy = True
                self._request_arrived.set_result(None)
            else:
                self._wait_for_request()
        if self._reader.unread or self._body is not None or not self._is_reading:
            self._update_flow_control()

    def _update_flow_control(self) -> None:
        body = self._body
        should_read = not self._reader.has_pipelined_data if body is None else body.has_waiting_reader
        if should_read is not self._is_reading:
            self._set_reading(should_read)

    def _on_body_demand_changed(self) -> None:
        if self._body is not None and self._body.has_waiting_reader:
            self._send_100_continue()
        self._update_flow_control()

    def _send_100_continue(self) -> None:
        if self._expects_continue:
            self._expects_continue = False
            assert self._transport is not None
            self._transport.write(CONTINUE)

    def _fail_incomplete_body(self) -> bool:
        """Fails the streamed request body, if any. Returns whether the handler has received the error."""
        body = self._body
        if body is None:
            return False
        body.fail(IncompleteBody("the client left before the end of the request's body"))
        return body.has_raised_error

    # Timing.

    def _wait_for_request(self) -> None:
        if self._reader.state is IDLE:
            assert self._transport is not None
            self._timed_receiving = False
            self._set_deadline(self._limits.idle_s_max, self._transport.close)
            return
        self._send_100_continue()
        if not self._timed_receiving:  # more bytes do not extend the deadline
            self._timed_receiving = True
            self._set_deadline(self._limits.receive_s_max, self._on_receive_timeout)

    def _on_receive_timeout(self) -> None:
        self._protocol_error = HttpError(408, "the request took too long to arrive")
        self._dispatch_or_wait()

    def _set_deadline(self, seconds: float, otherwise: Callable[[], None]) -> None:
        """Sets a deadline `seconds` from now, after which `otherwise` is called.

        An earlier timer is kept and rechecks the deadline when it fires, because most deadlines never expire.
        """
        self._deadline_s = self._loop.time() + seconds
        self._on_deadline = otherwise
        if self._timer is None or self._timer.when() > self._deadline_s:
            self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._deadline_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._loop.time() >= self._deadline_s:
            self._deadline_s = math.inf
            self._on_deadline()
        elif self._deadline_s != math.inf:
            self._set_timer()

    # Responding.

    async def _serve_requests(self, transport: asyncio.Transport) -> None:
        """Responds to requests in order, then to any protocol error. A task per request would be too expensive."""
        try:
            await self._request_arrived
            while True:
                request = self._next_request
                self._next_request = None
                if request is not None:
                    self._current_request = request
                    tracer = self._tracer
                    if request.headers.may_be_sampled and tracer is not None and tracer.is_enabled:
                        handling = self._handle_sampled_request(request, tracer)
                    else:
                        handling = self._handle_request(request, self._handler, keep_alive=self._keep_alive)
                    if len(request.body) > EXEMPT_BYTES and self._body_budget is not None:
                        with self._body_budget.hold(len(request.body)):
                            is_reusable = await handling
                    else:
                        is_reusable = await handling
                    if not is_reusable:
                        self._close_gracefully(is_sending=not request.stream.has_ended)
                        return
                    self._current_request = request = None  # Otherwise an idle connection would keep it alive.
                    if pipelined_events := self._reader.start_next_message():
                        self._handle_events(pipelined_events)
                    if not self._is_reading:
                        self._update_flow_control()
                elif self._protocol_error is not None:
                    head = None if self._partial_request is None else self._build_request(self._partial_request)
                    await self._send_response(None, self._render_error(self._protocol_error, head), close=True)
                    self._close_gracefully(is_sending=True)
                    return
                elif self._closing:
                    transport.close()
                    return
                else:
                    self._request_arrived = self._loop.create_future()
                    self.is_busy = False
                    self._wait_for_request()
                    await self._request_arrived
        except (TimeoutError, ConnectionError):
            transport.abort()  # the peer stopped reading or disconnected
        finally:
            self.is_busy = False
            # Break the cycle: a cancelled task's frames reference the response and this connection.
            self._task = self._current_request = None

    def _render_error(self, error: HttpError, request: Request | None) -> Response:
        if self._on_rejection is not None:
            self._on_rejection(error, self._peer, request)
        return self._error_response(error)

    def _close_gracefully(self, *, is_sending: bool) -> None:
        """Closes the connection. If the peer may still be sending, half-closes first and discards further input.

        A full close would reset the connection, and the reset may overtake the response (RFC 9112, 9.6).
        """
        transport = self._transport
        assert transport is not None
        if not is_sending or transport.is_closing():
            transport.close()
            return
        if transport.can_write_eof():  # not over TLS, where the client relies on the response length
            transport.write_eof()
        transport.resume_reading()
        self._lingers_until_s = self._loop.time() + LINGER_S_MAX
        self._extend_linger(self._lingers_until_s)

    def _extend_linger(self, until_s: float) -> None:
        assert self._transport is not None
        self._set_deadline(min(LINGER_S, until_s - self._loop.time()), self._transport.close)

    async def _handle_sampled_request(self, request: Request, tracer: Tracer) -> bool:
        """Calls `_handle_request` within a span, which includes sending the response."""
        headers = request.headers
        traceparent = ",".join(headers.get_all(TRACEPARENT))
        tracestate = ",".join(headers.get_all(TRACESTATE))
        parent = parse_trace_context(traceparent, tracestate) or parse_xray_context(headers.get(XRAY_HEADER, ""))
        span = tracer.start_http_request_span(parent, request.method) if parent is not None else None
        if span is None:
            return await self._handle_request(request, self._handler, keep_alive=self._keep_alive)
        status = 0

        async def handle(request: Request) -> Response:
            nonlocal status
            try:
                response = await self._handler(request)
            except Exception as error:
                if isinstance(error, HttpError):
                    status = error.status
                elif isinstance(error, IncompleteBody | ConnectionDropped):
                    status = 0  # The client gets no response.
                else:
                    status = 500
                raise
            status = response.status
            return response

        token = CURRENT_TRACE.set(span)
        try:
            return await self._handle_request(request, handle, keep_alive=self._keep_alive)
        finally:
            CURRENT_TRACE.reset(token)
            span.end_with_http_status(status)

    async def _handle_request(self, request: Request, handler: Handler, *, keep_alive: bool) -> bool:
        """Handles one request. Returns whether the connection can be reused."""
        try:
            response = await handler(request)
        except HttpError as error:
            response = self._render_error(error, request)
        except (IncompleteBody, ConnectionDropped):
            raise
        except Exception:
            log.exception("a handler failed: %s %s", request.method, request.path)
            response = Response(500, b"internal error\n")
        if self._drain_timer is not None:
            keep_alive = False
        is_common_request = request.method == "GET" or (request.method == "POST" and request.body)
        if keep_alive and is_common_request and not self._closing and request.stream is NO_BODY:  # Fast path.
            encoded = encode_short_response(response, self._clock.wall_s())
            if encoded is not None:
                assert self._outbound is not None
                self._outbound.write(encoded)
                if self._outbound.is_paused:
                    await self._outbound.drain()
                return True
        body = request.stream
        if request.method in ("PUT", "POST") and body is NO_BODY and _expects_continue_without_body(request):
            # The body is empty, but boto3 misparses all later responses on this connection unless it receives 100
            # Continue.
            assert self._transport is not None
            self._transport.write(CONTINUE)
        if not body.has_ended and (self._expects_continue or body.remaining_bytes > DISCARDED_BODY_BYTES_MAX):
            keep_alive = False  # without 100 Continue, the client may send the body or the next request
        if self._closing and not self._reader.unread:
            keep_alive = False
        keep_alive = await self._send_response(request, response, close=not keep_alive)
        try:
            while keep_alive and not body.has_ended:
                await body.read(DISCARDED_BODY_BYTES_MAX)
        except HttpError:
            return False  # the response has already been sent
        return keep_alive

    async def _send_response(self, request: Request | None, response: Response, *, close: bool) -> bool:
        """Sends a response. Returns whether the connection can be reused."""
        assert self._outbound is not None
        body = response.body
        length = response.length
        head_only = request is not None and request.method == "HEAD"
        uses_declared_length = head_only and length is not None
        if isinstance(body, bytes) and not uses_declared_length:
            length = len(body)
        chunked = length is None and request is not None and request.version == "1.1"
        if length is None and not chunked:
            close = True  # In HTTP/1.0, closing the connection ends the body.
        try:
            head = encode_head(response, self._clock.wall_s(), length=length, chunked=chunked, close=close)
        except ValueError:
            log.exception("a handler returned a response that cannot be sent")
            await close_body(body)
            return await self._send_response(request, Response(500, b"internal error\n"), close=close)
        if head_only or has_no_body(response.status):
            await self._outbound.send(head)
            await close_body(body)
        elif isinstance(body, bytes):
            await self._outbound.send(head, body)
        else:
            self._is_sending_unknown_length = length is None
            try:
                await self._outbound.send_stream(head, body, length=length, chunked=chunked)
            except ConnectionDropped:
                return False  # Unlike an abort, a close delivers the part that was written.
            except (TimeoutError, ConnectionError):
                raise
            except Exception:
                # Aborting the connection is the only way to signal the failure.
                log.exception("a handler failed while sending its response")
                self._outbound.disconnect()
                return False
            finally:
                self._is_sending_unknown_length = False
                await close_body(body)
        return not close


def _expects_continue_without_body(request: Request) -> bool:
    return not request.body and request.version == "1.1" and request.headers.get("expect") is not None
