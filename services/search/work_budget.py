"""Keeps the processing of large index definitions off the event loop."""

import asyncio
from collections.abc import Callable, Iterable
from typing import TypeVar

import msgspec

ResultT = TypeVar("ResultT")

INLINE_BYTES_MAX = 16 << 10
"""The size of the definitions that one request may process on the event loop. A byte takes up to 2 microseconds."""


class WorkBudget:
    """Runs the first steps of one request on the event loop, and the rest in a thread. A small request never yields."""

    def __init__(self, thread: asyncio.Lock) -> None:
        """Creates a budget. Requests take turns through the lock `thread`, because each thread slows the event loop."""
        self._thread = thread
        self._remaining_bytes = INLINE_BYTES_MAX

    async def run(self, step: Callable[[], ResultT], definitions: Iterable[object]) -> ResultT:
        """Calls `step`, which must be thread-safe and take time in proportion to the JSON size of `definitions`."""
        for each in definitions:
            if self._remaining_bytes < 0:
                break
            self._remaining_bytes -= len(msgspec.json.encode(each))
        if self._remaining_bytes >= 0:
            return step()
        return await self.run_in_thread(step)

    async def run_in_thread(self, step: Callable[[], ResultT]) -> ResultT:
        """Calls a thread-safe `step` whose cost is high or unknown."""
        async with self._thread:
            return await asyncio.get_running_loop().run_in_executor(None, step)
