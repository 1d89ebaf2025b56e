"""Interrupts computations that overrun their time limits, even in loops that check no deadline.

It has an effect only while `interrupt_overdue_steps` is a listener of `Runtime.pulse`, and so never in a simulation.
"""

import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from types import CodeType, FrameType
from typing import TypeVar

ResultT = TypeVar("ResultT")
FunctionT = TypeVar("FunctionT", bound=Callable[..., object])

GRACE_PULSES = 20
"""The pulses between a step's limit and its interruption: about one second of CPU time."""


class _Interrupted(BaseException):
    """Ends a step. It is not an Exception, so that the step cannot take it for one of its own errors."""


class _Step:
    """A running step. The first pulse starts its time, so that a short step does not read the clock."""

    limit_s: float
    started_s: float | None = None
    """The CPU time at the step's first pulse, or None before it."""
    overdue_pulses = 0
    was_interrupted = False
    """Whether another thread has sent an interruption, which may still be pending."""


_steps: dict[int, _Step] = {}
"""The outermost step of each thread."""
_uninterrupted: set[CodeType] = set()
_lock = threading.RLock()  # A pulse can begin while the main thread holds it.


def uninterrupted(function: FunctionT) -> FunctionT:
    """Marks a function that fills a cache. If it were interrupted, each repetition of its step would fail too."""
    _uninterrupted.add(function.__code__)
    return function


def run_interruptibly(step: Callable[[], ResultT], limit_s: float, error: Callable[[], Exception]) -> ResultT:
    """Calls `step`, and raises `error()` if it is interrupted. Within another step, only the outer limit applies.

    The limit is CPU time: that of the main thread for its steps, and that of the process for the others. The step can
    end after any call or iteration in Python, so it must not leave shared state incomplete at these points. Native code
    and imports are not interrupted.
    """
    thread = threading.get_ident()
    if thread in _steps:
        return step()
    running_step = _Step()
    running_step.limit_s = limit_s
    try:
        try:
            _steps[thread] = running_step
            return copy_context().run(step)  # An interrupted step might not reset its context variables.
        finally:
            _finish(thread, running_step)
    except _Interrupted:
        _finish(thread, running_step)  # The interruption might have ended the first call.
    raise error()


def _finish(thread: int, step: _Step) -> None:
    with _lock:
        _steps.pop(thread, None)
        if step.was_interrupted:
            _receive_pending_interruption(thread)


def _receive_pending_interruption(thread: int) -> None:
    """Ensures that the calling thread has no pending interruption.

    Cancelling it would leave Python 3.11 checking for exceptions at every call, and looping forever in a traced one.
    """
    with suppress(_Interrupted):
        _interrupt(thread)
        while True:  # The interruption ends this loop.
            pass


def interrupt_overdue_steps() -> None:
    """Interrupts each step that has exceeded its limit for `GRACE_PULSES` calls."""
    if not _steps:
        return
    caller = threading.get_ident()
    is_own_step_due = False
    with _lock:
        for thread, step in _steps.copy().items():
            if thread != caller and thread == threading.main_thread().ident:
                continue  # It could be about to call other listeners.
            now_s = time.thread_time() if thread == caller else time.process_time()
            if step.started_s is None:
                step.started_s = now_s
            if now_s - step.started_s >= step.limit_s:
                step.overdue_pulses += 1
            if step.overdue_pulses < GRACE_PULSES:
                continue
            if _must_finish(sys._current_frames().get(thread)):
                continue
            step.overdue_pulses = 0
            if thread == caller:
                is_own_step_due = True
            else:
                step.was_interrupted = True
                _interrupt(thread)
    if is_own_step_due:
        raise _Interrupted


def _must_finish(frame: FrameType | None) -> bool:
    """Returns whether the stack contains an import, or a function that is marked with `uninterrupted`."""
    while frame is not None:
        if frame.f_code in _uninterrupted or frame.f_code.co_filename.startswith("<frozen importlib"):
            return True
        frame = frame.f_back
    return False


def _interrupt(thread: int) -> None:
    import ctypes  # Imported lazily: it costs a megabyte.

    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(_Interrupted))
