"""The time by which `orrery clock advance` has moved a process's data ahead of the host's clocks.

`Runtime.clock` and the event loop always keep real time. A service opts in where its clients' data expires:

    clock = offset.shift_wall(runtime.clock)              # stamps the data, and decides what has expired
    offset.on_advance(Stage.EXPIRY, self.catch_up)        # does the work that would wait for a timer

Decision: docs/decisions/0210-clock-offset.md.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto

from runtime.runtime import Clock

POLL_S = 0.001
DELIVERY_WAIT_S_MAX = 5.0
"""The longest wait for a delivery. Its target may be full, or may be the program that waits for the advance."""


@dataclass(slots=True)
class Unfinished:
    """The work that was due in an advance, and has not been done. Each item is a name such as `schedule report`."""

    pending: list[str] = field(default_factory=list)
    """The work that continues after the advance has returned."""
    capped: list[str] = field(default_factory=list)
    """The work of which a limit has left out a part."""
    real_time: dict[str, str] = field(default_factory=dict)
    """The uses of time that could have moved but have not, with the reason, by service."""


Handler = Callable[[], Awaitable[Unfinished | None]]
Store = Callable[[float], Awaitable[None]]


_NODE: ContextVar[str] = ContextVar("clock node", default="")


class Stage(Enum):
    """The steps of an advance, in order. The handlers of one stage run concurrently."""

    BEFORE = auto()
    """Starts the timeouts of recent requests, before the clock moves."""
    EXPIRY = auto()
    """Expires the service's own data."""
    CONSEQUENCES = auto()
    """Acts on the leases that have expired in kv, and sends what is due to queues and topics."""
    FAN_OUT = auto()
    """Delivers the messages of topics to their subscriptions."""


@dataclass(frozen=True, slots=True)
class _ShiftedClock:
    wall_s: Callable[[], float]
    monotonic_s: Callable[[], float]


class ClockOffset:
    """The offset that all services of one operating system process share."""

    def __init__(self, *, is_adjustable: bool = False) -> None:
        self.is_adjustable = is_adjustable
        """If false, the offset is always 0, and a shifted clock is the original one."""
        self.offset_s = 0.0
        """It is stored before it takes effect. Only the restore of a checkpoint decreases it."""
        self.move_count = 0
        """The number of advances and rewinds."""
        self.step_s = 0.0
        """The size of the advance whose work is in progress, or 0."""
        self._handlers: list[tuple[str, Stage, Handler]] = []
        self._stores: list[tuple[str, Store]] = []
        """Each handler and store follows the name of the node that has added it."""
        self._lock = asyncio.Lock()

    def shift(self, clock: Clock) -> Clock:
        """Returns a clock whose two readings include the offset."""
        return self.shift_monotonic(self.shift_wall(clock))

    def shift_wall(self, clock: Clock) -> Clock:
        """Returns a clock whose wall time includes the offset. Durations remain real."""
        if not self.is_adjustable:
            return clock
        return _ShiftedClock(self._add_offset(clock.wall_s), clock.monotonic_s)

    def shift_monotonic(self, clock: Clock) -> Clock:
        """Returns a clock whose durations include each advance. Its wall time remains real."""
        if not self.is_adjustable:
            return clock
        return _ShiftedClock(clock.wall_s, self._add_offset(clock.monotonic_s))

    def _add_offset(self, read_s: Callable[[], float]) -> Callable[[], float]:
        return lambda: read_s() + self.offset_s

    def on_advance(self, stage: Stage, handler: Handler) -> None:
        """Adds a handler, which must do the work that is due, and return what it has not done."""
        self._handlers.append((_NODE.get(), stage, handler))

    def enter_node(self, node: str) -> None:
        """Removes a node's handlers and stores. Those that the current task and its children add belong to it."""
        _NODE.set(node)
        self._handlers = [entry for entry in self._handlers if entry[0] != node]
        self._stores = [entry for entry in self._stores if entry[0] != node]

    async def add_store(self, stored_s: float, store: Store) -> None:
        """Adds a durable copy of the offset, which now has `stored_s`. All copies get the largest value."""
        async with self._lock:
            if stored_s > self.offset_s:
                await self._set(stored_s)
            elif stored_s < self.offset_s:
                await store(self.offset_s)
            self._stores.append((_NODE.get(), store))

    async def rewind(self, offset_s: float) -> None:
        """Returns to the offset of a checkpoint, without running handlers. Raises the errors of the stores."""
        async with self._lock:
            if offset_s != self.offset_s:
                await self._set(offset_s)

    async def advance(self, seconds: float) -> Unfinished:
        """Moves the clock forward, and runs the handlers. Raises the errors of the stores and of the handlers."""
        assert self.is_adjustable
        assert seconds >= 0
        async with self._lock:
            await self._run(Stage.BEFORE)
            await self._set(self.offset_s + seconds)
            self.step_s = seconds
            unfinished = Unfinished()
            try:
                for stage in (Stage.EXPIRY, Stage.CONSEQUENCES, Stage.FAN_OUT):
                    for result in await self._run(stage):
                        unfinished.pending += result.pending
                        unfinished.capped += result.capped
                        unfinished.real_time |= result.real_time
            finally:
                self.step_s = 0.0
            return unfinished

    async def _set(self, offset_s: float) -> None:
        await asyncio.gather(*(store(offset_s) for _, store in self._stores))
        if offset_s != self.offset_s:
            self.move_count += 1
        self.offset_s = offset_s

    async def _run(self, stage: Stage) -> list[Unfinished]:
        handlers = [handler for _, its_stage, handler in self._handlers if its_stage is stage]
        results = await asyncio.gather(*(handler() for handler in handlers))
        return [result for result in results if result is not None]


async def wait_until(condition: Callable[[], bool]) -> None:
    """Waits in a handler until the service's own tasks have done the work."""
    while not condition():  # noqa: ASYNC110 - the tasks have no events for it, and an advance is rare
        await asyncio.sleep(POLL_S)


async def wait_until_delivered(condition: Callable[[], bool]) -> None:
    """Waits like `wait_until`, but at most for DELIVERY_WAIT_S_MAX."""
    with suppress(TimeoutError):
        async with asyncio.timeout(DELIVERY_WAIT_S_MAX):
            await wait_until(condition)
