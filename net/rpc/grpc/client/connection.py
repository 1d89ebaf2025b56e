"""One connection of a channel: its options, the parsing of response headers, and the dispatch of events to calls."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol, cast

import grpc

from net.resilience import Backoff
from net.rpc.grpc.framing import IDENTITY
from net.rpc.grpc.metadata import Pairs, decode_metadata
from net.rpc.grpc.status import OK, decode_status_message, parse_status_code, status_from_http
from net.rpc.grpc.transport import Http2Protocol
from net.rpc.http2 import HeaderBlock, Http2ErrorCode, Http2Limits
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

BACKOFF = Backoff(base_delay_s=0.1, delay_s_max=5.0, factor=1.6, jitter=0.3)
"""The reconnection backoff. It starts below gRPC's default of 1 s because peers share a network."""


@dataclass(frozen=True, slots=True)
class ChannelOptions:
    """The limits and timeouts of a channel."""

    limits: Http2Limits = field(default_factory=Http2Limits)
    receive_bytes_max: int = 4 * 1024 * 1024
    """The maximum size of a response message in bytes."""
    connect_s_max: float = 20.0
    """The timeout in seconds for connecting, including TLS and the HTTP/2 settings exchange."""
    backoff: Backoff = BACKOFF
    """The backoff between connection attempts."""
    keepalive_s: float = 10.0
    """Idle seconds after which the channel sends a ping; 0 disables pings."""
    keepalive_timeout_s: float = 5.0
    """Seconds to wait for the ping response before closing the connection."""
    linger_s_max: float = 2.0
    """Seconds that a closing connection may take to flush its writes."""
    calls_waiting_max: int = 10_000
    """Maximum calls waiting for a connection or a free stream. Further calls fail with RESOURCE_EXHAUSTED."""
    user_agent: str = "grpc-python-orrery/1"


class ResponseTrailers:
    """The parsed status of a call, cached for responses with an identical header block."""

    def __init__(self, block: HeaderBlock) -> None:
        self.code: grpc.StatusCode = grpc.StatusCode.UNKNOWN
        self.details = "the response ends without a status"
        self.metadata: Pairs = ()
        status = b""
        message = b""
        http_status = b""
        for name, value in block.fields:
            if name == b"grpc-status":
                status = value
            elif name == b"grpc-message":
                message = value
            elif name == b":status":
                http_status = value
        if status:
            self.code = parse_status_code(status)
            self.details = decode_status_message(message)
        elif http_status and http_status != b"200":
            self.code = status_from_http(http_status)
            self.details = f"Received http2 header with status: {http_status.decode()}"
        try:
            self.metadata = decode_metadata(block.fields)
        except ValueError as error:
            self.code = grpc.StatusCode.INTERNAL
            self.details = str(error)


class ResponseHead:
    """The parsed response headers, cached for responses with an identical header block."""

    def __init__(self, block: HeaderBlock) -> None:
        self.code = OK
        """The gRPC status: OK if the headers are valid gRPC, else the code with which the call fails at once."""
        self.details = ""
        self.metadata: Pairs = ()
        self.encoding = IDENTITY
        _, http_status = block.fields[0]  # A valid response starts with `:status`.
        content_type = b""
        for name, value in block.fields:
            if name == b"content-type":
                content_type = value
            elif name == b"grpc-encoding":
                self.encoding = value
        if http_status != b"200":
            self.code = status_from_http(http_status)
            self.details = f"Received http2 header with status: {http_status.decode()}"
        elif not content_type.startswith(b"application/grpc"):
            self.code = grpc.StatusCode.UNKNOWN
            self.details = f"Unexpected content-type: {content_type.decode('ascii', 'replace')}"
        try:
            self.metadata = decode_metadata(block.fields)
        except ValueError as error:
            self.code = grpc.StatusCode.INTERNAL
            self.details = str(error)


class StreamOwner(Protocol):
    """The callbacks through which a connection delivers HTTP/2 stream events to a gRPC call."""

    def on_headers(self, head: ResponseHead) -> None: ...

    def on_trailers(self, trailers: ResponseTrailers) -> None: ...

    def on_drained(self) -> None: ...

    def on_connection_lost(self, details: str) -> None: ...


