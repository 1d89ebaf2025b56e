"""The write side of a connection, with backpressure."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack

from net.http.writer import LAST_CHUNK, encode_chunk
from net.rpc.response_budget import ResponseBudget

WRITE_PART_BYTES = 256 * 1024
"""The number of bytes of a large body that are written before waiting for the peer to read."""


class BodyLengthMismatch(Exception):
    """A body does not have its declared length."""


async def close_body(body: object) -> None:
    """Closes a body's async generator, which would otherwise keep running until it is garbage collected."""
    end = getattr(body, "aclose", None)
    if end is not None:
        await end()


class ConnectionWriter:
    """The write half of a connection. It also implements the memory budget's `ResponseConsumer`."""

    def __init__(self, transport: asyncio.Transport, budget: ResponseBudget, write_s_max: float) -> None:
        """Creates a writer that allows the peer `write_s_max` seconds to read each part of a body."""
        self.held_bytes = 0
        self._transport = transport
        self._budget = budget
        self._write_s_max = write_s_max
        self._written_bytes = 0
        self._held_body: ExitStack | None = None
        self._writable = asyncio.Event()
        self.is_paused = False
        """Whether the write buffer is full, in which case writers must call `drain`."""

    def pause(self) -> None:
        self.is_paused = True
        self._writable.clear()

    def resume(self) -> None:
        """Wakes waiting writers, because the peer has caught up or disconnected."""
        self.is_paused = False
        self._writable.set()

    async def send(self, head: bytes, body: bytes = b"") -> None:
        """Writes a complete in-memory message. Raises TimeoutError and ConnectionResetError."""
        self.write(head + body[:WRITE_PART_BYTES])
        if len(body) > WRITE_PART_BYTES:
            # Write in parts, so that the timeout applies to each part rather than to the entire body.
            # All of the body stays in memory until the last part is sent, so all of it is charged.
            for start in range(WRITE_PART_BYTES, len(body), WRITE_PART_BYTES):
                await self.drain(body)
                self.write(body[start : start + WRITE_PART_BYTES])
        if self.is_paused:
            await self.drain(body)

    async def send_stream(
        self, head: bytes, pieces: AsyncIterator[bytes | memoryview], *, length: int | None, chunked: bool
    ) -> None:
        """Streams a body, without copying unless `chunked`. Raises BodyLengthMismatch and the same errors as `send`."""
        self.write(head)
        left = length
        async for chunk in pieces:
            if not chunk:
                continue  # an empty chunk would end the body
            if left is not None:
                left -= len(chunk)
                if left < 0:
                    raise BodyLengthMismatch(f"a body is longer than the {length} bytes that were announced")
            self.write(encode_chunk(chunk) if chunked else chunk)
            await self.drain()
        if left:
            raise BodyLengthMismatch(f"a body ended {left} bytes before the {length} that were announced")
        if chunked:
            self.write(LAST_CHUNK)

    def write(self, data: bytes | memoryview) -> None:
        """Writes to the transport. Raises ConnectionResetError if it is closing."""
        if self._transport.is_closing():  # uvloop would raise RuntimeError; asyncio would not raise.
            raise ConnectionResetError("the peer has disconnected")
        self._transport.write(data)
        self._written_bytes += len(data)

    async def drain(self, body: bytes = b"") -> None:
        """Waits for the buffer to drain, charging it and `body` to the budget. Raises TimeoutError."""
        if self.is_paused:
            self._budget.set_held_bytes(self, self._transport.get_write_buffer_size())
            try:
                with ExitStack() as self._held_body:
                    self._held_body.enter_context(self._budget.hold_body(body))
                    async with asyncio.timeout(self._write_s_max):
                        await self._writable.wait()
            finally:
                self._budget.set_held_bytes(self, 0)

    def flushed_bytes(self) -> int:
        """Returns the number of bytes that have left the write buffer."""
        return self._written_bytes - self._transport.get_write_buffer_size()

    def disconnect(self) -> None:
        if self._held_body is not None:
            self._held_body.close()  # The budget disconnects further clients until enough is free.
        self._transport.abort()
