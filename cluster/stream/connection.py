"""A connection that reads request frames, serves them with a codec, and writes the responses in request order."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, cast

from cluster.pipeline import CANCELLED, REJECTED, ClientRequest, Operation
from cluster.pipeline.faults.effects import InjectedDrop
from cluster.stream.codec import ClientConnection, Codec, Response, StreamRequest
from net.draining import STREAM_IDLE_S_MAX
from net.http.address import join_address

log = logging.getLogger(__name__)

QUEUED_REQUESTS_MAX = 64
"""Maximum queued requests per connection. At the limit, the server stops reading from it."""
QUEUED_BYTES_MAX = 16 << 20
"""Maximum bytes of complete, unanswered requests per connection. At the limit, the server stops reading from it, so a
fast client's backlog stays in its own buffer. It exceeds the bytes that a broker's shard replicates concurrently.
"""
DEFERRED_RESPONSES_MAX = 1024
LARGE_REQUEST_BYTES = 256 << 10
"""The size above which a connection yields after an overlapping request, as it does after every other request."""
HELD_BYTES_MAX = 256 << 20
"""Limit on complete and partial request bytes across all connections. Above it, connections with queued requests are
paused. Above twice the limit, those with the largest and oldest partial requests are closed.
"""
WRITE_BUFFER_BYTES = 1 << 20
"""Limit on unsent response bytes per connection. Above it, further requests wait."""
CANCELLED_BATCH_REQUESTS = 256
"""The number of a closed connection's queued requests that are reported in one iteration of the event loop."""


class Listener(Protocol):
    """The part of `CodecPort` that its connections use."""

    new_codec: Callable[[ClientConnection], Codec[Any]]
    unknown: Operation
    held_bytes: int
    connections: "dict[CodecConnection, None]"
    silent_connections: "dict[CodecConnection, None]"

    def remove_connection(self, connection: "CodecConnection") -> None: ...

    def evict_partial_requests(self, held_bytes_max: int) -> None: ...


