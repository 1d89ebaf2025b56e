"""One end of a relayed connection, for proxies of protocols that begin with a handshake and may then start TLS.

TLS runs on memory buffers instead of `loop.start_tls`, which accepts neither bytes that have already been read nor a
wrapped transport, and which cannot receive after a half-close.
"""

import asyncio
import ssl
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import cast

from net.http.address import join_address

BUFFER_BYTES = 256 << 10
"""Unsent or unread bytes above which the relay stops reading from their sender."""
LINGER_S = 30.0
"""Seconds for which a closed end still sends its buffered bytes."""
TLS_RECORD_BYTES = 16 << 10


class RelayEnd(asyncio.Protocol):
    """A connection that is first read with `read`, and is then joined with another one by `relay_to`.

    Each direction has its own flow control, and a half-close is forwarded.
    """

    transport: asyncio.Transport
    address = ""
    """The `host:port` of the other side of a TCP connection."""

    def __init__(self, on_connected: "Callable[[RelayEnd], None] | None" = None) -> None:
        self.tls: ssl.SSLObject | None = None
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.unread = b""
        """The bytes that have arrived before `relay_to`, and that `read` has not returned."""
        self._on_connected = on_connected
        self._on_data: Callable[[bytes], None] = self._buffer
        self._on_end: Callable[[], None] | None = None
        self._other: RelayEnd | None = None
        """The end whose input is written to this one. It is paused while this end's write buffer is full."""
        self._arrived = asyncio.Event()
        self._has_ended = False
        """Whether the input has ended."""
        self._pause_reasons: set[str] = set()
        self._is_write_buffer_full = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=BUFFER_BYTES)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.address = join_address(*peer[:2])
        if self._on_connected is not None:
            self._on_connected(self)

    def data_received(self, data: bytes) -> None:
        if self.tls is None:
            self._on_data(data)
        else:
            self._decrypt(self.tls, data)

    def eof_received(self) -> bool:
        if not self._has_ended:
            self._has_ended = True
            self._arrived.set()
            if self._on_end is not None:
                self._on_end()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self.eof_received()
        if not self.closed.done():
            self.closed.set_result(None)

    def pause_writing(self) -> None:
        self._is_write_buffer_full = True
        if self._other is not None:
            self._other.pause("flow control")

    def resume_writing(self) -> None:
        self._is_write_buffer_full = False
        if self._other is not None:
            self._other.resume("flow control")

    def pause(self, reason: str = "backlog") -> None:
        """Stops reading until `resume` has been called for every reason."""
        if not self._pause_reasons and not self.transport.is_closing():
            self.transport.pause_reading()
        self._pause_reasons.add(reason)

    def resume(self, reason: str = "backlog") -> None:
        if reason in self._pause_reasons:
            self._pause_reasons.remove(reason)
            if not self._pause_reasons and not self.transport.is_closing():
                self.transport.resume_reading()

    async def peek(self, count: int) -> bytes:
        """Returns the next `count` bytes, at most BUFFER_BYTES. Raises ConnectionError if the input ends first."""
        while len(self.unread) < count:
            await self._wait_for_input()
        return self.unread[:count]

    async def read(self, count: int) -> bytes:
        """Like `peek`, but consumes the bytes."""
        data = await self.peek(count)
        self.unread = self.unread[count:]
        return data

    async def start_tls(self, context: ssl.SSLContext, server_hostname: str | None = None) -> None:
        """Performs a handshake, of which the unread bytes are the beginning. Raises OSError if it fails."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        tls = context.wrap_bio(self._incoming, self._outgoing, is_server, server_hostname)
        while True:
            received = await self.read(len(self.unread))
            self._incoming.write(received)
            self.resume("unread")
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                pass
            finally:
                self._flush_tls()
            await self._wait_for_input()
        self.tls = tls
        self._decrypt(tls, b"")

    def relay_to(self, other: "RelayEnd", on_data: Callable[[bytes], None], on_end: Callable[[], None]) -> None:
        """Passes all input to `on_data` and its end to `on_end`, and pauses while `other` cannot send."""
        other._other = self
        if other._is_write_buffer_full:
            self.pause("flow control")
        self._on_data = on_data
        self._on_end = on_end
        if self.tls is None and not self.transport.is_closing():
            self.data_received = on_data  # type: ignore[method-assign,assignment]  # Saves a call for each read.
            self.transport.set_protocol(self)  # uvloop caches the method.
        data, self.unread = self.unread, b""
        if data:
            on_data(data)
        self.resume("unread")
        if self._has_ended:
            on_end()

    def write(self, data: bytes) -> None:
        """Sends bytes, or discards them if the connection is closed."""
        if self.transport.is_closing():
            return
        if self.tls is None:
            self.transport.write(data)
            return
        try:
            self.tls.write(data)
        except ssl.SSLError:
            self.transport.abort()
        self._flush_tls()

    def write_eof(self) -> None:
        """Ends the output. A transport without half-close is closed."""
        if not self.transport.is_closing() and self.transport.can_write_eof():
            self.transport.write_eof()
        else:
            self.close()

    def close(self) -> None:
        """Closes the connection when the buffered bytes are sent, or after LINGER_S."""
        if self.transport.is_closing():
            return
        if self.tls is not None:
            with suppress(ssl.SSLError):
                self.tls.unwrap()
            with suppress(RuntimeError):  # The output has already been ended.
                self._flush_tls()
        if self.transport.get_write_buffer_size():
            asyncio.get_running_loop().call_later(LINGER_S, self.transport.abort)
        self.transport.close()

    def _buffer(self, data: bytes) -> None:
        self.unread += data
        self._arrived.set()
        if len(self.unread) > BUFFER_BYTES:
            self.pause("unread")

    async def _wait_for_input(self) -> None:
        if self._has_ended:
            raise ConnectionError("the connection was closed during the handshake")
        self._arrived.clear()
        await self._arrived.wait()

    def _decrypt(self, tls: ssl.SSLObject, data: bytes) -> None:
        if self._has_ended and data:  # Nothing would read the bytes that follow an alert.
            return
        self._incoming.write(data)
        records: list[bytes] = []
        has_ended = False
        try:
            while not has_ended and (self._incoming.pending or tls.pending()):
                record = tls.read(TLS_RECORD_BYTES)
                records.append(record)
                has_ended = not record
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            has_ended = True
        if plain := b"".join(records):
            self._on_data(plain)
        if has_ended:
            self.eof_received()

    def _flush_tls(self) -> None:
        if self._outgoing.pending and not self.transport.is_closing():
            self.transport.write(self._outgoing.read())


class Backlog:
    """Runs the steps that forward a connection's input in order, although some of them wait."""

    def __init__(self, pause: Callable[[], None], resume: Callable[[], None], abort: Callable[[], None]) -> None:
        """Calls `pause` above BUFFER_BYTES, `resume` when all steps have run, and `abort` if a step fails."""
        self.is_busy = False
        """Whether steps are running. It stays true after `cancel` or a failed step, so that no further step starts."""
        self._pause = pause
        self._resume = resume
        self._abort = abort
        self._steps: deque[tuple[Callable[[], Awaitable[None] | None], int]] = deque()
        self._bytes = 0
        self._task: asyncio.Task[None] | None = None

    def add(self, step: Callable[[], Awaitable[None] | None], size: int = 0) -> None:
        """Calls `step` after the earlier ones, and awaits its result if it has one. It holds `size` bytes."""
        self._steps.append((step, size))
        self._bytes += size
        if self._bytes > BUFFER_BYTES:
            self._pause()
        if not self.is_busy:
            self.is_busy = True
            self._task = asyncio.create_task(self._run())

    async def wait(self) -> None:
        """Waits until the steps have run or are cancelled."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def cancel(self) -> None:
        """Discards the current and all future steps."""
        self.is_busy = True
        self._steps.clear()
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            while self._steps:
                step, size = self._steps.popleft()
                if (result := step()) is not None:
                    await result
                self._bytes -= size
        except Exception:
            self._abort()
            raise
        self.is_busy = False
        self._resume()
