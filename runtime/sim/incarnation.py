"""One incarnation of a host, and the callbacks, futures and tasks that it owns.

asyncio and its users keep tasks and futures in sets. By default they hash by address, so iteration order would differ
between processes and a seed would not be reproducible. Here they hash by sequence number. (String hashes also differ.
The code under test must allow for that, and the determinism tests check it with several PYTHONHASHSEED values.)
"""

import asyncio
import contextlib
import contextvars
import errno
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any, Protocol, TypeVar, cast

from runtime.sim.errors import HostCrashed, HostDown

T = TypeVar("T")

EPHEMERAL_PORT_MIN = 32_768
EPHEMERAL_PORT_MAX = 60_999
FRAMES_MAX = 12
"""Maximum stack frames shown per waiting task, counted from the innermost."""
TASKS_MAX = 100
TASKS_SWEEP_MIN = 64
"""Minimum size of the task table before finished tasks are swept from it."""
UNWINDINGS_MAX = 100
"""Maximum awaits in `finally` blocks that are interrupted when a coroutine is killed."""


class NetworkHost:
    """The state of a simulated host that the simulated network needs."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.address = ""
        self.powered = True
        """Whether the host is powered on. It is False from a crash until the next boot."""
        self.refuses = False
        """Whether connections to the powered-off host fail with EHOSTUNREACH instead of timing out."""
        self.listeners: dict[int, Any] = {}
        """The listening `connecting.SimServer`s by port."""
        self._last_port = EPHEMERAL_PORT_MIN

    def next_ephemeral_port(self) -> int:
        for _ in range(EPHEMERAL_PORT_MAX - EPHEMERAL_PORT_MIN + 1):
            self._last_port = self._last_port + 1 if self._last_port < EPHEMERAL_PORT_MAX else EPHEMERAL_PORT_MIN
            if self._last_port not in self.listeners:
                return self._last_port
        raise OSError(errno.EADDRINUSE, "no port is free")


class SimLoopApi(Protocol):
    """The event-loop interface that callbacks and tasks use."""

    identities: int

    def on_timer_cancelled(self) -> None: ...


class Incarnation:
    """One run of a host's process. It owns tasks, callbacks and transports, which all stop when it ends.

    Scenarios run in the world's own incarnation, which has index 0 and never ends.
    """

    def __init__(self, name: str, index: int, host: NetworkHost | None) -> None:
        self.name = name
        """The host name and boot count, such as `kv-1#2`."""
        self.index = index
        """The incarnation's number in the trace, unique within a run."""
        self.host = host
        """The simulated host that runs this incarnation, or None for the world's own incarnation."""
        self.alive = True
        self.paused = False
        self.running = True
        """Whether this run of the process is alive and not paused. The event loop checks only this flag."""
        self.parked: list[SimHandle] = []
        """Callbacks that became ready while the host was paused."""
        self.lane: deque[SimHandle] = deque()
        """Ready callbacks other than task steps, in FIFO order."""
        self.rate = 1.0
        self.offset_s = 0.0
        """The offset of this host's loop clock, which reads `virtual * rate + offset_s`."""
        self.tasks: dict[SimTask[Any], None] = {}
        self._sweep_at = TASKS_SWEEP_MIN
        """The size of `tasks` at which the finished tasks are removed."""
        self.context = contextvars.Context()
        self.context.run(OWNER.set, self)

    def __repr__(self) -> str:
        if self.paused:
            state = "paused"
        elif self.alive:
            state = "alive"
        else:
            state = "ended"
        return f"<Incarnation {self.name} {state}>"

    def add_task(self, task: "SimTask[Any]") -> None:
        """Registers a task so that it is killed when this simulated process ends."""
        tasks = self.tasks
        tasks[task] = None
        if len(tasks) >= self._sweep_at:
            self.tasks = {task: None for task in tasks if not task.done()}
            self._sweep_at = max(TASKS_SWEEP_MIN, 2 * len(self.tasks))


