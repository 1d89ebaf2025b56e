"""A priority queue of per-key deadlines: a binary heap with lazy deletion.

Rescheduling or removing a key leaves a stale entry in the heap, which is dropped when it reaches the top. The heap is
rebuilt when stale entries outnumber live ones, so memory stays proportional to the live keys. `set` and `remove` are
amortized O(log n), and `next_deadline` is amortized O(1).
"""

from heapq import heapify, heappop, heappush
from typing import Generic, TypeVar

KeyT = TypeVar("KeyT", int, str, bytes)

REBUILD_AT_ENTRIES = 64
"""The heap size above which the heap may be rebuilt to remove stale entries."""


class DeadlineHeap(Generic[KeyT]):
    """Holds at most one deadline per key, in any time unit. Ties are broken by key order."""

    __slots__ = ("_heap", "by_key")

    def __init__(self) -> None:
        self.by_key: dict[KeyT, float] = {}
        self._heap: list[tuple[float, KeyT]] = []

    def __len__(self) -> int:
        return len(self.by_key)

    def __contains__(self, key: KeyT) -> bool:
        return key in self.by_key

    def get(self, key: KeyT) -> float | None:
        return self.by_key.get(key)

    def set(self, key: KeyT, deadline: float) -> None:
        self.by_key[key] = deadline
        heappush(self._heap, (deadline, key))
        if len(self._heap) > REBUILD_AT_ENTRIES and len(self._heap) > 2 * len(self.by_key):
            self._heap = [(time, name) for name, time in self.by_key.items()]
            heapify(self._heap)

    def remove(self, key: KeyT) -> None:
        self.by_key.pop(key, None)

    def clear(self) -> None:
        self.by_key.clear()
        self._heap.clear()

    def next_deadline(self) -> float | None:
        heap = self._heap
        while heap:
            deadline, key = heap[0]
            if self.by_key.get(key) == deadline:
                return deadline
            heappop(heap)
        return None

    def has_due(self, now: float) -> bool:
        """Returns whether a key's deadline is at or before `now`."""
        deadline = self.next_deadline()
        return deadline is not None and deadline <= now

    def pop_due(self, now: float, limit: int) -> list[KeyT]:
        """Removes and returns up to `limit` keys whose deadline is at or before `now`, earliest first."""
        due: list[KeyT] = []
        while len(due) < limit:
            deadline = self.next_deadline()
            if deadline is None or deadline > now:
                break
            _, key = heappop(self._heap)
            del self.by_key[key]
            due.append(key)
        return due