class CodecConnection(asyncio.BufferedProtocol):
    """The server side of one client's connection.

    A connection serves requests until one of these events:

    - `close_gracefully`, or a half-close that the codec supports: it answers the requests that it has received, and
      then closes (`_is_finishing`).
    - The transport closes during a request with `outlasts_connection`: it executes the overlapping requests at the
      head of its queue, and then ends (`_is_draining`).
    - The transport closes at any other time, or `abort`: it ends, which cancels the remaining requests (`_end`).
    """

    transport: asyncio.Transport
    codec: Codec[Any]

    def __init__(self, port: Listener) -> None:
        self._port = port
        self.host = ""
        self.peer = ""
        self._queued_frames: deque[memoryview] = deque()
        """The complete requests that have not started."""
        self._in_flight: deque[asyncio.Future[Response]] = deque()
        """Pending responses, in request order."""
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self._is_paused = False
        """Whether reading is paused because too many requests or bytes are queued."""
        self._is_finishing = False
        """Whether the connection closes as soon as all received requests are answered."""
        self._has_released_bytes = False
        """Whether the connection has ended or was evicted. Its bytes then no longer count toward the port's total."""
        self._is_handling = False
        """Whether the serving task is starting a request, which includes the wait for room in the write buffer."""
        self._request: StreamRequest | None = None
        """The request that is being handled."""
        self._last_request: StreamRequest | None = None
        self._is_aborted = False
        """Whether the server has aborted the connection or closed it after an error. It then does not drain."""
        self._is_draining = False
        """Whether the client has left during a request with `outlasts_connection`."""
        self._connected_s = 0.0
        self._last_active_s = 0.0
        self._partial_since_s = 0.0
        """The time from which the age of the partial request counts. A pause of reading restarts it."""
        self._held_bytes = 0
        """The bytes of the partial request, and of the complete requests that have not finished."""
        self._task: asyncio.Task[None] | None = None

    @property
    def is_internal(self) -> bool:
        """Whether the client calls itself one of Orrery's own processes."""
        return any(each is not None and each.claims_internal for each in (self._request, self._last_request))

    # Transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple) and len(peer) >= 2:
            self.host = str(peer[0])
            self.peer = join_address(self.host, peer[1])
        self.codec = self._port.new_codec(self)
        self._port.connections[self] = None
        self._port.silent_connections[self] = None
        loop = asyncio.get_running_loop()
        self._connected_s = self._last_active_s = loop.time()
        self._task = loop.create_task(self._serve_requests(), name=f"{self._port.unknown.protocol.name}-connection")

    def eof_received(self) -> bool:
        stays_open = self.codec.supports_half_close and self.transport.can_write_eof()  # TLS has no half-close.
        if stays_open:
            self.close_gracefully()
        return stays_open

    def connection_lost(self, exc: Exception | None) -> None:
        self._writable.set()
        self._drain_if_needed()
        if not self._is_draining:
            self._end()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._last_active_s = asyncio.get_running_loop().time()
        self._writable.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.codec.reader.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._last_active_s = asyncio.get_running_loop().time()
        self._port.silent_connections.pop(self, None)
        reader = self.codec.reader
        previous_partial_bytes = reader.partial_bytes
        if not previous_partial_bytes:
            self._partial_since_s = self._last_active_s
        try:
            frames = reader.on_bytes_received(nbytes)
        except ValueError as error:
            log.warning("%s: closing the connection", error, extra={"client": self.host})
            request = ClientRequest(self._port.unknown, self.peer)
            request.set_error("INVALID_REQUEST", str(error))
            request.finish(REJECTED)
            self.abort()
            return
        partial_bytes_change = reader.partial_bytes - previous_partial_bytes
        complete_bytes = sum(map(len, frames))
        self._adjust_held_bytes(partial_bytes_change + complete_bytes)
        if frames:
            self._partial_since_s = self._last_active_s
            self._queued_frames += frames
            self._arrived.set()
            self._update_backpressure()
        if self._port.held_bytes > 2 * HELD_BYTES_MAX:
            self._port.evict_partial_requests(2 * HELD_BYTES_MAX)

    # Listener interface

    def partial_request_size_and_age(self, now_s: float) -> tuple[int, float]:
        """Returns the bytes received of the partial request and its age in seconds. The age is 0 while the server has
        paused reading.
        """
        return self.codec.reader.partial_bytes, 0.0 if self._is_paused else now_s - self._partial_since_s

    def idle_s(self, now_s: float) -> float:
        """Returns the seconds since the last activity, or 0 while requests are in progress."""
        is_busy = self._is_handling or self._in_flight or self._queued_frames
        return 0.0 if is_busy else now_s - self._last_active_s

    def drain(self) -> None:
        """Closes the connection after its pending responses, unless it is new and must first receive its errors."""
        if asyncio.get_running_loop().time() - self._connected_s >= STREAM_IDLE_S_MAX:
            self.close_gracefully()

    def shut_down(self) -> asyncio.Task[None]:
        assert self._task is not None
        self.close_gracefully()
        return self._task

    # Internals

    def _drain_if_needed(self) -> None:
        """Starts to drain if the current request must outlast the connection. The transport must be closing."""
        if self._request is not None and self._request.outlasts_connection and not self._is_aborted:
            self._is_draining = True

    def _end(self) -> None:
        """Releases everything that the connection holds. It may be called more than once."""
        self._is_draining = False
        self._port.remove_connection(self)
        self._release_held_bytes()
        self.codec.close()
        if self._task is not None:
            self._task.cancel()
            self._task = None  # Its frames would keep the connection and a response alive.
        self._cancel_queued_requests()

    def _adjust_held_bytes(self, change: int) -> None:
        if not self._has_released_bytes:
            self._held_bytes += change
            self._port.held_bytes += change

    def _release_held_bytes(self) -> None:
        self._adjust_held_bytes(-self._held_bytes)
        self._has_released_bytes = True

    def _update_backpressure(self) -> None:
        if self.transport.is_closing():
            return
        queued_requests = len(self._queued_frames)
        complete_bytes = self._held_bytes - self.codec.reader.partial_bytes
        is_connection_full = queued_requests >= QUEUED_REQUESTS_MAX or complete_bytes >= QUEUED_BYTES_MAX
        must_wait_for_port = queued_requests > 0 and self._port.held_bytes > HELD_BYTES_MAX
        is_full = is_connection_full or must_wait_for_port
        if is_full != self._is_paused:
            self._is_paused = is_full
            self._partial_since_s = asyncio.get_running_loop().time()
            if is_full:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    async def _serve_requests(self) -> None:
        """Starts requests in order. A request blocks later ones until it completes, or until it defers its response
        if the next one may overlap.

        The steps of a request are not separate methods, because each coroutine adds to the cost of every request.
        """
        codec = self.codec
        loop = asyncio.get_running_loop()
        try:
            while self._is_draining or not self.transport.is_closing():
                # Wait for a request, unless the connection has served its last one.
                if self._is_draining and not self._may_next_overlap():
                    await self._wait_for_responses()
                    return
                while not self._queued_frames:
                    if self._is_finishing:
                        await self._wait_for_responses()
                        return
                    self._arrived.clear()
                    await self._arrived.wait()

                # Execute the request when the earlier ones allow it.
                self._is_handling = True
                if not self._writable.is_set():
                    await self._writable.wait()
                frame = self._queued_frames.popleft()
                request = codec.describe(frame)
                self._request = request
                may_overlap = codec.may_overlap(frame)
                response: asyncio.Future[Response]
                try:
                    if not may_overlap and self._in_flight:
                        await self._wait_for_responses()
                    elif len(self._in_flight) >= DEFERRED_RESPONSES_MAX:
                        await asyncio.wait([self._in_flight[0]])
                    result = await codec.serve(frame, request)
                    if callable(result):  # A deferred response. The next request can start before it is ready.
                        response = loop.create_task(result(), name="deferred response")
                    else:
                        response = loop.create_future()
                        response.set_result(result)
                except asyncio.CancelledError:
                    codec.record_cancellation(frame, request)
                    request.finish(CANCELLED)
                    raise
                except InjectedDrop:  # The requests behind this one are not started.
                    request.finish(request.outcome)
                    await self._wait_for_responses()
                    return
                except Exception as error:  # noqa: BLE001  # the error is reported in request order.
                    response = loop.create_future()
                    response.set_exception(error)
                if request.outlasts_connection and self.transport.is_closing():
                    self._drain_if_needed()  # `connection_lost` may still be pending.
                self._last_request = request
                self._request = None

                # Queue the response behind those of the earlier requests.
                self._in_flight.append(response)
                if response.done():
                    self._on_response_ready(len(frame), request, response)
                else:
                    response.add_done_callback(partial(self._on_response_ready, len(frame), request))
                self._is_handling = False
                if not may_overlap or len(frame) > LARGE_REQUEST_BYTES:
                    # Yield to other connections, even if the request did not block.
                    await asyncio.sleep(0)
        finally:
            self._stop_serving()

    def _may_next_overlap(self) -> bool:
        return bool(self._queued_frames) and self.codec.may_overlap(self._queued_frames[0])

    def _stop_serving(self) -> None:
        """Cancels the pending responses and closes the connection, as the last step of the serving task."""
        for response in self._in_flight:
            response.cancel()
        self._request = None
        if self._is_draining:
            self._task = None  # `_end` must not cancel the task that calls it.
            self._end()
        else:
            self.transport.close()

    def _cancel_queued_requests(self) -> None:
        """Reports the requests that a closed connection has received but not started."""
        for _ in range(min(len(self._queued_frames), CANCELLED_BATCH_REQUESTS)):
            frame = self._queued_frames.popleft()
            request = self.codec.describe(frame)
            self.codec.record_cancellation(frame, request)
            request.finish(CANCELLED)
        if self._queued_frames:
            asyncio.get_running_loop().call_soon(self._cancel_queued_requests)

    async def _wait_for_responses(self) -> None:
        while self._in_flight:
            await asyncio.wait([self._in_flight[0]])

    def _on_response_ready(self, size: int, request: StreamRequest, ready: asyncio.Future[Response]) -> None:
        """Finishes a request, and sends completed responses in request order."""
        self._last_active_s = asyncio.get_running_loop().time()
        if ready.cancelled():
            request.outcome = CANCELLED
        elif (error := ready.exception()) is not None:
            self.codec.record_error(request, error)
        request.finish(request.outcome)
        self._adjust_held_bytes(-size)
        self._update_backpressure()
        while self._in_flight and self._in_flight[0].done():
            response = self._in_flight.popleft()
            if response.cancelled() or self.transport.is_closing():
                continue
            if (error := response.exception()) is not None:
                self.codec.close_after_error(self, error)
            elif (parts := response.result()) is not None:
                self.transport.writelines(parts)

    # Closing

    def close_gracefully(self) -> None:
        """Closes the connection after answering the requests already received."""
        self._is_finishing = True
        self._arrived.set()

    def close(self) -> None:
        """Closes the connection after sending the responses already written."""
        self._is_aborted = True
        self.transport.close()

    def evict(self, reason: str) -> None:
        """Aborts the connection and releases its `held_bytes` immediately."""
        log.warning("%s: closing the connection", reason, extra={"client": self.host, "held_bytes": self._held_bytes})
        self._release_held_bytes()
        self.abort()

    def abort(self) -> None:
        self._is_aborted = True
        self._port.remove_connection(self)
        if self._is_draining:
            self._end()
        else:
            self.transport.abort()
