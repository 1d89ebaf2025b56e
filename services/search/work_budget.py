"""Keeps the long steps of a request, such as building a mapping or analyzing a document, off the event loop.

A step starts on the event loop, because most steps are shorter than the switch to a thread. If it uses up the time
slice of its request, it is abandoned and repeated in a thread. A step must therefore be repeatable and thread-safe.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import TypeVar

import msgspec

from runtime.real.interrupts import run_interruptibly
from runtime.tasks import run_exclusively
from services.search.engine.deadline import run_with_deadline, timed_out

ResultT = TypeVar("ResultT")

INLINE_BYTES_MAX = 16 << 10
"""The size of the input that one request may process on the event loop. A byte takes up to 2 microseconds."""
INLINE_S_MAX = 0.05
"""The time slice on the event loop that all steps of one request share."""
STEP_S_MAX = 120.0
"""The CPU time after which a step in a thread is interrupted."""
THREADS_MAX = 3
"""The steps that run in threads at a time. Each slows the event loop, and can take hundreds of megabytes."""
_is_inline = ContextVar("is_inline", default=False)


class ThreadRequired(Exception):
    """A step is too long for the event loop. The caller must repeat it in a thread."""


def require_thread() -> None:
    """Raises ThreadRequired within `run_inline`. It precedes a native call that may be long."""
    if _is_inline.get():
        raise ThreadRequired


class WorkThreads(asyncio.Semaphore):
    """The threads that all requests of a node share."""

    def __init__(self) -> None:
        super().__init__(THREADS_MAX)


class WorkBudget:
    """Runs the first steps of one request on the event loop, and the rest in a thread. A small request never yields."""

    def __init__(self, threads: asyncio.Semaphore, now_s: Callable[[], float]) -> None:
        self._threads = threads
        self._now_s = now_s
        self._remaining_s = INLINE_S_MAX
        self._remaining_bytes = INLINE_BYTES_MAX

    async def run(self, step: Callable[[], ResultT], definitions: Iterable[object]) -> ResultT:
        """Calls `step`, which processes the JSON values in `definitions`. If they are large, it starts in a thread."""
        for definition in definitions:
            if self._remaining_bytes < 0:
                break
            self._remaining_bytes -= len(msgspec.json.encode(definition))
        if self._remaining_bytes >= 0:
            with suppress(ThreadRequired):
                return self.run_inline(step)
        return await self.run_in_thread(step)

    def run_inline(self, step: Callable[[], ResultT]) -> ResultT:
        """Calls `step` on the event loop. Raises ThreadRequired at its first deadline check after the time slice."""
        deadline_s = self._now_s() + self._remaining_s

        def check() -> None:
            if self._now_s() > deadline_s:
                raise ThreadRequired

        token = _is_inline.set(True)
        try:
            return run_interruptibly(partial(run_with_deadline, check, step), 0, ThreadRequired)
        finally:
            _is_inline.reset(token)
            self._remaining_s = deadline_s - self._now_s()

    async def run_in_thread(self, step: Callable[[], ResultT]) -> ResultT:
        """Calls `step` in a thread. Raises SearchError after `STEP_S_MAX`."""
        limited_step = partial(run_interruptibly, step, STEP_S_MAX, partial(timed_out, "the request"))
        return await run_exclusively(self._threads, limited_step)
