"""A per-process memory budget for responses that are being built or that clients have not yet read.

A servicer that knows the size of its response builds it inside `reserve`:

    async with budget.reserve(size):
        return build()

The server charges the finished response (`charge`) before any other task runs, and releases its bytes (`release`) as
they are sent. A few small requests for large responses therefore queue up and cannot exhaust memory.

A client that reads nothing while others wait for the budget is disconnected. Slow readers are tolerated, and so are
stalled ones while the budget suffices. Responses that were built without a reservation can exceed the budget; above
`HELD_BYTES_MAX`, other readers are disconnected too, starting with the one that has read least.
"""

import asyncio
import logging
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import NamedTuple, Protocol

log = logging.getLogger(__name__)

SMALL_RESPONSE_BYTES = 64 * 1024
"""The size up to which a response never waits for the memory budget, so callers may skip `reserve`."""
BYTES_MAX = 256 * 1024 * 1024
HELD_BYTES_MAX = 6 * BYTES_MAX
STALL_TIMEOUT_S = 5.0
"""Seconds without progress after which a client counts as stalled, if others are waiting for the budget."""
PROGRESS_BYTES_MIN = 16 * 1024
"""Minimum bytes that a client must transfer to count as making progress rather than as stalled."""
STALL_CHECK_INTERVAL_S = 1.0


class ResponseConsumer(Protocol):
    """A connection with responses that its client has yet to read."""

    held_bytes: int
    """Unsent response bytes, maintained by `ResponseBudget.set_held_bytes`."""

    def flushed_bytes(self) -> int:
        """Returns the total response bytes that the client has read on this connection."""

    def disconnect(self) -> None:
        """Closes the connection and discards its unsent responses."""


class _Progress(NamedTuple):
    """A reader's total bytes read, and the time, at its last progress."""

    flushed_bytes: int
    at_s: float


