"""The client side of an HTTP/1.1 connection, which carries one request and response at a time."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Self

from net.http.body import NO_BODY, BodyStream, IncompleteBody
from net.http.fields import RESPONSE_CONTROL_HEADERS, CachingHeaderParser
from net.http.layouts import LayoutHeaderParser
from net.http.message import Headers, HttpLimits
from net.http.outbound import WRITE_PART_BYTES, close_body
from net.http.protocol import HttpProtocol
from net.http.reader import COMPLETE, IDLE, IncomingResponse, InvalidTransition, MessageEnd, ResponseReader
from net.rpc.response_budget import ResponseBudget

KERNEL_BUFFER_BYTES_MIN = 8192
"""The size of a request that the kernel accepts at once, and still sends after the socket is closed."""


class BadResponse(ConnectionError):
    """The server's response is invalid, incomplete or exceeds a limit."""


class NoResponse(BadResponse):
    """The connection closed before the first byte of the response."""


def new_response_header_parser() -> CachingHeaderParser[Headers]:
    """Returns a caching parser for response headers, which the connections of one client can share."""
    return LayoutHeaderParser(RESPONSE_CONTROL_HEADERS)


class StreamedResponse:
    """A response with a streamed body. Its connection is reused once the body has been read completely.

    async with await client.request("GET", url) as reply:
        while chunk := await reply.stream.read(65536):
            ...
    """

    def __init__(self, status: int, headers: Headers, stream: BodyStream, connection: "HttpClientConnection") -> None:
        self.status = status
        self.headers = headers
        self.stream = stream
        self._connection = connection

    def close(self) -> None:
        """Aborts the connection if the body has not been received completely."""
        if not self.stream.has_ended:
            self._connection.abort()

    async def finish_request(self, timeout_s: float) -> None:
        """Waits for the end of a request to which the server responded early. After the timeout, it aborts it."""
        if (released := self._connection.release_of(self)) is not None:
            try:
                await asyncio.wait([released], timeout=timeout_s)
            finally:
                if not released.done():
                    self._connection.abort()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class HttpClientConnection(HttpProtocol):
    """A connection to a server. `send_request` may be called again when `is_idle`."""

    def __init__(
        self,
        limits: HttpLimits,
        on_free: Callable[["HttpClientConnection"], None] = lambda _: None,
        budget: ResponseBudget | None = None,
        known: CachingHeaderParser[Headers] | None = None,
    ) -> None:
        """Creates a connection. `on_free` is called once per exchange, when the connection is free again or lost."""
        super().__init__(budget or ResponseBudget(), limits.write_s_max)
        self._on_free = on_free
        self._limits = limits
        self._reader: ResponseReader[Headers] = ResponseReader(limits, known or new_response_header_parser())
        self._has_response_started = False
        self._status = 0
        """Response status, or 0 until the headers have been received."""
        self._keep_alive = True
        self._reply: asyncio.Future[StreamedResponse] | None = None
        """The response of the current exchange, set when its head arrives. None while the connection is idle."""
        self._body_send_task: asyncio.Task[None] | None = None
        """The task that is writing a large or streamed request body, or None."""
        self._is_request_large = False
        """Whether the request may exceed KERNEL_BUFFER_BYTES_MIN, so that an abort could lose its end."""
        self._released: asyncio.Future[None] | None = None
        """The future that `release_of` has returned for the current exchange, if any."""
        self.is_reused = False
        self.opened_s = self.idle_since_s = self._loop.time()

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    @property
    def is_idle(self) -> bool:
        return self.is_open and self._reply is None

    @property
    def progress_description(self) -> str:
        """A description of how much of the response has arrived, for timeout messages."""
        if self._status:
            return f"status {self._status}, and no end of the body"
        if self._has_response_started:
            return "no end of the header"
        return "no reply" if self._transport is not None else "no connection"

    async def send_request(
        self,
        method: str,
        head: bytes,
        body: bytes | AsyncIterator[bytes | memoryview] = b"",
        *,
        length: int | None = None,
        reply_s_max: float | None = None,
    ) -> StreamedResponse:
        """Sends a request and returns the response once its headers arrive, possibly before the body is fully sent.

        `length` is the size of an iterator body, or None for chunked encoding. `reply_s_max` counts from the end of the
        request. Raises BadResponse, TimeoutError or the iterator's exception, and then closes the connection.
        """
        assert self._reply is None
        assert self._outbound is not None
        if not self.is_open:
            self._on_free(self)
            raise NoResponse("the connection was closed without a reply")
        self._reader.expect_response(method.encode())
        self._has_response_started = False
        self._status = 0
        self._is_request_large = not isinstance(body, bytes) or len(head) + len(body) > KERNEL_BUFFER_BYTES_MIN
        reply: asyncio.Future[StreamedResponse] = self._loop.create_future()
        self._reply = reply
        timer = None
        try:
            if isinstance(body, bytes) and len(body) <= WRITE_PART_BYTES:
                await self._outbound.send(head, body)
            else:
                self._body_send_task = self._loop.create_task(self._write_request(head, body, length))
                self._body_send_task.add_done_callback(self._on_request_written)
                await asyncio.wait((self._body_send_task, reply), return_when=asyncio.FIRST_COMPLETED)
            if reply_s_max is not None:
                timer = self._loop.call_later(reply_s_max, self._fail, TimeoutError("the reply did not come in time"))
            return await reply
        except BaseException:
            reply.cancel()
            if self._reply is reply:  # Otherwise another exchange is already using the connection.
                self.abort()
            raise
        finally:
            if timer is not None:
                timer.cancel()

    def release_of(self, response: StreamedResponse) -> asyncio.Future[None] | None:
        """Returns a future that completes when a response's exchange no longer uses the socket, or None if it has."""
        reply = self._reply
        if reply is None or not reply.done():
            return None
        has_failed = reply.cancelled() or reply.exception()
        if has_failed or reply.result() is not response:
            return None
        if self._released is None:
            self._released = self._loop.create_future()
        return self._released

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    async def _write_request(
        self, head: bytes, body: bytes | AsyncIterator[bytes | memoryview], length: int | None
    ) -> None:
        assert self._outbound is not None
        try:
            if isinstance(body, bytes):
                await self._outbound.send(head, body)
            else:
                await self._outbound.send_stream(head, body, length=length, chunked=length is None)
        finally:
            await close_body(body)

    def _on_request_written(self, sending: asyncio.Task[None]) -> None:
        self._body_send_task = None
        error = None if sending.cancelled() else sending.exception()
        if error is not None:
            self._fail(error)
        self._finish_exchange_if_complete()

    # Transport callbacks.

    def buffer_updated(self, nbytes: int) -> None:
        if self._reply is None:
            self.abort()  # unsolicited data
            return
        self._has_response_started = True
        for event in self._parse_received(nbytes):
            if isinstance(event, bytes):
                if self._body is not None:
                    self._body.feed(event)
            elif isinstance(event, MessageEnd):
                self._on_response_end()
            elif isinstance(event, IncomingResponse):
                self._on_response_head(event)
            else:
                self._fail(BadResponse(event.message))
        if self._reader.has_pipelined_data:
            self._fail(BadResponse("the server sent more than one reply"))
        self._finish_exchange_if_complete()
        self._update_flow_control()

    def eof_received(self) -> bool:
        state = self._reader.state
        try:
            self._reader.receive_eof()
        except InvalidTransition:
            if self._body is None:
                self._fail(BadResponse("the connection was closed within the header"))
            else:
                self._body.fail(IncompleteBody("the connection was closed within the body"))
        else:
            if self._body is not None:
                self._on_response_end()
            elif state is IDLE:
                self._fail(NoResponse("the connection was closed without a reply"))
        return False

    def connection_lost(self, error: Exception | None) -> None:
        if error is not None:
            kind = BadResponse if self._has_response_started else NoResponse
            self._fail(kind(f"the connection broke: {error}"))
        else:
            self.eof_received()
        if self._body_send_task is not None:
            self._body_send_task.cancel()
        if self._outbound is not None:
            self._outbound.resume()
        if self._reply is not None:
            self._release()

    # Internals.

    def _release(self) -> None:
        released = self._released
        self._released = None
        self._reply = None
        if released is not None:
            released.set_result(None)
        self._on_free(self)

    def _on_response_head(self, reply: IncomingResponse[Headers]) -> None:
        switches_protocol = reply.status == 101
        is_interim = reply.status < 200 and not switches_protocol
        if is_interim:
            return
        self._status = reply.status
        self._keep_alive = reply.keep_alive and not switches_protocol
        stream = NO_BODY
        if self._reader.has_body:
            stream = self._body = BodyStream(
                reply.fields.length,
                on_wanted=self._update_flow_control,
                patience_s=self._limits.receive_s_max,
                too_slow=lambda: BadResponse("the reply's body took too long to arrive"),
            )
        if self._reply is not None and not self._reply.done():
            self._reply.set_result(StreamedResponse(reply.status, reply.fields.view, stream, self))

    def _on_response_end(self) -> None:
        if self._body is not None:
            self._body.feed_eof()
            self._body = None

    def _update_flow_control(self) -> None:
        should_read = self._body is None or self._body.has_waiting_reader
        if should_read is not self._is_reading:
            self._set_reading(should_read)

    def _fail(self, error: BaseException) -> None:
        """Fails the pending response or its body with `error`, and aborts the connection."""
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(error)
        elif self._body is not None:
            self._body.fail(error)
        self.abort()

    def _finish_exchange_if_complete(self) -> None:
        if self._reply is None or not self._reply.done() or self._reader.state is not COMPLETE:
            return
        must_deliver_request = self._is_request_large and 200 <= self._status < 300
        if not self._keep_alive and not must_deliver_request:
            self.abort()  # With TLS, `close` would keep the socket for up to 30 seconds, until the server closes it.
        elif self._body_send_task is not None:  # The server may still read the request that it has accepted.
            return
        elif not self._keep_alive:
            assert self._transport is not None
            self._transport.close()
        elif self.is_open:
            self.is_reused = True
            self.idle_since_s = self._loop.time()
            self._release()
