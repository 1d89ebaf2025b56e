"""Detects simulated code that bypasses the `runtime` interfaces.

During a run, the standard library's clocks, entropy, threads and sockets are replaced with functions that raise
DeterminismLeak and name the caller. A few libraries get virtual time instead, because their use of it (such as log
timestamps) does not affect behavior. Each host incarnation has its own process id. Functions that were imported
earlier, as with `from time import time`, are not intercepted. If such a leak matters, it shows up as different traces
for the same seed.
"""

import contextlib
import os
import random
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from runtime.sim.clocks import EPOCH_S
from runtime.sim.errors import DeterminismLeak
from runtime.sim.loop import SimLoop

VIRTUAL_TIME_PACKAGES = (
    "logging",
    "prometheus_client",
    "concurrent.futures",
    "threading",
    "warnings",
    "_pytest",
    "pytest",
)

PID_MIN = 1000
"""The process ID of the simulation itself. Simulated processes get the subsequent IDs."""

_CLOCKS: tuple[tuple[str, float], ...] = (
    ("time", EPOCH_S),
    ("monotonic", 0.0),
    ("perf_counter", 0.0),
    ("process_time", 0.0),
)
_RANDOM = (
    "random",
    "randrange",
    "randint",
    "choice",
    "choices",
    "shuffle",
    "sample",
    "uniform",
    "getrandbits",
    "gauss",
)


@contextlib.contextmanager
def detect_leaks(loop: SimLoop) -> Iterator[None]:
    """Installs the leak detectors for the duration of the block."""
    originals: list[tuple[Any, str, Any]] = []

    def patch(module: Any, name: str, function: Callable[..., Any]) -> None:
        originals.append((module, name, getattr(module, name)))
        setattr(module, name, function)

    for name, start_s in _CLOCKS:
        patch(time, name, _guarded_clock(loop, f"time.{name}", start_s, nanoseconds=False))
        patch(time, f"{name}_ns", _guarded_clock(loop, f"time.{name}_ns", start_s, nanoseconds=True))
    patch(time, "sleep", _forbidden_stub(loop, "time.sleep"))
    patch(os, "getpid", lambda: PID_MIN + loop.current.index)
    patch(os, "urandom", _forbidden_stub(loop, "os.urandom"))
    for name in ("uuid1", "uuid4"):
        patch(uuid, name, _forbidden_stub(loop, f"uuid.{name}"))
    for name in _RANDOM:
        patch(random, name, _forbidden_stub(loop, f"random.{name}"))
    patch(threading.Thread, "start", _forbidden_stub(loop, "threading.Thread.start"))
    patch(socket, "socket", _forbidden_stub(loop, "socket.socket"))
    patch(socket, "getaddrinfo", _forbidden_stub(loop, "socket.getaddrinfo"))
    try:
        yield
    finally:
        for module, name, function in reversed(originals):
            setattr(module, name, function)


def _caller_location() -> tuple[str, str]:
    """Returns the module and the source line of the code that called a patched function."""
    frame = sys._getframe(2)
    return str(frame.f_globals.get("__name__", "?")), f"{frame.f_code.co_filename}:{frame.f_lineno}"


def _guarded_clock(loop: SimLoop, name: str, start_s: float, *, nanoseconds: bool) -> Callable[[], float]:
    def read_clock() -> float:
        module, location = _caller_location()
        if not module.startswith(VIRTUAL_TIME_PACKAGES):
            raise _report_leak(loop, name, location)
        now_s = start_s + loop.virtual_s
        return int(now_s * 1e9) if nanoseconds else now_s

    return read_clock


def _forbidden_stub(loop: SimLoop, name: str) -> Callable[..., Any]:
    def raise_leak(*arguments: object, **options: object) -> Any:
        _, location = _caller_location()
        raise _report_leak(loop, name, location)

    return raise_leak


def _report_leak(loop: SimLoop, name: str, place: str) -> DeterminismLeak:
    leak = DeterminismLeak(f"{name} was called from {place}: use the interfaces of runtime")
    # Also fail the run directly, in case the caller swallows the exception.
    loop.fail(leak)
    return leak