class ResponseBudget:
    """A memory budget in bytes for responses, which all servers of a process share."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self.bytes_max = bytes_max
        self.held = 0
        """Bytes currently held. Small responses may push it above `bytes_max`."""
        self._waiting: OrderedDict[asyncio.Future[None], int] = OrderedDict()
        """Responses waiting for the budget, with the bytes that each needs."""
        self._is_admitting = False
        self._senders: Counter[int] = Counter()
        """The number of connections that are sending each body, by the body's identity."""
        self._readers: dict[ResponseConsumer, None] = {}
        self._progress: dict[ResponseConsumer, _Progress] = {}
        """Each reader's last progress. Tracked only while the budget is exhausted."""
        self._is_stall_check_scheduled = False

    @property
    def waiting_count(self) -> int:
        return len(self._waiting)

    @asynccontextmanager
    async def reserve(self, size: int) -> AsyncIterator[None]:
        """Reserves `size` bytes while a response is built, waiting in FIFO order if necessary.

        One large response is admitted per event-loop iteration, so that other tasks run in between. A response larger
        than the budget is admitted when almost nothing else is held. Do not nest calls: two such tasks could deadlock.
        """
        if size > SMALL_RESPONSE_BYTES:
            await self._wait_for_admission(size)
        else:
            self.held += size
        try:
            yield
        finally:
            self.release(size)

    def charge(self, size: int) -> None:
        """Adds `size` bytes that are already allocated to the memory budget, without waiting for free space."""
        self.held += size
        if self.held > self.bytes_max:
            self._schedule_stall_check()
            if self._is_overdrawn():  # The caller can be one of the readers.
                asyncio.get_running_loop().call_soon(self._disconnect_slow_clients)

    def release(self, size: int) -> None:
        self.held -= size
        if self._waiting:
            self._schedule_admission()

    @contextmanager
    def hold_body(self, body: bytes) -> Iterator[None]:
        """Charges a body while it is sent. A cached body that several connections send is charged once."""
        key = id(body)
        self._senders[key] += 1
        if self._senders[key] == 1:
            self.charge(len(body))
        try:
            yield
        finally:
            self._senders[key] -= 1
            if not self._senders[key]:
                del self._senders[key]
                self.release(len(body))

    def set_held_bytes(self, reader: ResponseConsumer, held: int) -> None:
        change = held - reader.held_bytes
        reader.held_bytes = held
        if held:
            self._readers[reader] = None
        else:
            self._readers.pop(reader, None)
        if change > 0:
            self.charge(change)
        elif change:
            self.release(-change)

    def has_capacity(self, size: int) -> bool:
        """Returns whether a response of this size fits in the budget without queueing."""
        return size <= SMALL_RESPONSE_BYTES or (not self._waiting and self._fits_in_budget(size))

    def _fits_in_budget(self, size: int) -> bool:
        # Leave an eighth for small responses, or one larger than the budget might wait forever.
        return self.held + min(size, self.bytes_max - self.bytes_max // 8) <= self.bytes_max

    async def _wait_for_admission(self, size: int) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[waiter] = size
        self._schedule_admission()
        try:
            await waiter
        except asyncio.CancelledError:
            if self._waiting.pop(waiter, None) is None:  # Admitted in the same event-loop iteration.
                self.release(size)
            elif self._waiting:
                self._schedule_admission()
            raise

    def _schedule_admission(self) -> None:
        """Admits the next waiting response in the next loop iteration, after the previous one is charged."""
        if not self._is_admitting:
            self._is_admitting = True
            first_waiter = next(iter(self._waiting))
            first_waiter.get_loop().call_soon(self._admit_next)

    def _admit_next(self) -> None:
        self._is_admitting = False
        if not self._waiting:
            return
        waiter, size = next(iter(self._waiting.items()))
        if waiter.done():
            return  # Cancelled: the waiter will leave the queue and admit the next one.
        if not self._fits_in_budget(size):
            self._schedule_stall_check()
            return
        del self._waiting[waiter]
        self.held += size
        waiter.set_result(None)
        if self._waiting:
            self._schedule_admission()

    # ---- stalled clients

    def _schedule_stall_check(self) -> None:
        if not self._is_stall_check_scheduled:
            self._is_stall_check_scheduled = True
            asyncio.get_running_loop().call_later(STALL_CHECK_INTERVAL_S, self._disconnect_stalled_clients)

    def _disconnect_stalled_clients(self) -> None:
        """Disconnects the longest-stalled clients until the next waiting response fits."""
        self._is_stall_check_scheduled = False
        needed_bytes = next(iter(self._waiting.values()), 0)
        if self._fits_in_budget(needed_bytes):
            self._progress.clear()
            return
        self._schedule_stall_check()
        now_s = asyncio.get_running_loop().time()
        progress: dict[ResponseConsumer, _Progress] = {}
        for reader in self._readers:
            flushed_bytes = reader.flushed_bytes()
            last = self._progress.get(reader)
            if last is None or flushed_bytes - last.flushed_bytes >= PROGRESS_BYTES_MIN:
                last = _Progress(flushed_bytes, now_s)
            progress[reader] = last
        self._progress = progress
        for reader in sorted(progress, key=lambda client: progress[client].at_s):
            is_stalled = now_s - progress[reader].at_s >= STALL_TIMEOUT_S
            if not is_stalled or self._fits_in_budget(needed_bytes):
                return
            self._disconnect(reader)

    def _is_overdrawn(self) -> bool:
        return self.held > max(HELD_BYTES_MAX, 2 * self.bytes_max) and len(self._readers) > 1

    def _disconnect_slow_clients(self) -> None:
        if self._is_overdrawn():
            for reader in sorted(self._readers, key=lambda client: client.flushed_bytes()):
                if self._is_overdrawn():
                    self._disconnect(reader)

    def _disconnect(self, reader: ResponseConsumer) -> None:
        log.warning("disconnecting a client that does not read its responses", extra={"held_bytes": reader.held_bytes})
        self.set_held_bytes(reader, 0)
        reader.disconnect()
