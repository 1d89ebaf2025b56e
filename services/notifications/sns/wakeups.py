"""Decides when the dispatcher looks at a subscription, so that one that only waits costs no CPU time."""

import asyncio
from collections.abc import Callable, Iterable
from heapq import heappop, heappush

from runtime.pacing import CooperativeYielder
from runtime.tasks import wait_for_event

WAIT_MS_MAX = 1000
"""The longest sleep before the clock is read again, because the clock can be stepped."""
WAKEUP_COST_US = 500
"""The estimated work that a wakeup causes in the next iteration of the event loop."""


class Wakeups:
    """The IDs of the subscriptions that have changed or whose time has come, in that order."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._ready: dict[str, None] = {}
        self._is_changed = asyncio.Event()
        self._times_ms: dict[str, int] = {}
        """The earliest requested time of each subscription."""
        self._heap: list[tuple[int, str]] = []

    @property
    def is_idle(self) -> bool:
        """Whether `run` has taken all calls of `wake`."""
        return not self._ready

    def wake(self, subscription_id: str) -> None:
        self._ready[subscription_id] = None
        self._is_changed.set()

    def wake_at(self, subscription_id: str, time_ms: int) -> None:
        """Wakes a subscription at a time of the wall clock, or earlier if an earlier request is still pending."""
        if time_ms < self._times_ms.get(subscription_id, time_ms + 1):
            self._times_ms[subscription_id] = time_ms
            heappush(self._heap, (time_ms, subscription_id))
            self._is_changed.set()

    async def run(self, first: Iterable[str], handle: Callable[[str], None]) -> None:
        """Calls `handle` for `first` and then for each wakeup, but only a few times in one iteration of the loop."""
        ready = [*first]
        yielder = CooperativeYielder()
        while True:
            for subscription_id in ready:
                handle(subscription_id)
                await yielder.record_work(WAKEUP_COST_US)
            wait_ms = min(WAIT_MS_MAX, self._heap[0][0] - self._now_ms()) if self._heap else None
            await wait_for_event(self._is_changed, wait_ms and wait_ms / 1000)
            self._is_changed.clear()
            ready = [*self._ready]
            now_ms = self._now_ms()
            self._ready.clear()
            while self._heap and self._heap[0][0] <= now_ms:
                time_ms, each = heappop(self._heap)
                if self._times_ms.get(each) == time_ms:
                    del self._times_ms[each]
                    ready.append(each)
