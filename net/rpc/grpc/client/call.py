"""The base class of all client calls.

A call waits for a connection, gets a stream (`attach_to_connection`), and ends exactly once in `_finish`, with the
server's status or a locally generated one. Callers await futures that `_finish` resolves.
"""

import asyncio
from collections.abc import Callable
from functools import lru_cache
from typing import Protocol

import grpc
import grpc.aio

from net.rpc.grpc import framing
from net.rpc.grpc.client.connection import ChannelOptions, GrpcClientConnection, ResponseHead, ResponseTrailers
from net.rpc.grpc.client.method import MethodStub
from net.rpc.grpc.framing import CallDataError, MessageAssembler
from net.rpc.grpc.metadata import Pairs, as_metadata, format_timeout
from net.rpc.grpc.status import OK, CallFailed, status_from_reset_code
from net.rpc.http2 import Http2ErrorCode, Stream, encode_headers
from net.rpc.http2.events import StreamEnded

TRANSPARENT_RETRIES_MAX = 2

LOCALLY_CANCELLED = "Locally cancelled by application!"
DEADLINE_EXCEEDED = "Deadline Exceeded"


class CallSender(Protocol):
    """The interface through which client calls use their channel."""

    loop: asyncio.AbstractEventLoop
    options: ChannelOptions

    def submit(self, call: "ClientCall", *, wait_for_ready: bool = False) -> None:
        """Sends a call as soon as a stream is available."""