class GrpcClientConnection(Http2Protocol):
    """A client connection. It dispatches HTTP/2 events to calls and notifies its channel through callbacks."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        options: ChannelOptions,
        *,
        authority: bytes,
        scheme: bytes,
        on_free: Callable[["GrpcClientConnection"], None],
        on_leaving: Callable[["GrpcClientConnection", str], None],
    ) -> None:
        super().__init__(
            loop,
            options.limits,
            client=True,
            keepalive_s=options.keepalive_s,
            keepalive_timeout_s=options.keepalive_timeout_s,
            linger_s_max=options.linger_s_max,
        )
        self.authority = authority
        self.scheme = scheme
        self.ready: asyncio.Future[None] = loop.create_future()
        """Resolved when the server's settings arrive; fails if the connection is lost first."""
        self.cached_header_blocks: dict[object, bytes] = {}
        """Cached header blocks for calls without metadata or a deadline, by method."""
        self.writers: dict[StreamOwner, None] = {}
        """The calls that wait for the connection to become writable."""
        self.has_waiting_calls = False
        """Whether the channel has queued calls, so that `on_free` must be called when a stream ends."""
        self._on_free = on_free
        self._on_leaving = on_leaving
        self._is_draining = False
        """Whether the connection accepts no more calls, and closes after its last stream."""
        self._closing = False
        self._reason = "Socket closed"
        """The status details for the calls that fail when the connection closes."""

    def on_writable(self) -> None:
        for call in list(self.writers):
            call.on_drained()

    def on_closed(self, error: Exception | None) -> None:
        if error is not None and self._reason == "Socket closed":
            self._reason = f"Connection lost: {error}"
        if not self.ready.done():
            self.ready.set_exception(ConnectionError(self._reason))
            self.ready.exception()  # Marks the exception as retrieved, in case it is never awaited.
        self._stop_accepting_calls(self._reason)
        streams = list(self.http2.streams.values())
        self.http2.streams.clear()
        for stream in streams:
            stream.closed = True
            call = cast("StreamOwner | None", stream.owner)
            if call is not None:
                call.on_connection_lost(self._reason)

    def on_stream_closed(self) -> None:
        """Handles the end of a stream: starts queued calls, and closes a draining connection that is now idle."""
        if self.has_waiting_calls:
            self._on_free(self)
        if self._is_draining and not self.http2.streams:
            self.flush()
            self.close()

    def close_when_idle(self) -> None:
        self._is_draining = True
        self.on_stream_closed()

    def _stop_accepting_calls(self, reason: str) -> None:
        if not self._is_draining:
            self._is_draining = True
            self._on_leaving(self, reason)

    def _dispatch(self, events: list[Http2Event]) -> None:
        has_freed_stream = False
        for event in events:
            kind = type(event)
            if kind is CompleteResponseReceived:
                has_freed_stream = True
                call = event.stream.owner  # type: ignore[attr-defined]  # `type() is` is the fast test
                if call is not None:
                    head = event.head.memo  # type: ignore[attr-defined]
                    if type(head) is not ResponseHead:
                        head = event.head.memo = ResponseHead(event.head)  # type: ignore[attr-defined]
                    trailers = event.trailers.memo  # type: ignore[attr-defined]
                    if type(trailers) is not ResponseTrailers:
                        trailers = event.trailers.memo = ResponseTrailers(event.trailers)  # type: ignore[attr-defined]
                    call.on_complete_response(head, event.data, trailers)  # type: ignore[attr-defined]
            elif kind is HeadersReceived:
                self._on_headers(event)  # type: ignore[arg-type]  # `type() is` is the fast test
                has_freed_stream = has_freed_stream or event.ended  # type: ignore[attr-defined]
            elif kind is DataReceived:
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None:
                    call.on_data(event.data, event.credit, event.ended)  # type: ignore[attr-defined]
                elif event.credit:  # type: ignore[attr-defined]
                    self.http2.consume(event.stream, event.credit)  # type: ignore[attr-defined]
            elif kind is StreamEnded:
                has_freed_stream = True
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None:
                    call.on_stream_ended(event)
            elif kind is StreamDrained:
                call = event.stream.owner  # type: ignore[attr-defined]
                if call is not None:
                    call.on_drained()
            elif kind is SettingsReceived:
                if not self.ready.done():
                    self.ready.set_result(None)
                has_freed_stream = True  # More streams may be allowed now.
            elif kind is GoAwayReceived:
                debug = event.debug.decode("utf-8", "replace")  # type: ignore[attr-defined]
                self._reason = f"GOAWAY received; Debug Text: {debug}" if debug else "GOAWAY received"
                self._stop_accepting_calls(self._reason)
                has_freed_stream = True
            elif kind is ConnectionFailed:
                self._reason = f"the server violated HTTP/2: {event.reason}"  # type: ignore[attr-defined]
                self._stop_accepting_calls(self._reason)
        if has_freed_stream:
            self.on_stream_closed()

    def _on_headers(self, event: HeadersReceived) -> None:
        call: StreamOwner | None = event.stream.owner  # type: ignore[assignment]  # a cast would cost a call
        if call is None:
            return
        block = event.block
        parsed = block.memo
        if event.ended:
            if type(parsed) is not ResponseTrailers:
                parsed = block.memo = ResponseTrailers(block)
            call.on_trailers(parsed)
            # The server has finished, so reset a request stream that is still open.
            if not event.stream.closed:
                code = Http2ErrorCode.NO_ERROR if event.stream.local_ended else Http2ErrorCode.CANCEL
                self.http2.reset_stream(event.stream, code)
            return
        if type(parsed) is not ResponseHead:
            parsed = block.memo = ResponseHead(block)
        call.on_headers(parsed)
