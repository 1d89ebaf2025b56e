"""A server-side call, which is also the servicer's context.

Headers arrive (`start`), messages arrive (`on_data`), and a task runs the servicer (`run`). `_finish` sends the status
exactly once, unless the peer has already reset the stream (`on_stream_ended`).
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping, Sequence
from types import CoroutineType
from typing import NoReturn, cast

import grpc
import grpc.aio

from net.rpc.grpc import framing
from net.rpc.grpc.framing import (
    MESSAGE_OVERHEAD_BYTES,
    PREFIX,
    PREFIX_BYTES,
    CallDataError,
    CompressedMessage,
    MessageAssembler,
)
from net.rpc.grpc.metadata import Pairs, encode_metadata
from net.rpc.grpc.server.method import Method
from net.rpc.grpc.server.response_writer import HEAD, HEAD_FIELDS, ResponseWriter
from net.rpc.grpc.status import NUMBERS, OK, FailureCause, encode_status_message
from net.rpc.grpc.transport import FLUSH_BYTES_PER_CALL, READ_AHEAD_BYTES
from net.rpc.http2 import Field, encode_headers
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from net.trace_context import CURRENT_TRACE, SAMPLED, TraceContext
from net.tracing import Span, Tracer

log = logging.getLogger(__name__)

TAIL_OK = encode_headers([(b"grpc-status", b"0")])

_pack_prefix = PREFIX.pack
_SERVER_ERRORS = frozenset(
    grpc.StatusCode[name]
    for name in ("UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS")
)
"""The status codes that mark a server span as failed, according to OpenTelemetry's semantic conventions."""


