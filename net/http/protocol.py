"""The asyncio protocol base class for both sides of an HTTP/1.1 connection."""

import asyncio
from collections.abc import Sequence
from typing import Any, cast

from net.http.body import BodyStream
from net.http.message import Headers
from net.http.outbound import ConnectionWriter
from net.http.reader import BODY, END, MessageReader
from net.rpc.response_budget import ResponseBudget
from runtime.read_buffer import shared_read_buffer

READ_BYTES = 64 * 1024
"""Maximum bytes per socket read, except for reads directly into a body reader's buffer."""


class HttpProtocol(asyncio.BufferedProtocol):
    """A protocol that parses messages and writes through `ConnectionWriter`.

    A body of known length is read directly into its reader's buffer.
    """

    _reader: MessageReader[Headers]
    _body: BodyStream | None = None
    """The body being received, if it is streamed to a reader."""

    def __init__(self, budget: ResponseBudget, write_s_max: float) -> None:
        """Creates the protocol. `budget` limits unsent response bytes, and `write_s_max` is the write timeout."""
        self._budget = budget
        self._write_s_max = write_s_max
        self._loop = asyncio.get_running_loop()
        self._scratch = shared_read_buffer(READ_BYTES)
        self._transport: asyncio.Transport | None = None
        self._outbound: ConnectionWriter | None = None
        self._is_reading = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not isinstance: uvloop's transports match asyncio's only by duck typing.
        self._transport = cast("asyncio.Transport", transport)
        self._outbound = ConnectionWriter(self._transport, self._budget, self._write_s_max)

    def get_buffer(self, sizehint: int) -> memoryview:
        body = self._body
        if body is None or self._reader.state is not BODY or (target := body.pending_read_buffer) is None:
            return self._scratch
        return target[: self._reader.remaining_bytes]

    def _parse_received(self, size: int) -> Sequence[Any]:
        """Processes `size` bytes written to the buffer and returns the parser's events."""
        body = self._body
        if body is None or self._reader.state is not BODY or body.pending_read_buffer is None:
            return self._reader.receive(bytes(self._scratch[:size]))
        body.buffer_updated(size)
        return (END,) if self._reader.skip_body_bytes(size) else ()

    def data_received(self, data: bytes) -> None:
        """Processes bytes that another protocol has already read from the transport."""
        rest = memoryview(data)
        while rest:
            buffer = self.get_buffer(len(rest))
            size = min(len(buffer), len(rest))
            buffer[:size] = rest[:size]
            self.buffer_updated(size)
            rest = rest[size:]

    def pause_writing(self) -> None:
        assert self._outbound is not None
        self._outbound.pause()

    def resume_writing(self) -> None:
        assert self._outbound is not None
        self._outbound.resume()

    def _set_reading(self, reads: bool) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._is_reading = reads
            if reads:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()
