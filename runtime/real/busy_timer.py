"""Calls listeners periodically while the process is busy, driven by its CPU-time timer (setitimer(2)).

An idle or stopped process uses no CPU time, so its listeners are not called.

Python runs a signal handler only between bytecodes, so one long call into native code, such as a Lua pattern match,
delays it. If that code has released the GIL, a watchdog thread calls the listeners instead. It first makes the handler
pending, and the handler waits for the same lock, so the main thread runs no Python code at the same time.
"""

import _thread
import asyncio
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

CPU_INTERVAL_S = 0.05
"""Seconds of process CPU time between two calls of the busy timer's listeners."""
WATCHDOG_S = 0.1
"""Seconds of wall-clock time between two checks by the watchdog thread."""
IDLE_CPU_S = 0.005
"""The CPU time between two checks below which the watchdog thread sleeps until the process has used as much again."""


class _CpuTimer:
    def __init__(self) -> None:
        self.listeners: list[Callable[[], None]] = []
        self._lock = threading.RLock()
        self._handled_cpu_s = 0.0
        """The process's CPU time when the signal handler last ran. A change shows the watchdog that it has run."""
        self._is_handling = False
        self._stop = threading.Event()

    def start(self) -> None:
        self._handled_cpu_s = time.process_time()
        self._stop = threading.Event()
        signal.signal(signal.SIGPROF, self._on_signal)
        signal.siginterrupt(signal.SIGPROF, False)
        signal.setitimer(signal.ITIMER_PROF, CPU_INTERVAL_S, CPU_INTERVAL_S)
        if hasattr(time, "pthread_getcpuclockid"):
            clock = time.pthread_getcpuclockid(threading.get_ident())
            main_cpu_s = lambda: time.clock_gettime(clock)  # noqa: E731
        else:
            main_cpu_s = time.process_time
        arguments = self._stop, main_cpu_s, asyncio._get_running_loop()
        threading.Thread(target=self._run_watchdog, args=arguments, name="pulse", daemon=True).start()

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_PROF, 0)
        self._stop.set()

    def _on_signal(self, *_: object) -> None:
        if self._is_handling:  # A listener can raise an exception, which must not end another listener.
            return
        self._is_handling = True
        try:
            with self._lock:
                self._handled_cpu_s = time.process_time()
                for listener in self.listeners:
                    listener()
        finally:
            self._is_handling = False

    def _run_watchdog(
        self, stop: threading.Event, main_cpu_s: Callable[[], float], loop: asyncio.AbstractEventLoop | None
    ) -> None:
        asyncio._set_running_loop(loop)  # Listeners expect the event loop of the main thread.
        seen_handled_cpu_s = -1.0  # Differs from every CPU time.
        # The CPU times of the main thread: when the watchdog last saw that the handler had run, and at the last check.
        handled_s = 0.0
        checked_s = 0.0
        while not stop.wait(WATCHDOG_S):
            with self._lock:
                now_s = main_cpu_s()
                is_handler_overdue = now_s - handled_s > 2 * CPU_INTERVAL_S
                is_main_thread_busy = now_s > checked_s
                if seen_handled_cpu_s != self._handled_cpu_s:
                    seen_handled_cpu_s = self._handled_cpu_s
                    handled_s = now_s
                elif is_handler_overdue and is_main_thread_busy and not stop.is_set():
                    _thread.interrupt_main(signal.SIGPROF)
                    for listener in self.listeners:
                        listener()
                was_idle = now_s - checked_s < IDLE_CPU_S
                checked_s = now_s
            if was_idle:
                _sleep_for_cpu_time(IDLE_CPU_S)


def _sleep_for_cpu_time(seconds: float) -> None:
    """Blocks until the process has used `seconds` more CPU time. Returns at once without clock_nanosleep(2)."""
    import ctypes  # Imported lazily: it costs a megabyte, and most processes have no watchdog.

    sleep = getattr(ctypes.CDLL(None), "clock_nanosleep", None)
    if sleep is not None:
        timespec = (ctypes.c_long * 2)(0, int(seconds * 1e9))  # Seconds and nanoseconds.
        sleep(time.CLOCK_PROCESS_CPUTIME_ID, 0, timespec, None)


_pulse = _CpuTimer()


@contextmanager
def notify_while_busy(listener: Callable[[], None]) -> Iterator[None]:
    """Calls `listener` periodically while the process is busy, for the duration of the block.

    Implements `Runtime.pulse`. It has no effect outside the main thread, because only that thread receives signals.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _pulse.listeners.append(listener)
    if len(_pulse.listeners) == 1:
        _pulse.start()
    try:
        yield
    finally:
        _pulse.listeners.remove(listener)
        if not _pulse.listeners:
            _pulse.stop()
