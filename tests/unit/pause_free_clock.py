"""A monotonic clock that does not count the time during which the test process is paused.

Most asynchronous tests run a client and a server on one event loop, often with timeouts of less than a second. A long
garbage collection or a busy machine stops both sides, and the timeouts would then expire together. This clock advances
by at most `STEP_S_MAX` between two readings, so a timeout expires only after the loop has had many chances to run.

The wall clock, other processes, and libraries with their own timers (grpcio, uvloop) still observe the pauses.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from runtime import timers
from runtime.real import SystemClock

STEP_S_MAX = 0.01
READ_INTERVAL_S = STEP_S_MAX / 2
"""The interval at which an idle event loop reads the clock, so that waiting is not mistaken for a pause."""


class PauseFreeClock:
    """Follows `source`, except that it omits the part of each interval between readings that exceeds `STEP_S_MAX`."""

    def __init__(self, source: Callable[[], float]) -> None:
        self._source = source
        self._thread = threading.get_ident()
        now_s = source()
        self._last = now_s, now_s
        """The source's value and this clock's value at the last reading by the thread that created the clock."""

    def monotonic_s(self) -> float:
        # There is a single writer instead of a lock, because signal handlers also read the clock.
        source_s, value_s = self._last
        now_s = self._source()
        value_s += min(now_s - source_s, STEP_S_MAX)
        if threading.get_ident() == self._thread:
            self._last = now_s, value_s
        return value_s


@contextmanager
def pause_free_time() -> Iterator[None]:
    """Makes the running event loop and `SystemClock` use a `PauseFreeClock` while the block runs."""
    loop = asyncio.get_running_loop()
    clock = PauseFreeClock(time.monotonic)

    def read_periodically() -> None:
        nonlocal timer
        timer = loop.call_later(READ_INTERVAL_S, read_periodically)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic", clock.monotonic_s)
        patch.setattr(SystemClock, "monotonic_s", staticmethod(clock.monotonic_s))
        # Aligned timers count from the start of the block. Otherwise they would interrupt a short test at random.
        patch.setattr(timers, "_phase_s", loop.time())
        timer = loop.call_later(READ_INTERVAL_S, read_periodically)
        try:
            yield
        finally:
            timer.cancel()