class ClientCall:
    """A call of any kind. Attributes that most calls never set have class-level defaults."""

    _stream: Stream | None = None
    """The call's stream. It is None, like `_connection`, while the call waits for a connection."""
    _connection: GrpcClientConnection | None = None
    _ended = False
    _code: grpc.StatusCode | None = None
    """The final status, or None until `_ended` is set."""
    _details = ""
    _initial: Pairs = ()
    _trailing: Pairs = ()
    _definite = False
    """Whether the call is known to have had no effect on the server."""
    _cancelled = False
    """Whether the call was cancelled locally, so that its caller gets CancelledError instead of a status."""
    _timer: asyncio.TimerHandle | None = None
    _deadline_s: float | None = None
    _head: ResponseHead | None = None
    """The response headers, or None until they arrive."""
    _head_waiter: "asyncio.Future[None] | None" = None
    _end_waiter: "asyncio.Future[None] | None" = None
    _attach_waiter: "asyncio.Future[None] | None" = None
    _drain: "asyncio.Future[None] | None" = None
    """The future on which a writer waits under backpressure."""
    _callbacks: "list[Callable[[ClientCall], None]] | None" = None
    _assembler: MessageAssembler | None = None
    _credit = 0
    """Received bytes that have not been returned to the flow-control window yet."""
    _retries = 0
    _has_waiters = False
    """Whether a caller has ever created a future to wait for this call."""
    _encoding = framing.IDENTITY
    is_uncompressed = True

    def __init__(self, channel: CallSender, method: MethodStub, timeout: float | None, metadata: Pairs) -> None:
        self._channel = channel
        self._method = method
        self._metadata = metadata
        if timeout is not None:
            loop = channel.loop
            self._deadline_s = loop.time() + timeout
            self._timer = loop.call_at(self._deadline_s, self._on_deadline)

    # ---- sending

    def header_block(self, authority: bytes, scheme: bytes) -> bytes:
        """Returns the request's header block. Raises ValueError for invalid metadata."""
        block = self._method.header_block(authority, scheme, self._metadata, self._encoding)
        if self._deadline_s is not None:
            timeout_s = self._deadline_s - self._channel.loop.time()
            # Round up to a millisecond, so that the peer can decode equal blocks from its cache. The local timer keeps
            # the exact deadline.
            block += _encode_timeout_header(_round_up_to_ms(timeout_s))
        return block

    def attach_to_connection(self, connection: GrpcClientConnection) -> None:
        """Opens the call's HTTP/2 stream on a connection. Raises ValueError for invalid metadata."""
        if self._metadata or self._deadline_s is not None or not self.is_uncompressed:
            block = self.header_block(connection.authority, connection.scheme)
        else:
            # Common for internal calls: the block is the same for every call of a method on a connection.
            cached_block = connection.cached_header_blocks.get(self._method)
            if cached_block is None:
                cached_block = self.header_block(connection.authority, connection.scheme)
                connection.cached_header_blocks[self._method] = cached_block
            block = cached_block
        self._stream = stream = self._open_stream(connection, block)
        stream.owner = self
        self._connection = connection
        waiter = self._attach_waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def _open_stream(self, connection: GrpcClientConnection, block: bytes) -> Stream:
        stream = connection.http2.open_stream(block)
        connection.schedule_flush(0)
        return stream

    def set_encoding(self, encoding: bytes) -> None:
        self._encoding = encoding
        self.is_uncompressed = encoding is framing.IDENTITY

    # ---- connection callbacks

    def on_headers(self, head: ResponseHead) -> None:
        if self._ended:
            return
        self._head = head
        self._initial = head.metadata
        if head.code is not OK:
            self._reset_and_finish(head.code, head.details, Http2ErrorCode.CANCEL)
            return
        if self._head_waiter is not None and not self._head_waiter.done():
            self._head_waiter.set_result(None)

    def on_data(self, data: bytes, credit: int, ended: bool) -> None:
        if self._ended:
            if credit and self._connection is not None and self._stream is not None:
                self._connection.http2.consume(self._stream, credit)
            return
        self._credit += credit
        assembler = self._assembler
        if assembler is None:
            head = self._head
            encoding = head.encoding if head is not None else framing.IDENTITY
            assembler = self._assembler = MessageAssembler(encoding, self._channel.options.receive_bytes_max)
        try:
            messages = assembler.feed(data)
            self._on_messages(messages)
        except CallDataError as error:
            self._reset_and_finish(error.code, error.details, Http2ErrorCode.CANCEL)
            return
        if ended:
            self._finish(grpc.StatusCode.UNKNOWN, "the response ends without a status", ())

    def _on_messages(self, messages: list[bytes]) -> None:
        raise NotImplementedError

    def _return_flow_credit(self) -> None:
        credit = self._credit
        if credit and self._connection is not None and self._stream is not None:
            self._credit = 0
            self._connection.http2.consume(self._stream, credit)
            if self._connection.http2.out:
                self._connection.schedule_flush(0)

    def on_trailers(self, trailers: ResponseTrailers) -> None:
        has_partial_message = self._assembler is not None and not self._assembler.is_empty
        if has_partial_message and trailers.code is OK:
            self._finish(grpc.StatusCode.INTERNAL, "the response ends within a message", trailers.metadata)
            return
        self._finish(trailers.code, trailers.details, trailers.metadata)

    def on_complete_response(self, head: ResponseHead, data: bytes, trailers: ResponseTrailers) -> None:
        """Called with a complete response that arrived at once. Its stream is closed."""
        self.on_headers(head)
        self.on_data(data, 0, False)
        self.on_trailers(trailers)

    def on_stream_ended(self, event: StreamEnded) -> None:
        if self._ended:
            return
        if event.unprocessed and self._retries < TRANSPARENT_RETRIES_MAX and self._can_resend():
            self._retries += 1
            self._stream = self._connection = None
            self._channel.submit(self)
            return
        if event.unprocessed:
            self._definite = True
            self._finish(grpc.StatusCode.UNAVAILABLE, event.reason, ())
            return
        code = status_from_reset_code(event.code)
        self._finish(code, f"stream {event.reason} ({_error_name(event.code)})", ())

    def on_connection_lost(self, details: str) -> None:
        """Handles the loss of the connection, which leaves the call's outcome unknown."""
        self._finish(grpc.StatusCode.UNAVAILABLE, details, ())

    def on_drained(self) -> None:
        if self._drain is not None and not self._drain.done():
            self._drain.set_result(None)

    def _can_resend(self) -> bool:
        return False

    # ---- ending

    def fail_unsent(self, code: grpc.StatusCode, details: str) -> None:
        """Ends a call that never got a stream, and so definitely had no effect."""
        self._definite = True
        self._finish(code, details, ())

    def fail_locally(self, code: grpc.StatusCode, details: str) -> None:
        """Ends a call for a local reason other than cancellation by its caller."""
        self._definite = self._stream is None
        self._reset_and_finish(code, details, Http2ErrorCode.CANCEL)

    def _on_deadline(self) -> None:
        self._timer = None
        self._definite = self._stream is None
        self._reset_and_finish(grpc.StatusCode.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED, Http2ErrorCode.CANCEL)

    def _reset_and_finish(self, code: grpc.StatusCode, details: str, reset: Http2ErrorCode) -> None:
        if self._ended:
            return
        connection = self._connection
        stream = self._stream
        if connection is not None and stream is not None:
            connection.http2.reset_stream(stream, reset)
            connection.on_stream_closed()
            connection.schedule_flush(0)
        self._finish(code, details, ())

    def _finish(self, code: grpc.StatusCode, details: str, trailing: Pairs) -> None:
        if self._ended:
            return
        self._ended = True
        self._code = code
        self._details = details
        self._trailing = trailing
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._credit:
            self._return_flow_credit()
        if self._stream is not None:
            # Break the reference cycle between call and stream.
            self._stream.owner = None
        if self._has_waiters:
            for waiter in (self._head_waiter, self._end_waiter, self._drain, self._attach_waiter):
                if waiter is not None and not waiter.done():
                    waiter.set_result(None)
        self._on_ended()
        if self._callbacks is not None:
            for callback in self._callbacks:
                self._channel.loop.call_soon(callback, self)

    def _on_ended(self) -> None:
        """Completes the pending futures of a subclass when the call ends."""

    def to_exception(self) -> CallFailed:
        assert self._code is not None
        return CallFailed(
            self._code, as_metadata(self._initial), as_metadata(self._trailing), self._details, definite=self._definite
        )

    async def wait_for_end(self) -> None:
        if not self._ended:
            if self._end_waiter is None:
                self._end_waiter = self._channel.loop.create_future()
                self._has_waiters = True
            # Shield the shared future, so that one waiter's cancellation does not affect the others.
            await asyncio.shield(self._end_waiter)

    # ---- grpc.aio.Call

    def cancel(self) -> bool:
        """Cancels the call and notifies the server. Returns whether it was still running."""
        if self._ended:
            return False
        self._cancelled = True
        self._definite = self._stream is None
        self._reset_and_finish(grpc.StatusCode.CANCELLED, LOCALLY_CANCELLED, Http2ErrorCode.CANCEL)
        return True

    def cancelled(self) -> bool:
        return self._code is grpc.StatusCode.CANCELLED

    def done(self) -> bool:
        return self._ended

    def time_remaining(self) -> float | None:
        return None if self._deadline_s is None else max(0.0, self._deadline_s - self._channel.loop.time())

    def add_done_callback(self, callback: "Callable[[ClientCall], None]") -> None:
        if self._ended:
            callback(self)
            return
        if self._callbacks is None:
            self._callbacks = []
        self._callbacks.append(callback)

    async def initial_metadata(self) -> grpc.aio.Metadata:
        if self._head is None and not self._ended:
            if self._head_waiter is None:
                self._head_waiter = self._channel.loop.create_future()
                self._has_waiters = True
            await asyncio.shield(self._head_waiter)
        return as_metadata(self._initial)

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        await self.wait_for_end()
        return as_metadata(self._trailing)

    async def code(self) -> grpc.StatusCode:
        await self.wait_for_end()
        assert self._code is not None
        return self._code

    async def details(self) -> str:
        await self.wait_for_end()
        return self._details

    async def debug_error_string(self) -> str:
        await self.wait_for_end()
        assert self._code is not None
        return f"{self._code.name}: {self._details}"

    async def wait_for_connection(self) -> None:
        """Waits until the call has a stream. Raises AioRpcError if it fails first."""
        if self._stream is None and not self._ended:
            if self._attach_waiter is None:
                self._attach_waiter = self._channel.loop.create_future()
                self._has_waiters = True
            await asyncio.shield(self._attach_waiter)
        if self._ended and self._code is not OK:
            raise self.to_exception()

    def _raise_status(self) -> None:
        """Raises the exception that grpc.aio raises for a failed call, if it failed."""
        if self._code is OK:
            return
        if self._cancelled:
            raise asyncio.CancelledError
        raise self.to_exception()


@lru_cache(64)
def _encode_timeout_header(timeout_s: float) -> bytes:
    return encode_headers([(b"grpc-timeout", format_timeout(timeout_s))])


def _round_up_to_ms(timeout_s: float) -> float:
    if timeout_s < 1000.0:
        timeout_ms = -(-timeout_s * 1000.0 // 1.0)  # Ceiling division.
        return timeout_ms / 1000.0
    return timeout_s


def _error_name(code: int) -> str:
    try:
        return Http2ErrorCode(code).name
    except ValueError:
        return f"error {code}"
