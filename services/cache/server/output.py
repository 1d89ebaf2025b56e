"""The output buffer of a client connection.

A reply passes through up to three queues, in order:

| queue | the reply waits until |
|---|---|
| held | the gate releases it: its effects are committed |
| ready | the transport accepts more data |
| the transport's buffer | the kernel accepts it |

The first two keep references to large values instead of copies, so many replies with the same value cost little.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable

from services.cache.server.command_gate import ReplyGate

TRANSPORT_BYTES_MAX = 64 << 10
"""The high-water mark in bytes of the transport's buffer. Further replies stay in the output buffer."""
HELD_BYTES_MAX = 4 << 20
"""Reply bytes awaiting replication above which a connection stops running commands."""
CHUNK_BYTES = 256 << 10
"""The approximate size in bytes of the writes into which small parts of a large reply are joined."""


class OutputBuffer:
    """Sends one connection's replies in order, once their writes are committed and the client can take them."""

    __slots__ = (
        "_held",
        "_on_change",
        "_ready",
        "_ready_bytes",
        "_transport",
        "gate",
        "held_bytes",
        "is_blocked",
        "is_congested",
        "is_watched",
        "total_bytes",
    )

    def __init__(self, transport: asyncio.Transport, gate: ReplyGate, on_change: Callable[[], None]) -> None:
        """Creates the buffer. While it is congested or watched, it calls `on_change` when queued replies advance."""
        transport.set_write_buffer_limits(high=TRANSPORT_BYTES_MAX)
        self._transport = transport
        self.gate = gate
        self._on_change = on_change
        self._held: deque[bytes] = deque()
        self._ready: deque[bytes] = deque()
        """The replies that may be sent but wait for space in the transport. Empty unless `is_blocked` is set."""
        self._ready_bytes = 0
        self.held_bytes = 0
        self.total_bytes = 0
        self.is_blocked = False
        """Whether the transport has paused writing: the client reads more slowly than replies are produced."""
        self.is_congested = False
        """Whether the transport has paused writing, or more than HELD_BYTES_MAX of replies await replication."""
        self.is_watched = False
        """Whether the connection is waiting for this buffer's queued replies to drain."""

    @property
    def unread_bytes(self) -> int:
        """The number of reply bytes that are ready to send but that the client has not read yet."""
        return self._ready_bytes + self._transport.get_write_buffer_size()

    @property
    def is_flushed(self) -> bool:
        """Whether every reply has been passed to the transport."""
        return not self._held and not self._ready

    def send(self, data: bytes) -> None:
        """Queues or writes a reply. The reply is discarded if the connection is closed."""
        if self._transport.is_closing():
            return
        self.total_bytes += len(data)
        if self._held or self.gate.holds:
            self._held.append(data)
            self.held_bytes += len(data)
            if self.held_bytes > HELD_BYTES_MAX:
                self.is_congested = True
            self.gate.call_when_committed(self._release_oldest_reply)
        elif self.is_blocked:
            self._ready.append(data)
            self._ready_bytes += len(data)
        else:
            self._transport.write(data)

    def send_parts(self, parts: Iterable[bytes]) -> None:
        """Sends replies that are too large to be joined, without copying their large parts."""
        chunk: list[bytes] = []
        size = 0
        for part in parts:
            if chunk and size + len(part) > CHUNK_BYTES:
                self.send(b"".join(chunk))  # Joining a single part returns that part itself.
                chunk = []
                size = 0
            chunk.append(part)
            size += len(part)
        if chunk:
            self.send(b"".join(chunk))

    def _release_oldest_reply(self) -> None:
        """Sends the oldest reply that waits for replication.

        The commit of a later write may release the reply to an earlier read. That is safe: a node that has a majority
        for the write had it for the read.
        """
        if not self._held or self._transport.is_closing():
            return
        data = self._held.popleft()
        self.held_bytes -= len(data)
        if self.is_blocked:
            self._ready.append(data)
            self._ready_bytes += len(data)
        else:
            self._transport.write(data)
        if self.is_congested or self.is_watched:
            self._notify()

    def pause(self) -> None:
        self.is_blocked = self.is_congested = True

    def resume(self) -> None:
        self.is_blocked = False
        while self._ready and not self.is_blocked and not self._transport.is_closing():
            data = self._ready.popleft()
            self._ready_bytes -= len(data)
            self._transport.write(data)
        self._notify()

    def discard(self) -> None:
        """Drops all queued replies. Called when the connection is closed."""
        self._held.clear()
        self._ready.clear()
        self._ready_bytes = self.held_bytes = 0
        self.is_blocked = self.is_congested = False

    def _notify(self) -> None:
        self.is_congested = self.is_blocked or self.held_bytes > HELD_BYTES_MAX
        self._on_change()
