"""Schedules and runs probes, with one timer for all checks and one task per running probe.

- A check starts at a random offset and then runs at a fixed rate. Checks registered together are therefore spread out,
  and a slow response does not shift later probes.
- Missed probes are skipped: the next one runs at the next scheduled time in the future.
- Probes of one check never overlap: a check has no deadline while it is being probed.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from runtime import Randomness
from runtime.tasks import TaskScope
from services.registry.checks.metrics import CheckCounters
from services.registry.checks.probes.dispatch import ProbeFunction
from services.registry.checks.results import CheckResult
from services.registry.domain import CheckDefinition, Health
from structures.deadline_heap import DeadlineHeap

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _ScheduleEntry:
    interval_s: float
    due_s: float
    """The scheduled time of the next probe, or of the running one."""


class ProbeSchedule:
    """The next probe time of each check, by key. All times are seconds on the same clock. Operations are O(log n)."""

    def __init__(self) -> None:
        self._entries: dict[str, _ScheduleEntry] = {}
        self._heap: DeadlineHeap[str] = DeadlineHeap()

    def add(self, key: str, interval_s: float, first_s: float) -> None:
        """Schedules a probe at `first_s` and every `interval_s` after it, replacing any earlier schedule."""
        assert interval_s > 0
        self._entries[key] = _ScheduleEntry(interval_s, first_s)
        self._heap.set(key, first_s)

    def remove(self, key: str) -> None:
        self._entries.pop(key, None)
        self._heap.remove(key)

    def next_due_s(self) -> float | None:
        """Returns the time of the next probe, or None if there is none."""
        return self._heap.next_deadline()

    def pop_due(self, now_s: float, limit: int) -> list[str]:
        """Removes and returns the keys that are due, oldest first. The caller must call `schedule_next` for each."""
        return self._heap.pop_due(now_s, limit)

    def lateness_s(self, key: str, now_s: float) -> float:
        entry = self._entries.get(key)
        return 0.0 if entry is None else max(0.0, now_s - entry.due_s)

    def schedule_next(self, key: str, now_s: float) -> int:
        """Schedules a check's next probe, and returns the number of intervals missed because the last probe was late or
        slow. Ignores a key that was removed or rescheduled in the meantime.
        """
        entry = self._entries.get(key)
        missed = 0
        if entry is None or key in self._heap:
            return missed
        due_s = entry.due_s + entry.interval_s
        if due_s <= now_s:
            missed = int((now_s - due_s) // entry.interval_s) + 1
            due_s += missed * entry.interval_s
            if due_s <= now_s:  # the sum was rounded down
                due_s += entry.interval_s
        entry.due_s = due_s
        self._heap.set(key, due_s)
        return missed


@dataclass(eq=False)
class Prober:
    """Probes the checks that were added, until they are removed."""

    ask: ProbeFunction
    random: Randomness
    counters: CheckCounters
    on_result: Callable[[str, CheckResult], None]
    probes_max: int
    _schedule: ProbeSchedule = field(default_factory=ProbeSchedule, init=False)
    _definitions: dict[str, CheckDefinition] = field(default_factory=dict, init=False)
    _running: dict[str, asyncio.Task[None]] = field(default_factory=dict, init=False)
    _wake: asyncio.Event = field(default_factory=asyncio.Event, init=False)

    def add(self, key: str, definition: CheckDefinition, first_within_s: float) -> None:
        """Starts probing a health check periodically, first at a random time within `first_within_s` seconds."""
        self.remove(key)
        self._definitions[key] = definition
        first_s = asyncio.get_running_loop().time() + self.random.random() * first_within_s
        self._schedule.add(key, definition.interval_ms / 1000, first_s)
        self._wake.set()

    def remove(self, key: str) -> None:
        """Stops probing a check, and cancels its running probe."""
        if self._definitions.pop(key, None) is not None:
            self._schedule.remove(key)
            task = self._running.pop(key, None)
            if task is not None:
                task.cancel()

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        async with TaskScope("probes") as scope:
            while True:
                free_slots = self.probes_max - len(self._running)
                if free_slots > 0:
                    now_s = loop.time()
                    for key in self._schedule.pop_due(now_s, free_slots):
                        self.counters.lateness.add(self._schedule.lateness_s(key, now_s))
                        self._running[key] = scope.spawn(self._probe(key), name="probe")
                # At the concurrency limit, the next finished probe wakes the loop.
                due_s = self._schedule.next_due_s() if len(self._running) < self.probes_max else None
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(due_s):
                        await self._wake.wait()
                self._wake.clear()

    async def _probe(self, key: str) -> None:
        loop = asyncio.get_running_loop()
        definition = self._definitions.get(key)
        if definition is None:
            return
        began_s = loop.time()
        try:
            try:
                result = await self.ask(definition)
            except Exception:
                # No response from an untrusted target may crash this process, even through an unforeseen error.
                log.exception("a probe failed", extra={"check": definition.id, "target": definition.target})
                self.counters.probe_faults += 1
                result = CheckResult(Health.CRITICAL, "the probe failed with an internal error of the registry")
        finally:
            # `remove` and `add` discard a running probe, whose result is then ignored.
            is_current = self._running.get(key) is asyncio.current_task()
            if is_current:
                del self._running[key]
                self.counters.probes_skipped += self._schedule.schedule_next(key, loop.time())
            self._wake.set()
        if is_current:
            self.counters.record_probe(definition.kind, result.health, loop.time() - began_s)
            self.on_result(key, result)
