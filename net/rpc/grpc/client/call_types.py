"""The four kinds of client call, composed from unary or streaming requests and unary or streaming responses.

The shared logic is in `client.call`.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Generator, Iterable

import grpc
import grpc.aio

from net.rpc.grpc import framing
from net.rpc.grpc.client.call import CallSender, ClientCall
from net.rpc.grpc.client.connection import GrpcClientConnection, ResponseHead, ResponseTrailers
from net.rpc.grpc.client.method import MethodStub
from net.rpc.grpc.framing import MESSAGE_OVERHEAD_BYTES, PREFIX, PREFIX_BYTES, CallDataError
from net.rpc.grpc.metadata import Pairs
from net.rpc.grpc.status import OK
from net.rpc.grpc.transport import (
    FLUSH_BYTES_PER_CALL,
    QUEUE_HIGH_BYTES,
    READ_AHEAD_BYTES,
    WRITES_PER_ITERATION_MAX,
    MessageCoalescer,
)
from net.rpc.http2 import Http2ErrorCode, Stream

log = logging.getLogger(__name__)

_pack_prefix = PREFIX.pack


class UnaryRequestCall(ClientCall):
    """A call that sends one message."""

    request: bytes = b""
    """The framed request, kept for transparent retries."""

    def set_request(self, request: object) -> None:
        """Serializes and frames the request. Fails the call if that is not possible."""
        try:
            body = self._method.serialize(request)
            compressed_flag = 0
            if not self.is_uncompressed:
                body = framing.compress(body, self._encoding)
                compressed_flag = 1
            self.request = _pack_prefix(compressed_flag, len(body)) + body
        except Exception as error:
            log.exception("%s: cannot serialize the request", self._method.path)
            self.fail_unsent(grpc.StatusCode.INTERNAL, f"Failed to serialize request: {error}")

    def _open_stream(self, connection: GrpcClientConnection, block: bytes) -> Stream:
        stream = connection.http2.send_request(block, self.request)
        connection.schedule_flush(len(self.request) + FLUSH_BYTES_PER_CALL)
        return stream

    def _can_resend(self) -> bool:
        return True


class StreamRequestCall(ClientCall):
    """A call that sends a stream of messages, from an iterator or through `write`."""

    _writes = 0
    """The number of messages written since the writer last yielded to the event loop."""
    _outbox: MessageCoalescer | None = None
    _done_writing = False
    _feeder: "asyncio.Task[None] | None" = None
    """The task that sends the requests of an iterator, or None if the caller uses `write`."""

    def start_sending(self, requests: AsyncIterable[object] | Iterable[object] | None) -> None:
        if requests is not None:
            self._feeder = self._channel.loop.create_task(self._send_requests(requests))

    async def _send_requests(self, requests: AsyncIterable[object] | Iterable[object]) -> None:
        try:
            if isinstance(requests, AsyncIterable):
                async for request in requests:
                    await self._write(request)
                    if self._ended:
                        return
            else:
                for request in requests:
                    await self._write(request)
                    if self._ended:
                        return
            await self._finish_writing()
        except asyncio.CancelledError:
            if not self._ended:
                self.cancel()
            raise
        except grpc.aio.AioRpcError:
            return  # The call has ended and reports its own status.
        except Exception as error:
            log.exception("%s: the request iterator failed", self._method.path)
            # The caller's iterator failed, so cancel the call.
            self._cancelled = True
            self._reset_and_finish(
                grpc.StatusCode.CANCELLED, f"the request iterator failed: {error!r}", Http2ErrorCode.CANCEL
            )

    def _on_ended(self) -> None:
        super()._on_ended()
        if self._feeder is not None and not self._feeder.done() and self._feeder is not asyncio.current_task():
            self._feeder.cancel()

    async def write(self, request: object) -> None:
        """Sends one request, waiting under backpressure.

        Raises UsageError if an iterator was given, AioRpcError once the call has failed, and InvalidStateError after
        `done_writing`.
        """
        if self._feeder is not None:
            raise grpc.aio.UsageError("The iterator and read/write APIs may not be mixed on a single RPC.")
        if self._done_writing:
            raise asyncio.InvalidStateError('RPC is half closed after calling "done_writing".')
        if self._ended:
            if self._code is OK:
                raise asyncio.InvalidStateError("RPC already finished.")
            self._raise_status()
        try:
            await self._write(request)
        except asyncio.CancelledError:
            if not self._ended:
                self.cancel()
            raise
        if self._ended and self._code is not OK:
            self._raise_status()

    async def done_writing(self) -> None:
        if self._feeder is not None:
            raise grpc.aio.UsageError("The iterator and read/write APIs may not be mixed on a single RPC.")
        await self._finish_writing()

    async def _write(self, request: object) -> None:
        body = self._method.serialize(request)
        if self._stream is None:
            await self._wait_for_stream()
        connection = self._connection
        stream = self._stream
        if connection is None or stream is None or self._ended:
            return
        outbox = self._outbox
        if outbox is None:
            outbox = self._outbox = MessageCoalescer(connection, stream)
        if self._encoding is framing.IDENTITY:
            outbox.put(0, body)
        else:
            outbox.put(1, framing.compress(body, self._encoding))
        self._writes += 1
        if self._writes < WRITES_PER_ITERATION_MAX and self._is_writable(connection, stream):
            return
        self._writes = 0
        connection.flush()
        await asyncio.sleep(0)
        while not self._is_writable(connection, stream):
            self._drain = self._channel.loop.create_future()
            self._has_waiters = True
            connection.writers[self] = None
            try:
                await self._drain
            finally:
                self._drain = None
                connection.writers.pop(self, None)

    def _is_writable(self, connection: GrpcClientConnection, stream: Stream) -> bool:
        if self._ended:
            return True
        return not connection.http2.blocked and stream.queued_bytes <= QUEUE_HIGH_BYTES

    async def _wait_for_stream(self) -> tuple[GrpcClientConnection | None, Stream | None]:
        if self._stream is None and not self._ended:
            if self._attach_waiter is None:
                self._attach_waiter = self._channel.loop.create_future()
                self._has_waiters = True
            await asyncio.shield(self._attach_waiter)
        return self._connection, self._stream

    async def _finish_writing(self) -> None:
        if self._done_writing:
            return
        self._done_writing = True
        connection, stream = await self._wait_for_stream()
        if connection is None or stream is None or self._ended or stream.closed:
            return
        if self._outbox is not None:
            self._outbox.flush(ends=True)
        else:
            connection.http2.send_data(stream, b"", ends=True)
        connection.schedule_flush(0)


class UnaryResponseCall(ClientCall):
    """A call that receives one response message."""

    _body: bytes | None = None
    """The serialized response, or None until it arrives."""
    _message_count = 0

    def __init__(self, channel: CallSender, method: MethodStub, timeout: float | None, metadata: Pairs) -> None:
        super().__init__(channel, method, timeout, metadata)
        self._result: asyncio.Future[object] = channel.loop.create_future()

    def on_data(self, data: bytes, credit: int, ended: bool) -> None:
        """Handles response data, with a fast path for one message in one frame."""
        expects_first_message = self._assembler is None and self._message_count == 0 and not self._ended
        if expects_first_message and not ended:
            # An uncompressed message consists of a zero flag, the length and the body.
            body_bytes = len(data) - PREFIX_BYTES
            is_one_message = data[:1] == b"\0" and int.from_bytes(data[1:PREFIX_BYTES], "big") == body_bytes
            if is_one_message and body_bytes <= self._channel.options.receive_bytes_max:
                self._body = data[PREFIX_BYTES:]
                self._message_count = 1
                # The stream is about to end: it needs no credit, and its end returns the connection's.
                return
        super().on_data(data, credit, ended)

    def on_complete_response(self, head: ResponseHead, data: bytes, trailers: ResponseTrailers) -> None:
        """Handles a complete response, with a fast path for one uncompressed message and status OK."""
        is_success = head.code is OK and trailers.code is OK and not self._ended
        body_bytes = len(data) - PREFIX_BYTES
        is_uncompressed_success = is_success and data[0] == 0
        is_one_message = is_uncompressed_success and int.from_bytes(data[1:PREFIX_BYTES], "big") == body_bytes
        if not is_one_message or body_bytes > self._channel.options.receive_bytes_max:
            super().on_complete_response(head, data, trailers)
            return
        self._head = head
        self._initial = head.metadata
        self._body = data[PREFIX_BYTES:]
        self._message_count = 1
        if self._has_waiters or self._callbacks is not None or self._timer is not None:
            self._finish(OK, trailers.details, trailers.metadata)
            return
        # `_finish`, inlined without the waiters, callbacks and timer that this call does not have.
        self._ended = True
        self._code = OK
        self._details = trailers.details
        self._trailing = trailers.metadata
        if self._stream is not None:
            self._stream.owner = None
        self._on_ended()

    def _on_messages(self, messages: list[bytes]) -> None:
        if messages:
            self._body = messages[-1]
            self._message_count += len(messages)
            if self._message_count > 1:
                raise CallDataError(grpc.StatusCode.INTERNAL, "more than one message in the response of a unary call")
        self._return_flow_credit()

    def _on_ended(self) -> None:
        result = self._result
        if result.done():
            return
        if self._code is OK:
            if self._body is None:
                self._code = grpc.StatusCode.INTERNAL
                self._details = "a unary call without a response"
            else:
                try:
                    result.set_result(self._method.deserialize(self._body))
                    return
                except Exception as error:
                    log.exception("%s: cannot deserialize the response", self._method.path)
                    self._code = grpc.StatusCode.INTERNAL
                    self._details = f"Failed to deserialize response: {error}"
        # Set a result rather than an exception, because the call may never be awaited.
        result.set_result(None)

    def __await__(self) -> Generator[object, None, object]:
        """Returns the response. Raises AioRpcError, or CancelledError if the call was cancelled locally."""
        if not self._ended:
            try:
                yield from self._result
            except asyncio.CancelledError:
                self.cancel()
                raise
        if self._code is not OK:
            self._raise_status()
        return self._result.result()


class StreamResponseCall(ClientCall):
    """A call that receives a stream of response messages."""

    def __init__(self, channel: CallSender, method: MethodStub, timeout: float | None, metadata: Pairs) -> None:
        super().__init__(channel, method, timeout, metadata)
        self._messages: deque[bytes] = deque()
        self._message_bytes = 0
        self._reader: asyncio.Future[None] | None = None

    def _on_messages(self, messages: list[bytes]) -> None:
        if messages:
            self._messages.extend(messages)
            self._message_bytes += sum(map(len, messages)) + MESSAGE_OVERHEAD_BYTES * len(messages)
            self._wake_reader()
        if self._message_bytes <= READ_AHEAD_BYTES:
            self._return_flow_credit()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def _on_ended(self) -> None:
        if self._cancelled or self._code is grpc.StatusCode.DEADLINE_EXCEEDED:
            self._messages.clear()
        self._wake_reader()

    async def read(self) -> object:
        """Returns the next response, or `grpc.aio.EOF`. Raises AioRpcError, or CancelledError if cancelled locally."""
        while not self._messages:
            if self._ended:
                self._raise_status()
                return grpc.aio.EOF
            self._reader = self._channel.loop.create_future()
            try:
                await self._reader
            except asyncio.CancelledError:
                self.cancel()
                raise
            finally:
                self._reader = None
        return self._pop_message()

    def _pop_message(self) -> object:
        """Deserializes the next buffered message. Raises AioRpcError on failure."""
        message = self._messages.popleft()
        self._message_bytes -= len(message) + MESSAGE_OVERHEAD_BYTES
        if self._credit and self._message_bytes <= READ_AHEAD_BYTES:
            self._return_flow_credit()
        try:
            return self._method.deserialize(message)
        except Exception as error:
            self._reset_and_finish(
                grpc.StatusCode.INTERNAL, f"Failed to deserialize response: {error}", Http2ErrorCode.CANCEL
            )
            raise self.to_exception() from error

    async def __aiter__(self) -> AsyncIterator[object]:
        """Yields responses until the stream ends with OK. Raises the same errors as `read`."""
        messages = self._messages
        while True:
            while messages:
                yield self._pop_message()
            response = await self.read()
            if response is grpc.aio.EOF:
                return
            yield response


class UnaryUnaryCall(UnaryRequestCall, UnaryResponseCall, grpc.aio.UnaryUnaryCall):  # type: ignore[misc,type-arg]
    """A unary call: one request and one response."""

    def __init__(self, channel: CallSender, method: MethodStub, timeout: float | None, metadata: Pairs) -> None:
        if timeout is not None:
            super().__init__(channel, method, timeout, metadata)
            return
        # The base constructors, inlined because this runs for every unary call.
        self._channel = channel
        self._method = method
        self._metadata = metadata
        self._result = channel.loop.create_future()


class UnaryStreamCall(UnaryRequestCall, StreamResponseCall, grpc.aio.UnaryStreamCall):  # type: ignore[type-arg]
    """A server-streaming call."""


class StreamUnaryCall(StreamRequestCall, UnaryResponseCall, grpc.aio.StreamUnaryCall):  # type: ignore[misc,type-arg]
    """A client-streaming call."""


class StreamStreamCall(StreamRequestCall, StreamResponseCall, grpc.aio.StreamStreamCall):  # type: ignore[type-arg]
    """A bidirectional streaming gRPC call."""
