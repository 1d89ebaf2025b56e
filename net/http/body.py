"""Streaming message bodies.

A connection feeds bytes in and one task reads them. The socket is read only while that task waits, so at most one
socket read is buffered. If the task supplies a buffer and the body length is known, the socket is read directly into
that buffer.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable

PROGRESS_BYTES_MIN = 16 * 1024
"""Minimum body bytes that a peer must send within each progress timeout of a `BodyStream`."""


class IncompleteBody(ConnectionError):
    """The peer disconnected before the end of the body."""


class ConnectionDropped(ConnectionError):
    """A handler raises it to have the server close the connection without a response.

    If a response's body raises it, the connection is closed after the part that the body has yielded.
    """


class BodyStream:
    """A message body with a single reader task. Without arguments it is empty."""

    def __init__(
        self,
        length: int | None = 0,
        *,
        on_wanted: Callable[[], None] = lambda: None,
        patience_s: float = 30.0,
        too_slow: Callable[[], Exception] = TimeoutError,
    ) -> None:
        """Creates a stream. `on_wanted` is called when a reader starts and stops waiting.

        If the peer sends less than `PROGRESS_BYTES_MIN` while readers wait for `patience_s` seconds, the body fails
        with the exception that `too_slow` returns. Time spent between reads does not count.
        """
        self.length = length
        """The declared length of the body in bytes, or None if it is unknown."""
        self.received_bytes = 0
        """Bytes received, including those not yet read."""
        self.has_ended = length == 0
        self.has_raised_error = False
        """Whether the reader has received the error of `fail`."""
        self._on_wanted = on_wanted
        self._progress_timeout_s = patience_s
        self._period_left_s = patience_s
        """The time for which readers may still wait in the current progress period."""
        self._too_slow = too_slow
        self._received_at_period_start = 0
        self._chunks: deque[bytes] = deque()
        self._chunk_offset = 0
        """The number of bytes of the first chunk that have been read."""
        self._target: memoryview | None = None
        """The unfilled part of the waiting reader's buffer, or None if it supplied none."""
        self._waiter: asyncio.Future[None] | None = None
        self._error: BaseException | None = None
        self._timer: asyncio.TimerHandle

    @classmethod
    def from_bytes(cls, data: bytes) -> "BodyStream":
        body = cls(len(data))
        if data:
            body.feed(data)
            body.feed_eof()
        return body

    # Reader interface.

    async def read_into(self, buffer: memoryview) -> int:
        """Fills the buffer, unless the body ends first. Returns the number of bytes written, 0 at the end.

        Raises IncompleteBody if the peer disconnects, and HttpError if it is too slow or violates the protocol.
        """
        filled = 0
        while filled < len(buffer):
            if self._chunks:
                chunk = self._pop_buffered(len(buffer) - filled)
                buffer[filled : filled + len(chunk)] = chunk
                filled += len(chunk)
            elif self.has_ended:
                break
            else:
                received_before = self.received_bytes
                await self._wait_for_data(buffer[filled:])
                # The new bytes went directly into the buffer, and any excess into `_chunks`.
                arrived = self.received_bytes - received_before
                filled = min(filled + arrived, len(buffer))
        return filled

    async def read(self, size_max: int) -> bytes:
        """Returns the next bytes, at least one unless the body has ended. Raises the same errors as `read_into`."""
        while not self._chunks:
            if self.has_ended:
                return b""
            await self._wait_for_data(None)
        return self._pop_buffered(size_max)

    def unread(self, data: bytes) -> None:
        """Puts bytes back, so that the next reads return them first."""
        if self._chunk_offset:
            self._chunks[0] = self._chunks[0][self._chunk_offset :]
            self._chunk_offset = 0
        if data:
            self._chunks.appendleft(data)

    def _pop_buffered(self, size_max: int) -> bytes:
        chunk = self._chunks[0]
        start = self._chunk_offset
        if len(chunk) - start > size_max:
            self._chunk_offset += size_max
        else:
            self._chunks.popleft()
            self._chunk_offset = 0
        return chunk[start : start + size_max]

    async def _wait_for_data(self, target: memoryview | None) -> None:
        """Waits until `target` is full (or, without a target, until any data arrives) or the body ends."""
        if self._waiter is not None:
            raise RuntimeError("two tasks read one body")
        if self._error is not None:
            self.has_raised_error = True
            raise self._error
        loop = asyncio.get_running_loop()
        self._waiter = loop.create_future()
        self._target = target
        # Not `asyncio.timeout`: a read may span many `patience_s` periods, and a period many reads.
        begun_s = loop.time()
        self._timer = loop.call_later(self._period_left_s, self._on_progress_timeout, loop)
        try:
            self._on_wanted()
            await self._waiter
        finally:
            self._timer.cancel()
            self._period_left_s = max(0.0, self._period_left_s - (loop.time() - begun_s))
            self._reset_period_if_progressed()
            self._waiter = self._target = None
            self._on_wanted()

    def _on_progress_timeout(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._reset_period_if_progressed():
            self._timer = loop.call_later(self._progress_timeout_s, self._on_progress_timeout, loop)
        else:
            self.fail(self._too_slow())

    def _reset_period_if_progressed(self) -> bool:
        """Restarts the progress timeout if PROGRESS_BYTES_MIN more bytes have arrived. Returns whether it did."""
        if self.received_bytes - self._received_at_period_start < PROGRESS_BYTES_MIN:
            return False
        self._received_at_period_start = self.received_bytes
        self._period_left_s = self._progress_timeout_s
        return True

    # Connection interface.

    @property
    def remaining_bytes(self) -> float:
        """The number of body bytes not yet received; infinite if the length is unknown."""
        if self.has_ended:
            return 0
        if self.length is None or self._error is not None:
            return math.inf
        return self.length - self.received_bytes

    @property
    def has_waiting_reader(self) -> bool:
        return self._waiter is not None and not self._waiter.done()

    @property
    def pending_read_buffer(self) -> memoryview | None:
        """The buffer that a waiting reader supplied. Call `buffer_updated` after writing to it."""
        return self._target if self.has_waiting_reader else None

    def buffer_updated(self, size: int) -> None:
        """Records that the next `size` bytes of the body were written to the start of `pending_read_buffer`."""
        assert self._target is not None
        self.received_bytes += size
        self._target = self._target[size:]
        if not self._target:
            self._wake_reader()

    def feed(self, data: bytes) -> None:
        target = self.pending_read_buffer
        if target is not None:
            size = min(len(data), len(target))
            target[:size] = data[:size]
            self.buffer_updated(size)
            data = data[size:]
        self.received_bytes += len(data)
        if data:
            self._chunks.append(data)
            self._wake_reader()

    def feed_eof(self) -> None:
        self.has_ended = True
        self._wake_reader()

    def fail(self, error: BaseException) -> None:
        """Fails an incomplete body: pending and later reads raise `error`."""
        if self._error is None and not self.has_ended:
            self._error = error
            if self._waiter is not None and not self._waiter.done():
                self.has_raised_error = True
                self._waiter.set_exception(error)

    def buffered_bytes(self) -> bytes:
        """Returns the whole body. The body must have been received completely, and none of it read yet."""
        return b"".join(self._chunks)

    def _wake_reader(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


NO_BODY = BodyStream()
