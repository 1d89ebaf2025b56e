"""Group commit: gathers concurrent write requests into one Raft entry, because an entry costs more than its data.

One batch is in flight at a time, so batches are committed in order. The next batch starts when as many requests are
waiting as were active at the end of the previous one, when it is full, or after `LINGER_S`. A lone client therefore
never waits, and concurrent clients share entries.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from cluster.replica import NoLeader, Overloaded, ProposalTimeout
from cluster.replica.batching import BATCH_BYTES_MAX, pop_batch
from runtime.tasks import wait_for_event

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

LINGER_S = 0.05
BATCH_ITEMS_MAX = 256
PENDING_BYTES_MAX = 32 << 20
PENDING_ITEMS_MAX = 4096


class _PendingItem(NamedTuple, Generic[ItemT, ResultT]):
    item: ItemT
    size: int
    result: asyncio.Future[ResultT]


class Batcher(Generic[ItemT, ResultT]):
    """A batcher that passes the items of concurrent `submit` calls to one `commit` call while `run` is active."""

    def __init__(self, commit: Callable[[list[ItemT]], Awaitable[Sequence[ResultT]]]) -> None:
        """Creates a batcher. `commit` returns one result per item; if it raises, the whole batch gets the error."""
        self._commit = commit
        self._pending: deque[_PendingItem[ItemT, ResultT]] = deque()
        self.pending_bytes = 0
        """The total size of the items that wait for a batch."""
        self._expected_items = 1
        self._changed = asyncio.Event()

    async def submit(self, item: ItemT, size: int) -> ResultT:
        """Adds an item of `size` bytes to a batch and returns its result. Raises Overloaded if the queue is full."""
        if self._pending and (self.pending_bytes + size > PENDING_BYTES_MAX or len(self._pending) >= PENDING_ITEMS_MAX):
            raise Overloaded("too many writes are waiting to be replicated")
        result: asyncio.Future[ResultT] = asyncio.get_running_loop().create_future()
        self._pending.append(_PendingItem(item, size, result))
        self.pending_bytes += size
        if len(self._pending) == 1 or self._is_batch_ready():
            self._changed.set()
        return await result

    async def run(self) -> None:
        """Commits the submitted items in batches. Never returns."""
        while True:
            while not self._pending:
                self._changed.clear()
                await self._changed.wait()
            if not self._is_batch_ready():
                self._changed.clear()
                await wait_for_event(self._changed, LINGER_S)
            await self._commit_next_batch()

    def _is_batch_ready(self) -> bool:
        return len(self._pending) >= self._expected_items or self.pending_bytes >= BATCH_BYTES_MAX

    async def _commit_next_batch(self) -> None:
        batch = pop_batch(self._pending, items_max=BATCH_ITEMS_MAX, size=lambda pending: pending.size)
        self.pending_bytes -= sum(pending.size for pending in batch)
        batch = [pending for pending in batch if not pending.result.cancelled()]
        if not batch:
            return
        try:
            results = await self._commit([pending.item for pending in batch])
            for pending, result in zip(batch, results, strict=True):
                if not pending.result.done():
                    pending.result.set_result(result)
        except Exception as error:  # noqa: BLE001 - raised again in the callers
            for pending in batch:
                if not pending.result.done():
                    pending.result.set_exception(error)
            if isinstance(error, NoLeader | ProposalTimeout):
                self._reject_pending()
        finally:
            for pending in batch:
                pending.result.cancel()
        self._expected_items = min(BATCH_ITEMS_MAX, len(batch) + len(self._pending))

    def _reject_pending(self) -> None:
        """Fails all pending writes with NoLeader, so that they do not each wait for earlier batches to time out."""
        while self._pending:
            result = self._pending.popleft().result
            if not result.done():
                result.set_exception(NoLeader("an earlier write did not reach a quorum in time"))
        self.pending_bytes = 0
