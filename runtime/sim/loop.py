"""The virtual-time event loop.

Invariants:

- Virtual time advances only when nothing is ready, and then jumps to the next timer.
- A host's plain callbacks run in the order in which they became ready; see `runtime.sim.scheduler`.
- A callback belongs to the incarnation that registered it. An ended incarnation's callbacks never run, and a paused
  one's are deferred.
- No real clock, entropy, thread, socket or process is used. The cyclic garbage collector runs only at fixed steps,
  because the finalizers of async generators and tasks have side effects.

Each host sees loop time through its own clock, with its own origin and drift, and its timers follow that clock.
"""

import asyncio
import contextvars
import gc
import heapq
import math
import random
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from typing import Any, Final, TypeVar, TypeVarTuple

from runtime.sim.base_loop import BaseLoop
from runtime.sim.errors import Deadlock, HostCrashed, LimitReached
from runtime.sim.incarnation import (
    OWNER,
    Incarnation,
    NetworkHost,
    SimFuture,
    SimHandle,
    SimTask,
    describe_waiting_tasks,
    new_handle,
)
from runtime.sim.scheduler import Schedule, make_scheduler
from runtime.sim.trace import Trace

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

STEPS_AT_ONE_TIME_MAX = 1_000_000
"""Maximum steps without advancing virtual time before the run counts as a livelock."""
COLLECT_EVERY_STEPS = 20_000
"""Steps between garbage collections. Automatic collection is disabled."""
TIMERS_CANCELLED_MIN = 128
"""Cancelled timers are purged when there are at least this many and they make up over half of the heap."""
EXECUTOR_DELAY_S_MEAN = 0.0005
"""The mean simulated duration in seconds of an executor job that is randomly chosen to be delayed."""
_DEADLINE: Final = 0
_HANDLE: Final = 2
"""The indexes into an entry of the timer heap, which is a plain tuple for speed."""


