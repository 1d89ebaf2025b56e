"""The bulk RPC server."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeAlias, cast

from net.rpc.bulk import wire
from net.rpc.bulk.wire import BulkError, BulkMessage, BulkMessageKind, BulkResponse
from net.rpc.grpc import Server
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.message_stream import WRITE_HIGH_BYTES, MessageBuffer

Handler: TypeAlias = Callable[[bytes, memoryview], Awaitable[BulkResponse]]
"""A handler receives and owns a request's head and payload. A BulkError that it raises is sent to the client."""

REQUESTS_MAX = 1024
"""Maximum concurrent requests per connection."""
REQUEST_BYTES_MAX = 32 << 20
"""Maximum request bytes held per connection. At the limit, the server stops reading, which applies backpressure."""

log = logging.getLogger(__name__)


class BulkServer:
    """Dispatches requests to handlers by method number. The caller starts `server`, and must close this object first,
    either directly or by cancelling `run`.
    """

    def __init__(self, server: Server, handlers: Mapping[int, Handler]) -> None:
        self.handlers = handlers
        self.traffic = Http2Traffic()
        self.connections: dict[_Connection, None] = {}
        self.is_closed = False
        server.add_protocol(wire.CONNECTION_PREFACE, lambda: _Connection(self))

    async def run(self) -> None:
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.close()

    def close(self) -> None:
        """Closes the server permanently, aborting all connections and their requests."""
        self.is_closed = True
        for connection in list(self.connections):
            connection.abort()


class _Connection(asyncio.BufferedProtocol):
    def __init__(self, server: BulkServer) -> None:
        self._server = server
        self._buffer = MessageBuffer(self._message_size)
        self._has_received_preface = False
        self._transport: asyncio.Transport | None = None
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._held_bytes = 0
        self._is_write_buffer_full = False
        self._is_reading_paused = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(WRITE_HIGH_BYTES)
        self._server.connections[self] = None
        if self._server.is_closed:
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.connections.pop(self, None)
        for task in self._tasks.values():
            task.cancel()

    def pause_writing(self) -> None:
        self._is_write_buffer_full = True
        self._update_flow_control()

    def resume_writing(self) -> None:
        self._is_write_buffer_full = False
        self._update_flow_control()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        self._server.traffic.received_bytes += nbytes
        try:
            for data in self._buffer.extract_messages(nbytes):
                if self._has_received_preface:
                    self._dispatch_message(wire.decode(data))
                else:
                    self._has_received_preface = True
                    self._send(BulkMessageKind.PONG, 0, BulkResponse())
        except ValueError as error:
            log.warning("malformed request; closing the connection", extra={"reason": str(error)})
            self.abort()
        self._update_flow_control()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _message_size(self, buffer: bytearray, at: int, count: int) -> int:
        return wire.message_size(buffer, at, count) if self._has_received_preface else len(wire.CONNECTION_PREFACE)

    def _dispatch_message(self, message: BulkMessage) -> None:
        if message.kind is BulkMessageKind.PING:
            self._send(BulkMessageKind.PONG, 0, BulkResponse())
        elif message.kind is BulkMessageKind.CANCEL:
            if (task := self._tasks.get(message.call)) is not None:
                task.cancel()
        elif message.kind is not BulkMessageKind.REQUEST or message.call in self._tasks:
            raise ValueError(f"{message.kind.name} of call {message.call}")
        else:
            handler = self._server.handlers.get(message.method)
            if handler is None:
                reason = b"there is no method %d" % message.method
                self._send(BulkMessageKind.REFUSED, message.call, BulkResponse(reason))
                return
            self._held_bytes += len(message.payload)
            task = self._tasks[message.call] = asyncio.create_task(self._run_handler(handler, message))
            task.add_done_callback(lambda _: self._on_request_done(message))

    async def _run_handler(self, handler: Handler, message: BulkMessage) -> None:
        try:
            async with asyncio.timeout(message.timeout_ms / 1000):
                response = await handler(message.head, message.payload)
            self._send(BulkMessageKind.ANSWER, message.call, response)
        except TimeoutError:
            self._send(BulkMessageKind.FAILED, message.call, BulkResponse(b"it took too long"))
        except BulkError as error:
            kind = BulkMessageKind.REFUSED if error.is_definite else BulkMessageKind.FAILED
            self._send(kind, message.call, BulkResponse(str(error).encode()[: wire.HEAD_BYTES_MAX]))
        except Exception as error:
            log.exception("a handler failed", extra={"method": message.method})
            self._send(BulkMessageKind.FAILED, message.call, BulkResponse(repr(error).encode()[: wire.HEAD_BYTES_MAX]))

    def _on_request_done(self, message: BulkMessage) -> None:
        del self._tasks[message.call]
        self._held_bytes -= len(message.payload)
        self._update_flow_control()

    def _send(self, kind: BulkMessageKind, call: int, response: BulkResponse) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        buffers = wire.encode(kind, call, *response)
        self._server.traffic.sent_bytes += sum(map(len, buffers))
        transport.writelines(buffers)

    def _update_flow_control(self) -> None:
        transport = self._transport
        must_pause = (
            self._is_write_buffer_full or len(self._tasks) >= REQUESTS_MAX or self._held_bytes >= REQUEST_BYTES_MAX
        )
        if must_pause == self._is_reading_paused or transport is None or transport.is_closing():
            return
        self._is_reading_paused = must_pause
        if must_pause:
            transport.pause_reading()
        else:
            transport.resume_reading()
