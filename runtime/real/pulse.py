"""Calls into a process that has worked for long without a break, by the timer of its processor time (setitimer(2)).

A process that rests or is stopped uses no such time, and is not called.
"""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

PULSE_S = 0.05

_listeners: list[Callable[[], None]] = []


def _beat(*_: object) -> None:
    for listener in _listeners:
        listener()


@contextmanager
def pulse(listener: Callable[[], None]) -> Iterator[None]:
    """Does what `Runtime.pulse` says, in the main thread: no other one hears signals."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _listeners.append(listener)
    signal.signal(signal.SIGPROF, _beat)
    signal.siginterrupt(signal.SIGPROF, False)
    signal.setitimer(signal.ITIMER_PROF, PULSE_S, PULSE_S)
    try:
        yield
    finally:
        _listeners.remove(listener)
        if not _listeners:
            signal.setitimer(signal.ITIMER_PROF, 0)