OWNER: contextvars.ContextVar[Incarnation] = contextvars.ContextVar("orrery_sim_owner")
"""The context variable that holds the running process incarnation. Tasks and callbacks inherit it."""


class DeterministicHash:
    """A mixin that hashes by sequence number and compares by identity."""

    __slots__ = ()

    identity: int

    def __hash__(self) -> int:
        return self.identity

    def __eq__(self, other: object) -> bool:
        return self is other


class SimHandle(DeterministicHash, asyncio.TimerHandle):
    """A scheduled callback, serving as both `asyncio.Handle` (`call_soon`) and `TimerHandle` (`call_at`).

    `new_handle` creates it.
    """

    __slots__ = ("identity", "owner", "task")

    _callback: Callable[..., object]
    _args: tuple[Any, ...]
    _context: contextvars.Context
    _loop: SimLoopApi
    _cancelled: bool
    _scheduled: bool
    """Whether the handle is in the loop's timer heap."""
    _when: float
    owner: Incarnation
    identity: int
    """The sequence number of this callback among all callbacks of the simulation run."""
    task: int
    """The number of the task that this callback steps, or 0 for a plain callback."""

    def __repr__(self) -> str:
        return f"<SimHandle {self.identity} {self.describe()} of {self.owner.name}>"

    def describe(self) -> str:
        """Describes the callback without memory addresses, so that traces from two processes can be compared."""
        if self._cancelled:
            return "cancelled"
        callback = self._callback
        bound = getattr(callback, "__self__", None)
        if self.task and isinstance(bound, asyncio.Task):
            return f"step of {bound.get_name()}"
        return str(getattr(callback, "__qualname__", None) or type(callback).__qualname__)

    def cancel(self) -> None:
        if not self._cancelled:
            self._cancelled = True
            # Release the callback's references now rather than at its deadline.
            self._callback = _noop
            self._args = ()
            if self._scheduled:
                self._loop.on_timer_cancelled()


_allocate = object.__new__


def new_handle(
    callback: Callable[..., object],
    arguments: tuple[Any, ...],
    context: contextvars.Context,
    loop: SimLoopApi,
    owner: Incarnation,
    task: int,
) -> SimHandle:
    """Returns a handle with the loop's next sequence number.

    Every step of a run creates a handle, and CPython calls a function much faster than a constructor.
    """
    handle = _allocate(SimHandle)
    identity = loop.identities + 1
    loop.identities = identity
    handle.identity = identity
    handle._callback = callback
    handle._args = arguments
    handle._context = context
    handle._loop = loop
    handle._cancelled = False
    handle._scheduled = False
    handle._when = 0.0
    handle.owner = owner
    handle.task = task
    return handle


def _noop() -> None:
    """Placeholder for a cancelled callback."""


def _next_sequence_number(loop: SimLoopApi) -> int:
    loop.identities += 1
    return loop.identities


class SimFuture(asyncio.Future[T]):
    """A future that hashes by a sequence number, assigned lazily because most futures are never hashed."""

    __slots__ = ("identity", "owner")

    identity: int
    owner: Incarnation

    def __hash__(self) -> int:
        try:
            return self.identity
        except AttributeError:
            self.identity = _next_sequence_number(cast(SimLoopApi, self.get_loop()))
            return self.identity


