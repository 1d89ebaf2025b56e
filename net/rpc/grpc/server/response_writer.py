"""Sends the headers and messages of a call's response, with compression, backpressure and a memory budget."""

import asyncio

import grpc
import grpc.aio

from net.rpc.grpc import framing
from net.rpc.grpc.metadata import MetadataLike, Pairs, as_pairs, encode_metadata
from net.rpc.grpc.server.connected_client import ConnectedClient
from net.rpc.grpc.server.context import NetworkCall
from net.rpc.grpc.server.method import Method, RequestHead
from net.rpc.grpc.transport import QUEUE_HIGH_BYTES, WRITES_PER_ITERATION_MAX, MessageCoalescer
from net.rpc.http2 import Field, Stream, encode_headers
from net.rpc.response_budget import SMALL_RESPONSE_BYTES

HEAD_FIELDS: list[Field] = [(b":status", b"200"), (b"content-type", b"application/grpc")]
HEAD = encode_headers(HEAD_FIELDS)


class ResponseWriter(NetworkCall):
    """The sending half of a server-side call; the base class of `ServerCall`."""

    head: RequestHead
    _initial_sent = False
    """Whether the response headers have been sent."""
    _drain: "asyncio.Future[None] | None" = None
    """The future on which a writer waits under backpressure."""
    _encoding = framing.IDENTITY
    _skips_next_compression = False
    _writes = 0
    """The number of messages written since the writer last yielded to the event loop."""
    _outbox: MessageCoalescer | None = None

    def __init__(self, connection: ConnectedClient, stream: Stream, head: RequestHead, method: Method) -> None:
        self._connection = connection
        self._stream = stream
        self.head = head
        self.method = method

    def on_drained(self) -> None:
        if self._drain is not None and not self._drain.done():
            self._drain.set_result(None)

    async def write(self, message: object) -> None:
        """Sends one response, waiting under backpressure. Raises CancelledError once the call has ended."""
        if self._finished:
            raise asyncio.CancelledError
        body = self.method.serialize(message)
        size = len(body)
        if size > SMALL_RESPONSE_BYTES and not self._can_send_now(size):
            body = b""  # Free the encoded bytes while waiting.
            await self._send_when_budget_allows(message, size)
        else:
            self._send_message(body)
        if self._should_pause_after_write():
            await self._yield_until_writable()

    def _can_send_now(self, size: int) -> bool:
        return not self._connection.is_backlogged and self._connection.budget.has_capacity(size)

    def _can_resume_sending(self) -> bool:
        return not (self._connection.is_backlogged or self._finished)

    async def _send_when_budget_allows(self, message: object, size: int) -> None:
        """Sends a large response once the memory budget allows it.

        It is serialized again at that point, because thousands of waiting streams must not hold their encoded bytes.
        """
        connection = self._connection
        while not self._finished:
            if connection.is_backlogged:
                await self._wait_for_drain()
                continue
            async with connection.budget.reserve(size):
                if self._can_resume_sending():
                    self._send_message(self.method.serialize(message))
                    return
        raise asyncio.CancelledError

    def _should_pause_after_write(self) -> bool:
        """Returns whether the writer must pause, for backpressure or to yield to other tasks."""
        self._writes += 1
        return (
            self._writes >= WRITES_PER_ITERATION_MAX
            or self._connection.http2.blocked
            or self._stream.queued_bytes > QUEUE_HIGH_BYTES
        )

    async def _yield_until_writable(self) -> None:
        self._writes = 0
        self._connection.flush()
        await asyncio.sleep(0)
        while not self._is_writable():
            await self._wait_for_drain()

    async def _wait_for_drain(self) -> None:
        self._drain = self._connection.loop.create_future()
        self._connection.writers[self] = None
        try:
            await self._drain
        finally:
            self._drain = None
            self._connection.writers.pop(self, None)

    def _is_writable(self) -> bool:
        if self._finished:
            return True
        return not self._connection.http2.blocked and self._stream.queued_bytes <= QUEUE_HIGH_BYTES

    def _send_message(self, body: bytes) -> None:
        if not self._initial_sent:
            self._send_response_headers(())
        outbox = self._outbox
        if outbox is None:
            outbox = self._outbox = MessageCoalescer(self._connection, self._stream)
        if self._encoding is framing.IDENTITY or self._skips_next_compression:
            self._skips_next_compression = False
            outbox.put(0, body)
        else:
            outbox.put(1, framing.compress(body, self._encoding))

    def _send_response_headers(self, metadata: Pairs) -> None:
        if metadata or self._encoding is not framing.IDENTITY:
            fields = [*HEAD_FIELDS]
            if self._encoding is not framing.IDENTITY:
                fields.append((b"grpc-encoding", self._encoding))
            block = encode_headers(fields + encode_metadata(metadata))
        else:
            block = HEAD
        self._connection.http2.send_headers(self._stream, block)
        self._initial_sent = True

    async def send_initial_metadata(self, initial_metadata: MetadataLike) -> None:
        """Sends the response headers now. Raises ValueError for invalid metadata."""
        if self._finished:
            raise asyncio.CancelledError
        if self._initial_sent:
            raise grpc.aio.UsageError("Send initial metadata failed: already sent")
        self._send_response_headers(as_pairs(initial_metadata))
        self._connection.schedule_flush(0)

    def set_compression(self, compression: grpc.Compression) -> None:
        """Enables response compression if the peer accepts it. Must be called before the first message."""
        if self._initial_sent:
            raise RuntimeError("Compression setting must be specified before sending initial metadata")
        encoding = framing.ENCODING_OF[compression]
        if encoding in self.head.accepts:
            self._encoding = encoding

    def disable_next_message_compression(self) -> None:
        self._skips_next_compression = True