class ServerCall(ResponseWriter):
    """A server-side call and its `ServicerContext`. Attributes that most calls never set have class-level defaults."""

    _task: "asyncio.Task[None] | None" = None
    """The task that runs the servicer. For a unary call it is a worker, and is set only while the servicer runs."""
    _timer: asyncio.TimerHandle | None = None
    _assembler: MessageAssembler | None = None
    _messages: "deque[bytes] | None" = None
    """The received messages that the servicer has not read. It is never None once a request stream has started."""
    _message_bytes = 0
    _credit = 0
    """Received bytes that have not been returned to the flow-control window yet."""
    _requests_ended = False
    _reader: "asyncio.Future[None] | None" = None
    """The future on which `read` waits for a message."""
    _message = b""
    """The serialized request of a method that takes one message."""

    def count_traffic(self, traffic: Http2Traffic) -> None:
        """Adds the connection's future traffic to the counters `traffic`, once the peer is identified."""
        self._connection.http2.traffic = traffic

    # ---- connection callbacks

    def start(self) -> None:
        timeout_s = self.head.timeout_s
        if timeout_s is not None:
            loop = self._connection.loop
            self._deadline_s = loop.time() + timeout_s
            self._timer = loop.call_at(self._deadline_s, self._on_deadline)
        if self.method.streams_requests:
            self._messages = deque()
            self._task = self._connection.loop.create_task(self.run())

    def on_data(self, data: bytes, credit: int, ended: bool) -> None:
        if self._finished:
            if credit:
                self._connection.http2.consume(self._stream, credit)
            return
        is_only_frame = ended and self._assembler is None and self._messages is None
        if is_only_frame and not self.method.streams_responses:
            # The usual unary call has one uncompressed message: a zero flag, the length and the body.
            body_bytes = len(data) - PREFIX_BYTES
            is_one_message = data[:1] == b"\0" and int.from_bytes(data[1:PREFIX_BYTES], "big") == body_bytes
            if is_one_message and body_bytes <= self._connection.options.receive_bytes_max:
                self._requests_ended = True
                self._message = data[PREFIX_BYTES:]
                self._connection.workers.submit(self)
                return
        assembler = self._assembler
        if assembler is None:
            assembler = self._assembler = MessageAssembler(
                self.head.encoding, self._connection.options.receive_bytes_max, decompresses=False
            )
        try:
            messages = assembler.feed(data)
        except CallDataError as error:
            self._reject_message(error.code, error.details)
            return
        # A unary call also holds a complete message until the client ends the request.
        awaits_request_end = not ended and not self.method.streams_requests
        is_partial = not assembler.is_empty or awaits_request_end
        if messages or not is_partial:
            self._connection.untrack_partial_request(self)
        if ended and not assembler.is_empty:
            self._reject_message(grpc.StatusCode.INTERNAL, "the request ends within a message")
            return
        if is_partial and not self._connection.try_track_partial_request(self):
            self.terminate(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many partial requests on one connection")
            return
        self._credit += credit
        if messages:
            if self._messages is None:
                self._messages = deque()
            self._messages.extend(messages)
            self._message_bytes += sum(map(len, messages)) + MESSAGE_OVERHEAD_BYTES * len(messages)
        if not self.method.streams_requests and self._messages is not None and len(self._messages) > 1:
            # Fail now, or a client that never ends its request could send forever.
            self._start_unary_request()
            return
        if self._message_bytes <= READ_AHEAD_BYTES or not self.method.streams_requests:
            self._return_flow_credit()
        if ended:
            self._requests_ended = True
        if self.method.streams_requests:
            self._wake_reader()
            return
        if ended:
            self._start_unary_request()

    def on_request_end(self) -> None:
        """Called when the request stream ends with an empty frame, or with trailers, which gRPC ignores."""
        if not self._finished:
            self.on_data(b"", 0, True)

    def _start_unary_request(self) -> None:
        messages: Sequence[bytes] = self._messages or ()
        if len(messages) != 1:
            self._reject_message(
                grpc.StatusCode.UNIMPLEMENTED if messages else grpc.StatusCode.INTERNAL,
                f"a unary call with {len(messages)} messages",
            )
            return
        self._message = messages[0]
        self._messages = None
        if self.method.streams_responses:
            self._task = self._connection.loop.create_task(self.run())
        else:
            self._connection.workers.submit(self)

    def on_stream_ended(self) -> None:
        """Called when the peer resets the stream or the connection is lost. No status can be sent any more."""
        self._cancelled = True
        self._close()
        if self._task is not None:
            self._task.cancel()

    def reject(self, code: grpc.StatusCode, details: str) -> None:
        self._finish(code, details, ())

    @property
    def is_flow_blocked(self) -> bool:
        return self._credit > 0

    @property
    def partial_message_bytes(self) -> int:
        return self._message_bytes + (self._assembler.partial_bytes if self._assembler is not None else 0)

    def terminate(self, code: grpc.StatusCode, details: str) -> None:
        self._finish(code, details, ())
        if self._task is not None:
            self._task.cancel()

    async def drop_connection(self) -> NoReturn:
        self._connection.flush()
        self._connection.abort()
        if not self._finished:
            await self._connection.loop.create_future()  # `on_stream_ended` cancels the task.
        raise asyncio.CancelledError

    def _reject_message(self, code: grpc.StatusCode, details: str) -> None:
        """Ends the call because of a malformed or oversized message. Cancels the servicer, unless it is the caller."""
        self.failure_cause = FailureCause.INVALID_REQUEST
        self._finish(code, details, ())
        if self._task is not None and self._task is not asyncio.current_task(self._connection.loop):
            self._task.cancel()

    # ---- running the servicer

    async def run(self, task: "asyncio.Task[None] | None" = None) -> None:
        """Runs the servicer. `task` is the worker task of a unary call; other calls have their own task."""
        if task is not None:
            if self._finished:
                return
            if self._connection.full:
                self._connection.defer_call(self)
                return
            self._task = task
        method = self.method
        if self.head.trace is not None:
            # This changes the task's context, so the worker is not reused. Only traced calls pay that cost.
            trace = self.head.trace
            tracer = self._connection.serving.tracer if trace.flags & SAMPLED else None
            if tracer and tracer.is_enabled:
                CURRENT_TRACE.set(self._start_span(tracer, trace) or trace)
            else:
                CURRENT_TRACE.set(trace)
        try:
            request: object
            if method.streams_requests:
                request = self._iter_requests()
            else:
                message = self._message
                if type(message) is CompressedMessage:
                    message = await self._connection.decompress(message, self.head.encoding)
                self.request_bytes = len(message)
                try:
                    request = method.deserialize(message)
                except Exception:
                    log.exception("%s: cannot deserialize the request", method.path)
                    self._reject_message(grpc.StatusCode.INTERNAL, "Exception deserializing request!")
                    return
            result = method.behavior(request, self)
            if method.streams_responses:
                await self._stream_responses(method, result)
                return
            if type(result) is CoroutineType or hasattr(result, "__await__"):
                result = await result  # A cast would cost a call.
            self._send_unary_response(method, result)
        except asyncio.CancelledError:
            # Cancelled by a reset or a deadline, both of which have closed the call; or by the servicer itself.
            if not self._finished:
                self._finish(grpc.StatusCode.CANCELLED, "the servicer was cancelled", ())
            if self._connection.lost or self._cancelled:
                return
            raise
        except grpc.aio.AbortError:
            # `abort` has sent the status already.
            if not self._finished:
                self._finish(grpc.StatusCode.UNKNOWN, "aborted without a status", ())
        except CallDataError as error:
            self._reject_message(error.code, error.details)
        except Exception as error:
            if not self._finished:
                log.exception("%s failed", method.path)
                has_error_code = self._code is not None and self._code is not OK
                code = self._code if has_error_code else None
                details = self._details or f"Unexpected {type(error)}: {error}"
                self._finish(code or grpc.StatusCode.UNKNOWN, details, self._trailing)
        finally:
            if task is not None:
                # The worker runs other calls next, which a late cancellation of this one must not affect.
                self._task = None

    def _start_span(self, tracer: Tracer, parent: TraceContext) -> Span | None:
        """Starts a span that ends with the call. Returns None if the tracer does not record the call."""
        span = tracer.start_request_span(parent, self.method.path.removeprefix("/"))
        if span is None:
            return None

        def end(call: ServerCall) -> None:
            code = call.code()
            span.attributes.update({"rpc.system": "grpc", "rpc.grpc.status_code": NUMBERS[code]})
            span.end(code.name if code in _SERVER_ERRORS else "")

        self.add_done_callback(end)
        return span

    def _send_unary_response(self, method: Method, response: object) -> None:
        if self._finished or self._stream.closed:
            return
        if self._code is not None and self._code is not OK:
            self._finish(self._code, self._details or "", self._trailing)
            return
        try:
            body = method.serialize(response)
        except Exception:
            log.exception("%s: cannot serialize the response", method.path)
            self._finish(grpc.StatusCode.INTERNAL, "Failed to serialize response!", self._trailing)
            return
        connection = self._connection
        if self._initial_sent or self._trailing or self._details or self._encoding is not framing.IDENTITY:
            self._send_message(body)
            self._finish(OK, self._details or "", self._trailing)
            return
        connection.http2.send_complete_response(self._stream, HEAD, _pack_prefix(0, len(body)), body, TAIL_OK)
        connection.schedule_flush(len(body) + FLUSH_BYTES_PER_CALL)
        self._close(OK)

    async def _stream_responses(self, method: Method, result: object) -> None:
        if hasattr(result, "__anext__"):
            responses = cast(AsyncIterator[object], result)
            try:
                serialize = method.serialize
                async for response in responses:
                    if self._finished:
                        raise asyncio.CancelledError
                    body = serialize(response)
                    size = len(body)
                    if size > SMALL_RESPONSE_BYTES and not self._can_send_now(size):
                        body = b""  # Free the encoded bytes while waiting.
                        await self._send_when_budget_allows(response, size)
                    else:
                        self._send_message(body)
                    if self._should_pause_after_write():
                        await self._yield_until_writable()
            finally:
                close = getattr(responses, "aclose", None)
                if close is not None:
                    await close()
        elif hasattr(result, "__await__"):
            await cast(Awaitable[None], result)  # The servicer uses `context.write`.
        else:
            for response in cast(Iterable[object], result):
                await self.write(response)
        if not self._finished:
            self._finish(self._code or OK, self._details or "", self._trailing)

    # ---- reading

    async def _iter_requests(self) -> AsyncIterator[object]:
        messages = self._messages
        while True:
            while messages and type(messages[0]) is not CompressedMessage:
                yield self._pop_message(messages)
            request = await self.read()
            if request is grpc.aio.EOF:
                return
            yield request

    def _pop_message(self, messages: "deque[bytes]") -> object:
        """Deserializes the next buffered message. If that fails, it ends the call and raises CancelledError."""
        message = messages.popleft()
        self._message_bytes -= len(message) + MESSAGE_OVERHEAD_BYTES
        if self._credit and self._message_bytes <= READ_AHEAD_BYTES:
            self._return_flow_credit()
        try:
            request = self.method.deserialize(message)
        except Exception:
            log.exception("%s: cannot deserialize a request", self.method.path)
            self._reject_message(grpc.StatusCode.INTERNAL, "Exception deserializing request!")
            raise asyncio.CancelledError from None
        if self.method.on_message is not None:
            self.method.on_message(self, request)
        return request

    async def read(self) -> object:
        """Returns the next request, or `grpc.aio.EOF`. Raises CancelledError once the call has ended."""
        while True:
            messages = self._messages
            if messages and type(messages[0]) is CompressedMessage:
                await self._decompress_next(messages)
                continue
            if messages:
                return self._pop_message(messages)
            if self._finished:
                raise asyncio.CancelledError
            if self._requests_ended:
                return grpc.aio.EOF
            self._reader = self._connection.loop.create_future()
            try:
                await self._reader
            finally:
                self._reader = None

    async def _decompress_next(self, messages: "deque[bytes]") -> None:
        """Decompresses the next buffered message in place, so that a cancelled read loses nothing."""
        compressed = messages[0]
        await asyncio.sleep(0)
        try:
            message = await self._connection.decompress(compressed, self.head.encoding)
        except CallDataError as error:
            self._reject_message(error.code, error.details)
            return
        if messages and messages[0] is compressed:
            messages[0] = message
            self._message_bytes += len(message) - len(compressed)

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def _return_flow_credit(self) -> None:
        credit = self._credit
        if credit:
            self._credit = 0
            self._connection.http2.consume(self._stream, credit)
            if self._connection.http2.out:
                self._connection.schedule_flush(0)

    # ---- ending

    def _finish(self, code: grpc.StatusCode, details: str, trailing: Pairs) -> None:
        """Sends the status and closes the call. Does nothing if it is already closed."""
        if self._finished:
            return
        if self._stream.closed:
            self._close()
            return
        if self._outbox is not None:
            self._outbox.flush()
        fields: list[Field] = [] if self._initial_sent else [*HEAD_FIELDS]
        fields.append((b"grpc-status", b"%d" % NUMBERS[code]))
        if details:
            fields.append((b"grpc-message", encode_status_message(details)))
        if code is grpc.StatusCode.UNIMPLEMENTED and "grpc-encoding" in details:
            fields.append((b"grpc-accept-encoding", framing.ACCEPTED_ENCODINGS))
        try:
            fields += encode_metadata(trailing)
        except ValueError as error:
            log.warning("%s: trailing metadata dropped: %s", self.method.path, error)
        self._connection.http2.send_headers(self._stream, encode_headers(fields), ends=True)
        self._connection.schedule_flush(0)
        self._details = details
        self._close(code)

    def _on_deadline(self) -> None:
        self._timer = None
        self.failure_cause = FailureCause.DEADLINE
        self.terminate(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")

    def _close(self, code: grpc.StatusCode | None = None) -> None:
        if self._finished:
            return
        self._finished = True
        # Break the reference cycle between call and stream.
        self._stream.owner = None
        self._code = code if code is not None else grpc.StatusCode.CANCELLED
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._assembler is not None:
            self._connection.untrack_partial_request(self)
        if self._messages is not None:
            # Discard unread messages and return their flow-control credit.
            self._messages.clear()
            self._message_bytes = 0
            self._return_flow_credit()
            self._wake_reader()
        if self._drain is not None:
            self.on_drained()
        self._connection.on_call_ended(self, self._code)
        if self._callbacks:
            self._run_done_callbacks()

    # ---- grpc.aio.ServicerContext

    def invocation_metadata(self) -> grpc.aio.Metadata | None:
        return cast("grpc.aio.Metadata", self.head.metadata)

    def peer(self) -> str:
        return self._connection.peer

    def peer_identities(self) -> Iterable[bytes] | None:
        return self._connection.identities or None

    def peer_identity_key(self) -> str | None:
        return self._connection.identity_key

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        return self._connection.auth_context