class SimTask(asyncio.Task[T]):
    """A simulated task with a deterministic hash. It belongs to one incarnation (run) of a host's process."""

    __slots__ = ("identity", "owner")

    _log_destroy_pending: bool
    _log_traceback: bool

    def __init__(
        self,
        work: Coroutine[Any, Any, T] | Generator[Any, None, T],
        loop: asyncio.AbstractEventLoop,
        name: str | None,
        context: contextvars.Context,
        owner: Incarnation,
    ) -> None:
        # Set these first: the base constructor adds the task to asyncio's task set and schedules its first step.
        self.identity = _next_sequence_number(cast(SimLoopApi, loop))
        self.owner = owner
        super().__init__(work, loop=loop, name=name or f"task-{self.identity}", context=context)
        owner.add_task(self)

    def __hash__(self) -> int:
        return self.identity

    def kill(self) -> None:
        """Kills the task as a process exit would: it runs no further step and reports no error.

        Its coroutine is unwound immediately inside the ended incarnation, so `finally` blocks run but cannot reach the
        disk or network.
        """
        self._log_destroy_pending = False
        if self.done():
            if not self.cancelled():
                self._log_traceback = False
            return
        _unwind_coroutine(self.get_coro(), self.owner.name)
        # Scenarios may be awaiting the task. Task.set_exception is disabled because the coroutine normally sets the
        # result, but this coroutine never will.
        asyncio.Future.set_exception(self, HostDown(f"{self.owner.name} has ended"))
        self._log_traceback = False


def _unwind_coroutine(work: object, name: str) -> None:
    """Throws HostCrashed into a coroutine at each await until it finishes.

    A coroutine that awaits in a `finally` block is interrupted again. Otherwise it would resume during garbage
    collection, at a nondeterministic time and outside the ended incarnation. `close` is not enough: it unwinds the
    outer coroutines but leaves an inner one suspended if it awaits again.
    """
    crash = HostCrashed(name)
    for _ in range(UNWINDINGS_MAX):
        # An empty task group wraps its block's exception, and a group of HostCrashed is not an Exception.
        with contextlib.suppress(Exception, HostCrashed, asyncio.CancelledError, GeneratorExit, BaseExceptionGroup):
            cast(Coroutine[Any, Any, Any], work).throw(crash)
        # A running coroutine has crashed its own host, and HostCrashed is already propagating through it.
        if getattr(work, "cr_frame", None) is None or getattr(work, "cr_running", False):
            return


def describe_waiting_tasks(incarnations: Iterable[Incarnation]) -> str:
    """Describes every unfinished task by host, with its stack and what it awaits."""
    lines = []
    task_count = 0
    for incarnation in incarnations:
        tasks = [task for task in incarnation.tasks if not task.done()]
        if not incarnation.alive or not tasks:
            continue
        lines.append(f"{incarnation.name}{' (paused)' if incarnation.paused else ''}:")
        for task in tasks:
            task_count += 1
            if task_count <= TASKS_MAX:
                lines += _describe_task(task)
    if task_count > TASKS_MAX:
        lines.append(f"and {task_count - TASKS_MAX} more tasks")
    return "\n".join(lines) or "no task is left"


def _describe_task(task: SimTask[Any]) -> list[str]:
    waiter: object = getattr(task, "_fut_waiter", None)
    if isinstance(waiter, SimTask):
        status = f"waits for the task {waiter.get_name()} of {waiter.owner.name}"
    elif isinstance(waiter, asyncio.Future):
        status = "waits for a future"
    else:
        status = "is ready to run"
    lines = [f"  {task.get_name()} {status}"]
    innermost_frames = coroutine_stack(task.get_coro())[-FRAMES_MAX:]
    lines += [f"    {frame}" for frame in innermost_frames]
    return lines


def coroutine_stack(work: object) -> list[str]:
    """Returns the stack of a suspended coroutine, following its awaits, outermost frame first."""
    frames: list[str] = []
    current = work
    while current is not None and len(frames) < 1000:
        # The attributes start with `cr_` for a coroutine, `gi_` for a generator and `ag_` for an async generator.
        frame = _first_attribute(current, "cr_frame", "gi_frame", "ag_frame")
        if frame is None:
            break
        code = frame.f_code
        path = "/".join(code.co_filename.split("/")[-3:])
        frames.append(f"{path}:{frame.f_lineno} in {code.co_qualname}")
        current = _first_attribute(current, "cr_await", "gi_yieldfrom", "ag_await")
    return frames


def _first_attribute(instance: object, *names: str) -> Any:
    """Returns the first of the named attributes that exists and is not None, or else None."""
    for name in names:
        value = getattr(instance, name, None)
        if value is not None:
            return value
    return None
