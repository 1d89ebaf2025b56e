"""The runs that an advance of the clock has made due. They start as if they were on time, however long that takes."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from runtime.clock_offset import ClockOffset
from services.scheduler.state import SchedulerState
from services.scheduler.timing import NEVER

RUNS_PER_ADVANCE_MAX = 100
"""The runs of one schedule that an advance adds. The schedule's policy for missed runs applies to further ones."""


class AdvancePlan:
    """The planned runs of all schedules, during one term as leader."""

    def __init__(self, state: SchedulerState, offset: ClockOffset, now_ms: Callable[[], int]) -> None:
        self._state = state
        self._offset = offset
        self._now_ms = now_ms
        self._planned_offset_s = offset.offset_s
        self._last_due_ms: dict[str, int] = {}
        """The due time of each schedule's last planned run."""
        self._capped: set[str] = set()
        self._lock = asyncio.Lock()

    async def update(self) -> None:
        """Plans the runs of the advances since the last call."""
        async with self._lock:
            while (offset_s := self._offset.offset_s) != self._planned_offset_s:
                await self._plan_due_schedules(self._now_ms())
                self._planned_offset_s = offset_s

    async def _plan_due_schedules(self, now_ms: int) -> None:
        previous = self._last_due_ms
        self._last_due_ms = {}
        due_names = [name for name, cursor in self._state.cursors.items() if NEVER < cursor.due_ms <= now_ms]
        for name in due_names:
            with suppress(ValueError):  # The dispatcher reports a missing time zone.
                self._plan_schedule(name, previous.get(name, NEVER), now_ms)
            await asyncio.sleep(0)

    def _plan_schedule(self, name: str, planned_ms: int, now_ms: int) -> None:
        """Adds runs after `planned_ms`, which is the last due time that an earlier advance has planned."""
        schedule = self._state.schedule(name)
        if schedule is None:
            return
        due_ms = self._state.cursors[name].due_ms
        if due_ms <= planned_ms:
            due_ms = schedule.due_after(planned_ms, due_ms)
        self._last_due_ms[name] = planned_ms
        for _ in range(RUNS_PER_ADVANCE_MAX):
            if not NEVER < due_ms <= now_ms:
                return
            self._last_due_ms[name] = due_ms
            due_ms = schedule.due_after(due_ms, due_ms)
        if NEVER < due_ms <= now_ms and schedule.missed != "all":
            self._capped.add(name)

    def includes_next_run(self, name: str) -> bool:
        return self._state.cursors[name].due_ms <= self._last_due_ms.get(name, NEVER)

    def must_wait(self, name: str) -> bool:
        """Returns whether a planned run would be skipped now, because the previous one has not finished."""
        would_be_skipped = self._state.cursors[name].overlap == "skip" and name in self._state.pending
        return would_be_skipped and self.includes_next_run(name)

    def take_capped(self) -> list[str]:
        """Returns and forgets the schedules that had more due runs than were planned."""
        capped = sorted(self._capped)
        self._capped.clear()
        return capped