class SimLoop(BaseLoop):
    """Runs the callbacks, tasks and timers of all hosts in one thread. Normally created by `World`."""

    def __init__(
        self,
        source: random.Random,
        *,
        schedule: Schedule = Schedule.FIFO,
        steps_max: int = 50_000_000,
        virtual_s_max: float = math.inf,
        trace: Trace | None = None,
    ) -> None:
        super().__init__()
        self.identities = 0
        """The last sequence number given to a callback, task or hashed future."""
        self.trace = trace if trace is not None else Trace(record=False)
        self.steps = 0
        self.steps_max = steps_max
        self.virtual_s_max = virtual_s_max
        self.virtual_s = 0.0
        """Simulated seconds since the start of the run. Each host's clock, and the world's, is derived from it."""
        self.world = Incarnation("world", 0, None)
        # As in trio, a random clock origin immediately exposes code that mixes two clocks.
        self.world.offset_s = source.uniform(1e3, 1e5)
        self.incarnations = [self.world]
        """All incarnations of the run in start order, including ended ones."""
        self._random = source
        self._scheduler = make_scheduler(schedule, source)
        self._timers: list[tuple[float, int, SimHandle]] = []
        """A heap of (virtual deadline, sequence number, handle). Cancelled timers are removed lazily."""
        self._timers_cancelled = 0
        self.current = self.world
        """The simulated process whose callback is running."""
        self._stopping = False
        self._running = False
        self._closed = False
        self._asyncgen_owners: dict[int, Incarnation] = {}

    # Time

    def time(self) -> float:
        """Returns the loop time on the calling host's clock, in seconds."""
        owner = self.current
        return self.virtual_s * owner.rate + owner.offset_s

    # Callbacks

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> SimHandle:
        # A task's step is a method of the task, and belongs to the task's owner. Other callbacks follow their context.
        bound = getattr(callback, "__self__", None)
        if bound.__class__ is SimTask:
            owner: Incarnation = bound.owner
            task: int = bound.identity
            if context is None:
                context = contextvars.copy_context()
        else:
            task = 0
            if context is None:
                owner = OWNER.get(self.world)
                context = contextvars.copy_context()
            else:
                owner = context.get(OWNER, self.world)
        handle = new_handle(callback, args, context, self, owner, task)
        if owner.running:
            self._scheduler.add(handle)
        elif owner.paused:
            owner.parked.append(handle)
        return handle

    # The simulator is single-threaded.
    call_soon_threadsafe = call_soon

    def call_later(
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> SimHandle:
        """Runs `callback` after `delay` seconds of the calling host's clock."""
        owner = self.current
        now_s = self.virtual_s * owner.rate + owner.offset_s  # `time()`, inlined.
        return self._add_host_timer(now_s + delay, callback, args, context)

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> SimHandle:
        """Runs `callback` when the calling host's clock reaches `when`."""
        return self._add_host_timer(when, callback, args, context)

    def _add_host_timer(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: contextvars.Context | None
    ) -> SimHandle:
        owner = self.current
        rate = owner.rate
        offset = owner.offset_s
        virtual_s = (when - offset) / rate
        if not virtual_s > self.virtual_s:  # Unlike `<=`, this also covers NaN.
            virtual_s = self.virtual_s
        # Rounding must not fire a timer before its host's clock reaches `when`.
        while virtual_s * rate + offset < when:
            virtual_s = math.nextafter(virtual_s, math.inf)
        if context is None:
            context = contextvars.copy_context()
        handle = self.add_timer(virtual_s, callback, args, context)
        handle._when = when
        return handle

    def call_at_virtual(
        self,
        virtual_s: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: contextvars.Context | None = None,
    ) -> SimHandle:
        """Runs `callback` at a virtual time, independent of the hosts' clocks."""
        if context is None:
            context = contextvars.copy_context()
        return self.add_timer(virtual_s, callback, args, context)

    def add_timer(
        self, virtual_s: float, callback: Callable[..., object], args: tuple[Any, ...], context: contextvars.Context
    ) -> SimHandle:
        """Implements `call_at_virtual` with positional arguments only, which is faster for frequent callers."""
        handle = new_handle(callback, args, context, self, context.get(OWNER, self.world), 0)
        handle._scheduled = True
        heapq.heappush(self._timers, (virtual_s, handle.identity, handle))
        return handle

    def on_timer_cancelled(self) -> None:
        self._timers_cancelled += 1
        if self._timers_cancelled >= TIMERS_CANCELLED_MIN and self._timers_cancelled * 2 > len(self._timers):
            self._timers = [timer for timer in self._timers if not timer[_HANDLE]._cancelled]
            heapq.heapify(self._timers)
            self._timers_cancelled = 0

    # Tasks and futures

    def create_future(self) -> SimFuture[Any]:
        future: SimFuture[Any] = SimFuture(loop=self)
        future.owner = self.current
        return future

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: contextvars.Context | None = None,
        **_: object,
    ) -> SimTask[T]:
        """Creates a task with a deterministic hash, owned by the simulated process of its `context`."""
        if context is None:
            context = contextvars.copy_context()
        owner = context.get(OWNER, self.world)
        if not owner.alive:
            coro.close()
            raise RuntimeError(f"{owner.name} has ended and cannot start tasks")
        return SimTask(coro, self, str(name) if name is not None else None, context, owner)

    def run_in_executor(self, executor: object, func: Callable[[*Ts], T], *args: *Ts) -> "asyncio.Future[T]":
        """Runs `func` on the loop thread, either soon or after a seeded delay."""
        future: SimFuture[T] = self.create_future()
        if self._random.random() < 0.5:
            self.call_soon(_run_inline, future, func, args)
        else:
            delay_s = self._random.expovariate(1 / EXECUTOR_DELAY_S_MEAN)
            self.call_at_virtual(self.virtual_s + delay_s, _run_inline, future, func, args)
        return future

    # Hosts

    def add_incarnation(self, name: str, host: NetworkHost) -> Incarnation:
        incarnation = Incarnation(name, len(self.incarnations), host)
        self.incarnations.append(incarnation)
        return incarnation

    def pause(self, incarnation: Incarnation) -> None:
        """Suspends a simulated process. Its callbacks and due timers are deferred."""
        incarnation.paused = True
        incarnation.running = False

    def resume(self, incarnation: Incarnation) -> None:
        """Resumes a paused simulated process. Its deferred callbacks become ready in order."""
        if incarnation.alive and incarnation.paused:
            incarnation.paused = False
            incarnation.running = True
            parked, incarnation.parked = incarnation.parked, []
            for handle in parked:
                self._scheduler.add(handle)

    def end_incarnation(self, incarnation: Incarnation) -> None:
        """Ends a simulated process and unwinds its coroutines. None of its callbacks run afterwards."""
        incarnation.alive = incarnation.running = incarnation.paused = False
        incarnation.parked.clear()
        previous_incarnation = self.current
        self.current = incarnation
        previous_loop = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            for task in list(incarnation.tasks):
                incarnation.context.copy().run(task.kill)
        finally:
            self.current = previous_incarnation
            asyncio._set_running_loop(previous_loop)

    # Running

    def run_until_complete(self, future: Generator[Any, None, T] | Awaitable[T]) -> T:
        """Runs until the future is done, and returns its result.

        Raises the future's exception, Deadlock, LimitReached or the first unhandled error.
        """
        if isinstance(future, asyncio.Future):
            main: asyncio.Future[T] = future
        else:
            coroutine = future if isinstance(future, Coroutine) else _as_coroutine(future)
            main = self.create_task(coroutine, name="main")
        main.add_done_callback(self._on_main_done)
        self.run_forever()
        if self.failure is not None:
            raise self.failure
        return main.result()

    def run_forever(self) -> None:
        if self._running or self._closed:
            raise RuntimeError("the loop is already running or is closed")
        self._running = True
        self._stopping = False
        asyncgen_hooks = sys.get_asyncgen_hooks()
        collecting = gc.isenabled()
        gc.disable()
        sys.set_asyncgen_hooks(firstiter=self._asyncgen_firstiter_hook, finalizer=self._asyncgen_finalizer_hook)
        previous = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            self._run_steps()
        finally:
            asyncio._set_running_loop(previous)
            sys.set_asyncgen_hooks(*asyncgen_hooks)
            if collecting:
                gc.enable()
            self._running = False

    def _run_steps(self) -> None:
        pop_ready = self._scheduler.pop
        trace = self.trace
        recorded = trace.recorded
        steps_at_time_advance = self.steps
        while not self._stopping:
            handle = pop_ready()
            if handle is None:
                self._advance_time()
                steps_at_time_advance = self.steps
                continue
            owner = handle.owner
            if handle._cancelled:
                continue
            if not owner.running:
                if owner.paused:
                    owner.parked.append(handle)
                continue
            steps = self.steps + 1
            self.steps = steps
            self.current = owner
            trace.value = hash((trace.value, handle.identity, handle.task, owner.index, self.virtual_s))
            if recorded is not None:
                recorded.append(
                    f"{self.virtual_s:.9f} {owner.name} {handle.identity} {handle.describe()} [{trace.hex()}]"
                )
            try:
                # Unpacking arguments is slow, and most callbacks have at most one.
                args = handle._args
                if not args:
                    handle._context.run(handle._callback)
                elif len(args) == 1:
                    handle._context.run(handle._callback, args[0])
                else:
                    handle._context.run(handle._callback, *args)
            except (SystemExit, KeyboardInterrupt):
                raise
            except HostCrashed:
                # A plain callback crashed its own host (see test_host.py). A task would store the exception instead.
                assert not owner.alive
            except Exception as error:  # noqa: BLE001  # reported, as the loop's contract asks
                self.call_exception_handler(
                    {"message": f"error in {handle!r}", "exception": error, "handle": handle, "owner": owner}
                )
            if steps % COLLECT_EVERY_STEPS == 0:
                self._check_limits(steps, steps_at_time_advance)
        self.current = self.world

    def _advance_time(self) -> None:
        """Advances virtual time to the next timer, and makes all timers due at that time ready."""
        timers = self._timers
        while timers and timers[0][_HANDLE]._cancelled:
            heapq.heappop(timers)
            self._timers_cancelled -= 1
        if not timers:
            raise Deadlock(f"nothing is ready and no timer is set\n{self.describe_waiting_tasks()}")
        virtual_s = timers[0][_DEADLINE]
        if virtual_s > self.virtual_s_max:
            raise LimitReached(
                f"exceeded the limit of {self.virtual_s_max} virtual seconds\n{self.describe_waiting_tasks()}"
            )
        self.virtual_s = virtual_s
        while True:
            _, _, handle = heapq.heappop(timers)
            handle._scheduled = False
            owner = handle.owner
            if handle._cancelled:
                self._timers_cancelled -= 1
            elif owner.running:
                self._scheduler.add(handle)
            elif owner.paused:
                owner.parked.append(handle)
            if not timers or timers[0][_DEADLINE] > virtual_s:
                return

    def _check_limits(self, steps: int, steps_at_time_advance: int) -> None:
        gc.collect()
        if steps >= self.steps_max:
            raise LimitReached(f"exceeded the limit of {steps} steps\n{self.describe_waiting_tasks()}")
        steps_at_one_time = steps - steps_at_time_advance
        if steps_at_one_time > STEPS_AT_ONE_TIME_MAX:
            raise LimitReached(f"{steps_at_one_time} steps without time moving\n{self.describe_waiting_tasks()}")

    def describe_waiting_tasks(self) -> str:
        return describe_waiting_tasks(self.incarnations)

    def _on_main_done(self, _: object) -> None:
        self._stopping = True

    def stop(self) -> None:
        self._stopping = True

    def is_running(self) -> bool:
        return self._running

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        """Closes the loop: ends every simulated process, and then the world's own incarnation."""
        if self._running:
            raise RuntimeError("cannot close a running loop")
        for incarnation in reversed(self.incarnations):
            self.end_incarnation(incarnation)
        # A scenario's `finally` block can boot a host while it is unwound.
        for incarnation in self.incarnations:
            if incarnation.alive:
                self.end_incarnation(incarnation)
        self._timers.clear()
        self._closed = True

    # Async generators

    def _asyncgen_firstiter_hook(self, generator: AsyncGenerator[Any, Any]) -> None:
        # Keying by address is safe: the dict is never iterated, and a reused address overwrites a stale entry.
        self._asyncgen_owners[id(generator)] = self.current

    def _asyncgen_finalizer_hook(self, generator: AsyncGenerator[Any, Any]) -> None:
        owner = self._asyncgen_owners.pop(id(generator), self.current)
        if owner.alive and not self._closed:
            work = generator.aclose()
            owner.context.copy().run(self.create_task, _await_aclose(work), name="aclose")


def _run_inline(future: "asyncio.Future[T]", function: Callable[[*Ts], T], arguments: tuple[*Ts]) -> None:
    if future.cancelled():
        return
    try:
        future.set_result(function(*arguments))
    except Exception as error:  # noqa: BLE001  # the caller's to handle, by the future
        future.set_exception(error)


async def _as_coroutine(awaitable: Awaitable[T] | Generator[Any, None, T]) -> T:
    assert isinstance(awaitable, Awaitable)
    return await awaitable


async def _await_aclose(work: Awaitable[Any]) -> None:
    await work
