"""The bulk RPC client. It uses one connection, which it opens on demand and reopens after a loss."""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from typing import cast

from net.http.address import split_address
from net.resilience import Backoff
from net.rpc.bulk import wire
from net.rpc.bulk.wire import BulkError, BulkMessageKind, BulkResponse
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.message_stream import MessageBuffer, MessageStreamClient
from runtime import Net, Randomness

CONNECT_S_MAX = 5.0
BACKOFF = Backoff(base_delay_s=0.05, delay_s_max=2.0)

log = logging.getLogger(__name__)


class BulkChannel:
    """A client channel for bulk-transfer RPCs to the `host:port` of a cluster-internal port."""

    def __init__(self, address: str, *, net: Net, random: Randomness) -> None:
        self.traffic = Http2Traffic()
        self._address = split_address(address)
        self._net = net
        self._random = random
        self._connection: _Connection | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._failures = 0
        self._next_attempt_s = 0.0
        """The earliest time of the next connection attempt, or infinity once the channel is closed."""
        self._reason = ""
        """The error message for calls that get no connection."""

    @property
    def is_connected(self) -> bool:
        """Whether a connection is established, as far as is known."""
        return self._connection is not None

    async def call(
        self, method: int, head: bytes = b"", payload: Sequence[bytes | memoryview] = (), *, timeout_s: float
    ) -> BulkResponse:
        """Sends a request and returns the response, waiting under backpressure.

        The payload must not be modified even after a failure, because it may still be in flight. Raises BulkError,
        immediately during the backoff after a failed connection attempt.
        """
        connection = None
        try:
            async with asyncio.timeout(timeout_s):
                connection = self._connection or await self._wait_for_connection()
                return await connection.call(method, head, payload, int(timeout_s * 1000))
        except TimeoutError:
            raise BulkError(f"no response within {timeout_s:g} s", is_definite=connection is None) from None

    async def close(self) -> None:
        """Closes the channel permanently and fails all its calls."""
        self._next_attempt_s = math.inf
        self._reason = "the channel is closed"
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])
        if self._connection is not None:
            self._connection.abort()
            await self._connection.lost

    async def _wait_for_connection(self) -> "_Connection":
        if self._connecting is None:
            if asyncio.get_running_loop().time() < self._next_attempt_s:
                raise BulkError(self._reason, is_definite=True)
            self._connecting = asyncio.create_task(self._connect())
        # One caller's timeout must not cancel the attempt that others wait for.
        await asyncio.wait([self._connecting])
        if self._connection is None:
            raise BulkError(self._reason, is_definite=True)
        return self._connection

    async def _connect(self) -> None:
        connection = _Connection(self._on_connection_lost, self.traffic)
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                await self._net.connect(lambda: cast(asyncio.Protocol, connection), *self._address)
            if connection.lost.done():
                self._start_backoff("the connection closed immediately after it was established")
            else:
                self._connection = connection
        except OSError as error:
            self._start_backoff(f"cannot connect: {error}")
        finally:
            self._connecting = None

    def _on_connection_lost(self, connection: "_Connection") -> None:
        if self._connection is connection:
            self._connection = None
            if connection.has_received_data:
                self._failures = 0
            else:
                self._start_backoff("the connection was lost")

    def _start_backoff(self, reason: str) -> None:
        is_closed = self._next_attempt_s == math.inf
        if is_closed:
            return
        self._reason = reason
        self._next_attempt_s = asyncio.get_running_loop().time() + BACKOFF.delay_s(self._failures, self._random)
        self._failures += 1


class _Connection(MessageStreamClient, asyncio.BufferedProtocol):
    def __init__(self, on_lost: Callable[["_Connection"], None], traffic: Http2Traffic) -> None:
        ping = b"".join(map(bytes, wire.encode(BulkMessageKind.PING, 0)))
        super().__init__(wire.CONNECTION_PREFACE, ping, traffic)
        self._on_lost = on_lost
        self._buffer = MessageBuffer(wire.message_size)
        self._calls: dict[int, asyncio.Future[BulkResponse]] = {}
        self._last_call_id = 0
        self._writable: asyncio.Future[None] | None = None
        """A future that completes when the write buffer has drained, or None while the buffer is not full."""

    async def call(
        self, method: int, head: bytes, payload: Sequence[bytes | memoryview], timeout_ms: int
    ) -> BulkResponse:
        while self._writable is not None:
            await asyncio.shield(self._writable)
        if self.lost.done():
            raise BulkError("the connection was lost", is_definite=True)
        call_id = self._last_call_id = (self._last_call_id + 1) & 0xFFFFFFFF
        response: asyncio.Future[BulkResponse] = asyncio.get_running_loop().create_future()
        self._calls[call_id] = response
        try:
            self.write(
                wire.encode(BulkMessageKind.REQUEST, call_id, head, payload, method=method, timeout_ms=timeout_ms)
            )
            return await response
        except asyncio.CancelledError:
            self.write(wire.encode(BulkMessageKind.CANCEL, call_id))
            raise
        finally:
            del self._calls[call_id]

    def pause_writing(self) -> None:
        super().pause_writing()
        self._writable = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        super().resume_writing()
        writable, self._writable = self._writable, None
        if writable is not None:
            writable.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.resume_writing()
        for response in self._calls.values():
            if not response.done():
                response.set_exception(BulkError("the connection was lost"))
        self._on_lost(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        self.record_peer_activity(nbytes)
        try:
            for data in self._buffer.extract_messages(nbytes):
                message = wire.decode(data)
                response = self._calls.get(message.call)
                if response is None or response.done():
                    continue
                if message.kind is BulkMessageKind.ANSWER:
                    response.set_result(BulkResponse(message.head, (message.payload,)))
                else:
                    reason = message.head.decode(errors="replace")
                    response.set_exception(BulkError(reason, is_definite=message.kind is BulkMessageKind.REFUSED))
        except ValueError as error:
            log.warning("malformed response; closing the connection", extra={"reason": str(error)})
            self.abort()
