"""Group commit per queue: concurrent requests share one command, one record batch and one read of the log.

Each queue has at most one batch in flight. The next batch starts as soon as the previous one ends, so no request waits
for a timer, and an idle queue has no task.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Generic, TypeVar

import msgspec

from cluster.replica import NoLeader, Overloaded, ProposalTimeout
from cluster.replica.batching import pop_batch

KeyT = TypeVar("KeyT", bound=Hashable)
ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

BATCH_REQUESTS_MAX = 128
PENDING_REQUESTS_MAX = 4096


class _PendingRequest(msgspec.Struct, Generic[ItemT, ResultT], frozen=True):
    item: ItemT
    size: int
    result: asyncio.Future[ResultT]


class QueueBatcher(Generic[KeyT, ItemT, ResultT]):
    """Passes the items of concurrent `submit` calls with the same key to one `commit` call."""

    def __init__(self, commit: Callable[[KeyT, list[ItemT]], Awaitable[Sequence[ResultT]]]) -> None:
        """Creates a batcher. `commit` returns one result per item. If it raises, the whole batch gets the error."""
        self._commit = commit
        self._pending: dict[KeyT, deque[_PendingRequest[ItemT, ResultT]]] = {}
        self._tasks: dict[KeyT, asyncio.Task[None]] = {}

    async def submit(self, key: KeyT, item: ItemT, size: int = 0) -> ResultT:
        """Adds an item of `size` bytes to a batch and returns its result. Raises Overloaded if too many are waiting."""
        pending = self._pending.get(key)
        if pending is None:
            pending = self._pending[key] = deque()
            self._tasks[key] = asyncio.create_task(self._drain(key, pending), name="queue-batch")
        elif len(pending) >= PENDING_REQUESTS_MAX:
            raise Overloaded("too many requests for the queue are waiting to be replicated")
        result: asyncio.Future[ResultT] = asyncio.get_running_loop().create_future()
        pending.append(_PendingRequest(item, size, result))
        return await result

    async def _drain(self, key: KeyT, pending: deque[_PendingRequest[ItemT, ResultT]]) -> None:
        batch: list[_PendingRequest[ItemT, ResultT]] = []
        try:
            while batch := _take_batch(pending):
                try:
                    results = await self._commit(key, [each.item for each in batch])
                except Exception as error:  # noqa: BLE001 - raised again in the callers
                    _fail(batch, error)
                    if isinstance(error, NoLeader | ProposalTimeout):
                        _fail(pending, NoLeader("an earlier request did not reach a quorum in time"))
                    continue
                for each, result in zip(batch, results, strict=True):
                    if not each.result.done():
                        each.result.set_result(result)
        finally:
            del self._pending[key], self._tasks[key]
            for each in (*batch, *pending):
                each.result.cancel()


def _take_batch(pending: deque[_PendingRequest[ItemT, ResultT]]) -> list[_PendingRequest[ItemT, ResultT]]:
    """Removes the next batch, without the requests whose callers were cancelled."""
    while batch := pop_batch(pending, items_max=BATCH_REQUESTS_MAX, size=lambda each: each.size):
        if waiting := [each for each in batch if not each.result.done()]:
            return waiting
    return []


def _fail(requests: Sequence[_PendingRequest[ItemT, ResultT]], error: Exception) -> None:
    for each in requests:
        if not each.result.done():
            each.result.set_exception(error)
