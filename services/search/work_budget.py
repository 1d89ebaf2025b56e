"""Keeps the processing of large index definitions, patterns and analyzed text off the event loop."""

import asyncio
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from typing import Literal, TypeVar
from weakref import WeakValueDictionary

import msgspec

from runtime.real.interrupts import run_interruptibly
from runtime.tasks import run_exclusively
from services.search.engine.deadline import run_with_deadline, timed_out

ResultT = TypeVar("ResultT")

INLINE_BYTES_MAX = 16 << 10
"""The size of the definitions that one request may process on the event loop. A byte takes up to 2 microseconds."""
INLINE_CHARACTERS_MAX = 20_000
"""The characters that all stages of analyzers together may process on the event loop for one request."""
INLINE_S_MAX = 0.05
"""The time after which the steps of a request leave the event loop at their next charge or deadline check."""
STEP_S_MAX = 120.0
"""The CPU time after which a step in a thread is interrupted."""
THREADS_MAX = 3
"""The steps that run at a time. Each thread slows the event loop, and a step can take hundreds of megabytes."""
_inline: "ContextVar[WorkBudget | None]" = ContextVar("inline_budget", default=None)


class ThreadRequired(Exception):
    """A step is too costly for the event loop. The caller must repeat it in a thread."""


def charge_inline(characters: float = 0) -> None:
    """Counts work that the size of a request does not show. Raises ThreadRequired, but only within `run_inline`."""
    if (budget := _inline.get()) is not None:
        budget.remaining_characters -= characters
        if budget.remaining_characters < 0 or budget.now_s() > budget.deadline_s:
            budget.remaining_characters = -1
            raise ThreadRequired


def require_thread() -> None:
    """Raises ThreadRequired within `run_inline`."""
    charge_inline(inf)


class _Lane(asyncio.Lock):
    """A lock whose holder also has one of the threads."""

    def __init__(self, threads: asyncio.Semaphore) -> None:
        super().__init__()
        self._threads = threads

    async def acquire(self) -> Literal[True]:
        await super().acquire()
        try:
            return await self._threads.acquire()
        except asyncio.CancelledError:
            super().release()
            raise

    def release(self) -> None:
        self._threads.release()
        super().release()


class WorkThreads(asyncio.Semaphore):
    """The threads of a node's budgets. A request or a lane uses one at a time, so neither can occupy them all."""

    def __init__(self) -> None:
        super().__init__(THREADS_MAX)
        self._lanes = WeakValueDictionary[Hashable, _Lane]()

    def lane(self, key: Hashable) -> asyncio.Lock:
        """Returns the lane in which the steps of several requests take turns, such as those for one index."""
        if (lane := self._lanes.get(key)) is None:
            lane = self._lanes[key] = _Lane(self)
        return lane


class WorkBudget:
    """Runs the first steps of one request on the event loop, and the rest in a thread. A small request never yields."""

    def __init__(self, threads: asyncio.Lock | WorkThreads, now_s: Callable[[], float] = float) -> None:
        """Creates a budget. Requests take turns through `threads`, because each thread slows the event loop."""
        self.now_s = now_s
        self.deadline_s = inf
        self._remaining_s = INLINE_S_MAX
        self._threads = threads
        self._one_thread = asyncio.Lock()
        self._remaining_bytes = INLINE_BYTES_MAX
        self.remaining_characters: float = INLINE_CHARACTERS_MAX

    async def run(
        self,
        step: Callable[[], ResultT],
        definitions: Iterable[object],
        lane: asyncio.Lock | None = None,
        *,
        limit_s: float = STEP_S_MAX,
    ) -> ResultT:
        """Calls a thread-safe, repeatable `step`, whose uncharged work is proportional to the size of `definitions`."""
        for each in definitions:
            if self._remaining_bytes < 0:
                break
            self._remaining_bytes -= len(msgspec.json.encode(each))
        if self._remaining_bytes >= 0:
            with suppress(ThreadRequired):
                return self.run_inline(step)
        return await self.run_in_thread(step, lane, limit_s=limit_s)

    def run_inline(self, step: Callable[[], ResultT]) -> ResultT:
        """Calls `step` on the event loop. Raises ThreadRequired if it charges too much work or takes too long."""
        token = _inline.set(self)
        self.deadline_s = self.now_s() + self._remaining_s
        try:
            return run_interruptibly(partial(run_with_deadline, charge_inline, step), 0, ThreadRequired)
        finally:
            _inline.reset(token)
            self._remaining_s = self.deadline_s - self.now_s()

    async def run_in_thread(
        self, step: Callable[[], ResultT], lane: asyncio.Lock | None = None, *, limit_s: float = STEP_S_MAX
    ) -> ResultT:
        """Calls a thread-safe `step` whose cost is high or unknown. Raises SearchError after `limit_s`.

        `lane` comes from `WorkThreads.lane`.
        """
        limited = partial(run_interruptibly, step, limit_s, partial(timed_out, "the request"))
        async with self._one_thread:
            return await run_exclusively(lane or self._threads, limited)
