"""Schedulers that choose the next ready callback.

asyncio guarantees that callbacks run in registration order, and protocols and transports rely on that. It also runs
task steps in that order, but code that relies on this breaks as soon as a packet arrives slightly later. Ready work is
therefore divided into lanes. All plain callbacks of a host (`call_soon`, due timers, transports) form one FIFO lane,
and each task is its own lane. The schedule chooses the next lane:

- FIFO: in the order of becoming ready, as in uvloop. This is the usual behavior in production.
- RANDOM: each lane is equally likely.
- PRIORITY: each lane gets a random priority, which is occasionally redrawn, and the highest runs. This can starve a
  task for a long time, which is rare under RANDOM (Burckhardt et al., "A Randomized Scheduler with Probabilistic
  Guarantees of Finding Bugs", ASPLOS 2010).
"""

import heapq
import random
from collections import deque
from enum import Enum
from typing import Protocol

from runtime.sim.incarnation import Incarnation, SimHandle

REDRAW_PROBABILITY = 1 / 16
"""The probability that a task or callback queue gets a new priority after it runs under PRIORITY scheduling. It keeps a
spinning task from running forever.
"""


class Schedule(Enum):
    """The policy for choosing which ready task or host callback queue runs next."""

    FIFO = "fifo"
    RANDOM = "random"
    PRIORITY = "priority"


class Scheduler(Protocol):
    """The event loop's queue of ready callbacks, which decides the order in which they run."""

    def add(self, handle: SimHandle) -> None:
        """Adds a callback handle to those that are ready to run."""

    def pop(self) -> SimHandle | None:
        """Removes and returns the next callback to run, or returns None if no callback is ready."""


def make_scheduler(schedule: Schedule, source: random.Random) -> Scheduler:
    """Returns a scheduler for `schedule` that takes its randomness from `source`."""
    if schedule is Schedule.FIFO:
        return FifoScheduler()
    return RandomScheduler(source) if schedule is Schedule.RANDOM else PriorityScheduler(source)


class FifoScheduler:
    """A scheduler that runs ready callbacks in the order in which they were scheduled."""

    def __init__(self) -> None:
        self._ready: deque[SimHandle] = deque()
        self.add = self._ready.append

    def pop(self) -> SimHandle | None:
        return self._ready.popleft() if self._ready else None


class RandomScheduler:
    """Runs a uniformly random lane (a task, or a host's callback queue). `add` and `pop` are O(1)."""

    def __init__(self, source: random.Random) -> None:
        self._lanes: list[SimHandle | deque[SimHandle]] = []
        """The lanes that have ready work: a task's next step, or a host's nonempty callback queue."""
        self._random = source.random

    def add(self, handle: SimHandle) -> None:
        if handle.task:
            self._lanes.append(handle)
            return
        lane = handle.owner.lane
        if not lane:
            self._lanes.append(lane)
        lane.append(handle)

    def pop(self) -> SimHandle | None:
        lanes = self._lanes
        if not lanes:
            return None
        index = int(self._random() * len(lanes)) if len(lanes) > 1 else 0
        chosen = lanes[index]
        if isinstance(chosen, SimHandle):
            handle = chosen
        else:
            handle = chosen.popleft()
            if chosen:
                return handle
        # The lane is now empty. Moving the last lane into its place removes it in constant time.
        last = lanes.pop()
        if index < len(lanes):
            lanes[index] = last
        return handle


class PriorityScheduler:
    """Runs the highest-priority lane (a task, or a host's callback queue), in O(log lanes)."""

    def __init__(self, source: random.Random) -> None:
        self._lanes: list[tuple[float, int, SimHandle | deque[SimHandle], Incarnation | None]] = []
        """A heap of (priority, sequence number, lane, owner). The owner is None for a task. Lower values run first."""
        self._random = source.random
        self._count = 0
        self._priorities: dict[int, float] = {}
        """The priority of each lane. The key is a task's number, or the negated index of a queue's incarnation."""

    def add(self, handle: SimHandle) -> None:
        if handle.task:
            self._push(handle.task, handle, None)
            return
        owner = handle.owner
        lane = owner.lane
        lane.append(handle)
        if len(lane) == 1:
            self._push(-owner.index, lane, owner)

    def pop(self) -> SimHandle | None:
        if not self._lanes:
            return None
        _, _, chosen, owner = heapq.heappop(self._lanes)
        if owner is None:
            assert isinstance(chosen, SimHandle)
            return chosen
        assert isinstance(chosen, deque)
        handle = chosen.popleft()
        if chosen:
            self._push(-owner.index, chosen, owner)
        return handle

    def _push(self, key: int, lane: SimHandle | deque[SimHandle], owner: Incarnation | None) -> None:
        # Entries of finished tasks are never removed. They are small, and task numbers are never reused.
        priority = self._priorities.get(key)
        if priority is None or self._random() < REDRAW_PROBABILITY:
            priority = self._random()
            self._priorities[key] = priority
        self._count += 1
        heapq.heappush(self._lanes, (priority, self._count, lane, owner))
