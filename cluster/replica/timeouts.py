"""Timeouts for many short waits, with one timer.

Setting and cancelling a timer of the event loop costs about a quarter of a small proposal, and almost none expires.
"""

import asyncio
from collections.abc import Callable, Hashable
from math import inf
from typing import Generic, TypeVar

KeyT = TypeVar("KeyT", bound=Hashable)

SCAN_INTERVAL_S_MIN = 0.01
"""The minimum time between two scans of all waits, and so the time by which a timeout may be late."""


class Timeouts(Generic[KeyT]):
    """Calls `on_timeout(key, timeout_s)` for each key that is not discarded in time."""

    def __init__(self, on_timeout: Callable[[KeyT, float], None]) -> None:
        self._on_timeout = on_timeout
        self._loop = asyncio.get_running_loop()
        self._waits: dict[KeyT, tuple[float, float]] = {}
        """The deadline and the timeout of each key, in seconds."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = inf

    def add(self, key: KeyT, timeout_s: float) -> None:
        deadline_s = self._loop.time() + timeout_s
        self._waits[key] = deadline_s, timeout_s
        if deadline_s < self._timer_due_s:
            self._set_timer(deadline_s)

    def discard(self, key: KeyT) -> None:
        self._waits.pop(key, None)

    def cancel_timer(self) -> None:
        """Cancels the timer, through which the event loop keeps the owner of `on_timeout` in memory."""
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self, due_s: float) -> None:
        self.cancel_timer()
        self._timer_due_s = due_s
        self._timer = self._loop.call_at(due_s, self._expire)

    def _expire(self) -> None:
        now_s = max(self._loop.time(), self._timer_due_s)  # Event loops round timers to a millisecond.
        self._timer = None
        self._timer_due_s = inf
        expired = [(key, timeout_s) for key, (deadline_s, timeout_s) in self._waits.items() if deadline_s <= now_s]
        for key, timeout_s in expired:
            self.discard(key)
            self._on_timeout(key, timeout_s)
        if self._waits:
            next_deadline_s, _ = min(self._waits.values())
            self._set_timer(max(next_deadline_s, now_s + SCAN_INTERVAL_S_MIN))
