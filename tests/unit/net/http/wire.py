"""A fake transport that delivers a client's bytes to a server connection in chunks, with flow control."""

import asyncio
from collections import deque
from typing import Any

from net.http import Handler, HttpLimits
from net.http.body_budget import BodyBudget
from net.http.connection import HttpConnection
from runtime.real import SystemClock


class FakeClientTransport(asyncio.Transport):
    """The transport of a server's connection, and the client at its other end."""

    def __init__(
        self,
        handler: Handler,
        limits: HttpLimits | None = None,
        *,
        streams: bool = True,
        body_budget: BodyBudget | None = None,
    ) -> None:
        super().__init__()
        self.received = bytearray()
        """Bytes that the client has received."""
        self.closed = asyncio.Event()
        self.is_flowing = True
        self.unread: deque[bytes] = deque()
        """Chunks that the client has sent and the server has not read."""
        self._eof = False
        self.connection = HttpConnection(handler, SystemClock(), limits, streams=streams, body_budget=body_budget)
        self.connection.connection_made(self)

    def send(self, *pieces: bytes) -> None:
        """Sends chunks to the server. A single read never spans two chunks."""
        self.unread.extend(pieces)
        self._deliver()

    def end(self) -> None:
        """Half-closes the client's side."""
        self._eof = True
        self._deliver()

    async def read_until_closed(self) -> bytes:
        """Waits until the connection is closed, and returns all bytes that the client received."""
        await self.closed.wait()
        return bytes(self.received)

    async def wait_for_bytes(self, expected: bytes) -> None:
        """Waits until the client has received `expected`."""
        while expected not in self.received:
            await asyncio.sleep(0.1)

    def _deliver(self) -> None:
        while self.unread and self.is_flowing and not self.is_closing():
            piece = self.unread.popleft()
            buffer = self.connection.get_buffer(-1)
            size = min(len(buffer), len(piece))
            if size < len(piece):
                self.unread.appendleft(piece[size:])
            buffer[:size] = piece[:size]
            self.connection.buffer_updated(size)
        if self._eof and not self.unread and self.is_flowing and not self.is_closing():
            self._eof = False
            if not self.connection.eof_received():
                self.close()

    # The transport interface.

    def write(self, data: Any) -> None:
        self.received += data

    def pause_reading(self) -> None:
        self.is_flowing = False

    def resume_reading(self) -> None:
        self.is_flowing = True
        asyncio.get_running_loop().call_soon(self._deliver)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default

    def is_closing(self) -> bool:
        return self.closed.is_set()

    def close(self) -> None:
        if not self.closed.is_set():
            self.closed.set()
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    abort = close
