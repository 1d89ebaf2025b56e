"""The input buffer of a client connection."""

import asyncio
from collections import deque

SMALL_INPUT_BYTES = 4 << 10
"""Size in bytes below which buffered input chunks are merged, to bound their memory overhead."""


class InputBuffer:
    """Holds the unparsed input that arrives while a connection is busy, and pauses the transport's reading."""

    __slots__ = ("_is_reading", "_transport", "chunks", "size_bytes")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._is_reading = True
        self.chunks: deque[bytes] = deque()
        self.size_bytes = 0

    def append(self, data: bytes) -> None:
        self.size_bytes += len(data)
        if self.chunks and len(self.chunks[-1]) < SMALL_INPUT_BYTES:
            data = self.chunks.pop() + data
        self.chunks.append(data)

    def pop_oldest(self) -> bytes:
        data = self.chunks.popleft()
        self.size_bytes -= len(data)
        return data

    def discard(self) -> None:
        self.chunks.clear()
        self.size_bytes = 0

    def set_reading(self, is_reading: bool) -> None:
        if is_reading != self._is_reading and not self._transport.is_closing():
            self._is_reading = is_reading
            if is_reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()
