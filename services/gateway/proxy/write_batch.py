"""Defers small writes until the event loop has processed every socket that was readable.

A write to a socket runs enough kernel code to evict the interpreter from the CPU's caches. Processing many requests
and then sending them all therefore costs less than alternating between the two. See decision 0107.
"""

import asyncio
from collections.abc import Sequence

DEFERRED_BYTES_MAX = 16 * 1024
"""Maximum deferred bytes per connection. Larger writes are sent at once, so that they trigger flow control at once."""
BATCH_TRANSPORTS_MAX = 64
"""The number of connections at which a batch is sent without waiting for the event loop."""


class WriteBatch:
    """The transports that were written to in the current iteration of the event loop."""

    __slots__ = ("transports",)

    def __init__(self) -> None:
        self.transports: list[BatchedTransport] = []

    def flush(self) -> None:
        transports, self.transports = self.transports, []
        for transport in transports:
            try:
                transport.flush()
            except Exception as error:  # noqa: BLE001 - the other connections must still be flushed
                context = {"message": "failed to send a deferred write", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
                transport.abort()


class BatchedTransport:
    """A transport wrapper that defers small writes. It sends them before any later write, close or abort.

    The protocol must call `flush` from `eof_received`, after which the event loop closes the wrapped transport.
    """

    __slots__ = ("_batch", "_deferred", "wrapped")

    def __init__(self, wrapped: asyncio.Transport, batch: WriteBatch) -> None:
        self.wrapped = wrapped
        self._batch = batch
        self._deferred = b""

    def write(self, data: bytes) -> None:
        deferred = self._deferred
        transports = self._batch.transports
        if len(deferred) + len(data) > DEFERRED_BYTES_MAX:
            self.flush()
            self.wrapped.write(data)
        elif deferred:
            self._deferred = deferred + data
        elif transports:
            self._deferred = data
            transports.append(self)
            if len(transports) >= BATCH_TRANSPORTS_MAX:
                self._batch.flush()
        else:
            # The first write of a batch is sent at once, so that a single request is not delayed.
            self.wrapped.write(data)
            transports.append(self)
            asyncio.get_running_loop().call_soon(self._batch.flush)

    def writelines(self, pieces: Sequence[bytes]) -> None:
        if sum(map(len, pieces)) <= DEFERRED_BYTES_MAX:
            self.write(b"".join(pieces))
        else:
            self.flush()
            self.wrapped.writelines(pieces)

    def flush(self) -> None:
        """Sends the deferred data, or discards it if the connection has been lost."""
        data, self._deferred = self._deferred, b""
        if data and not self.wrapped.is_closing():
            self.wrapped.write(data)

    def write_eof(self) -> None:
        """Closes the sending side, unless the transport cannot do so, as with TLS."""
        self.flush()
        if not self.wrapped.is_closing() and self.wrapped.can_write_eof():
            self.wrapped.write_eof()

    def close(self) -> None:
        self.flush()
        self.wrapped.close()

    def abort(self) -> None:
        self.flush()
        self.wrapped.abort()

    def is_closing(self) -> bool:
        return self.wrapped.is_closing()

    def pause_reading(self) -> None:
        self.wrapped.pause_reading()

    def resume_reading(self) -> None:
        self.wrapped.resume_reading()
