"""Keeps a long edit of the catalog from delaying other changes.

An edit starts under the catalog's lock. If it outlasts its time slice, the lock is released and the edit continues. If
the catalog has changed when it ends, the edit is repeated, and reuses the result of each step whose entries are
unchanged. A committed result is therefore always that of the whole edit on the latest catalog.

Two rules keep other changes on this node from starving a long edit. The entries that its steps have read are reserved
after the first attempt, and the time slice doubles after each attempt that outlasts it, up to SLICE_S_MAX.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias, TypeVar

from services.search.catalog.model import Catalog, is_changed
from services.search.work_budget import WorkBudget

ResultT = TypeVar("ResultT")
Edit: TypeAlias = Callable[[Catalog], Awaitable[None]]

FIRST_SLICE_S = 0.25
SLICE_S_MAX = 2.0
LONG_EDITS_MAX = 2
"""The edits that run outside the lock. Each keeps the results of its steps, which are about as large as its change."""


class EditSteps:
    """Runs the costly steps of one edit, and keeps their results for its later attempts."""

    def __init__(self, budget: WorkBudget) -> None:
        self.budget = budget
        self._results: dict[Hashable, tuple[Mapping[str, object], Any]] = {}

    async def run(
        self, key: Hashable, entries: Mapping[str, object], step: Callable[[], ResultT], definitions: Iterable[object]
    ) -> ResultT:
        """Returns the result of `step`, which may depend only on the request, `key` and the catalog's `entries`."""
        if key in self._results:
            read, earlier = self._results.pop(key)
            if read.keys() == entries.keys() and not any(is_changed(read[name], entries[name]) for name in read):
                self._results[key] = entries, earlier
                return earlier  # type: ignore[no-any-return]  # a key always belongs to the same step
        result = await self.budget.run(step, definitions)
        self._results[key] = entries, result
        return result

    def entry_names(self) -> set[str]:
        """Returns the names of the entries that the steps have read."""
        return {name for entries, _ in self._results.values() for name in entries}

    def clear(self) -> None:
        self._results.clear()


@dataclass(eq=False)
class _Reservation:
    """The entries that other edits may not change until a long edit ends."""

    names: set[str] = field(default_factory=set)
    released: asyncio.Event = field(default_factory=asyncio.Event)


class LongEdits:
    """The edits of one node that have outlasted a time slice."""

    def __init__(self) -> None:
        self.slots = asyncio.Semaphore(LONG_EDITS_MAX)
        self.reservations: list[_Reservation] = []
        """One for each used slot, oldest first. An edit waits only for older ones, so no deadlock is possible."""


class PendingEdit:
    """The attempts of one edit. The caller alternates `attempt` and `wait`, and must call `close`."""

    def __init__(self, edit: Edit, steps: EditSteps, long_edits: LongEdits) -> None:
        self._edit = edit
        self._steps = steps
        self._long_edits = long_edits
        self._slice_s = FIRST_SLICE_S
        self._task: asyncio.Task[Catalog] | None = None
        self._reservation: _Reservation | None = None
        self._blocker: _Reservation | None = None

    async def attempt(self, old: Catalog) -> Catalog | None:
        """Returns an edited copy of `old`, or None if the time slice ends first. Raises the edit's exception."""
        if self._task is None or self._task.result().version != old.version + 1:
            self._task = asyncio.create_task(self._edit_copy(old), name="catalog edit")
            await asyncio.wait([self._task], timeout=self._slice_s)
            if not self._task.done():
                return None
        task, self._task = self._task, None
        return task.result()

    async def _edit_copy(self, old: Catalog) -> Catalog:
        new = Catalog(old.version + 1, dict(old.indexes), dict(old.templates))
        await self._edit(new)
        return new

    def must_wait(self, names: Iterable[str]) -> bool:
        """Returns whether an older long edit has reserved one of the entries that this edit changes."""
        changed = set(names)
        for each in self._long_edits.reservations:
            if each is self._reservation:
                break
            if not changed.isdisjoint(each.names):
                self._blocker = each
                return True
        return False

    async def wait(self) -> None:
        """Waits without the lock until the next attempt can succeed. Raises the edit's exception."""
        if (blocker := self._blocker) is not None:
            self._blocker = None
            if self._reservation is None:
                self._steps.clear()
            await blocker.released.wait()
        elif self._task is not None:
            self._slice_s = min(2 * self._slice_s, SLICE_S_MAX)
            reservation = self._reservation or await self._take_slot()
            if self._task is not None:
                await self._task
                reservation.names = self._steps.entry_names()

    async def _take_slot(self) -> _Reservation:
        if self._long_edits.slots.locked():  # The number of waiting edits has no limit, so they keep no results.
            self._discard_attempt()
            self._steps.clear()
            self._slice_s = FIRST_SLICE_S
        await self._long_edits.slots.acquire()
        self._reservation = _Reservation()
        self._long_edits.reservations.append(self._reservation)
        return self._reservation

    def _discard_attempt(self) -> None:
        task, self._task = self._task, None
        if task is not None and not task.cancel() and not task.cancelled():
            task.exception()  # Nobody else retrieves it.

    def close(self) -> None:
        """Stops the edit, and releases its slot and its entries."""
        self._discard_attempt()
        if self._reservation is not None:
            self._long_edits.reservations.remove(self._reservation)
            self._reservation.released.set()
            self._long_edits.slots.release()
