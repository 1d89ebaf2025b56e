"""Detects that this process did not run for some time, for example between SIGSTOP and SIGCONT."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

CHECK_INTERVAL_S = 0.25
PAUSE_S_MIN = 0.75
"""The time between two checks from which it counts as a pause."""


class PauseDetector:
    """Counts the pauses of the event loop. All watchers share one timer, which runs only while there are any."""

    def __init__(self) -> None:
        self._watchers = 0
        self._pauses = 0
        self._checked_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def watch(self) -> Iterator[Callable[[], bool]]:
        """Yields a function that returns whether the process has been paused since the start of the block."""
        pauses = self._check()
        self._watchers += 1
        try:
            yield lambda: self._check() > pauses
        finally:
            self._watchers -= 1
            if not self._watchers and self._timer is not None:
                self._timer.cancel()

    def _check(self) -> int:
        loop = asyncio.get_running_loop()
        if loop.time() - self._checked_s >= PAUSE_S_MIN:
            self._pauses += 1
        if self._timer is not None:
            self._timer.cancel()
        self._checked_s = loop.time()
        self._timer = loop.call_later(CHECK_INTERVAL_S, self._check)
        return self._pauses
