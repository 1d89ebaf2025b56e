"""Runs a process's main coroutine with signal handling, a shutdown timeout and distinct exit codes."""

import asyncio
import gc
import logging
import os
import signal
import threading  # noqa: TID251 (one that ends the process, when its event loop does not)
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import uvloop

from runtime.platform import raise_open_file_limit
from runtime.real.resident_memory import collect_after_growth

EXIT_CLEAN = 0
"""The exit code of a process that stopped on request or finished its work."""
EXIT_FAILURE = 1
"""The exit code for a FatalError."""
EXIT_SOFTWARE = 70
"""The exit code for an unhandled error, whose details are in the log (EX_SOFTWARE in sysexits.h)."""
EXIT_STOP_TIMEOUT = 75
"""The exit code for a shutdown that timed out (EX_TEMPFAIL in sysexits.h). Synced data is safe."""
EXIT_INTERRUPTED = 130
"""The exit code of a process that a second signal forced to exit immediately."""

CLOSE_S_MAX = 5.0
"""The timeout in seconds for closing the event loop, which waits for threads that DNS lookups can block."""

_THREADS_MAX = min(32, (os.cpu_count() or 1) + 8)
"""The size of the default executor. Search's long steps can take seven threads, and password checks need one."""
_GC_THRESHOLDS = (10_000, 20, 10)
"""Garbage collection thresholds; Python's defaults are 700, 10, 10. A server creates almost no cyclic garbage, so
frequent collections find nothing. With 600,000 puts into kv's state machine, total collection time measured 0.43 s
instead of 2.09 s, and the longest pause 55 ms instead of 437 ms.
"""

_log = logging.getLogger("orrery.process")


class FatalError(Exception):
    """A failure that is not a bug. If it ends the process, its message is logged without a traceback."""


@contextmanager
def gc_paused() -> Iterator[None]:
    """Pauses the garbage collector while startup loads long-lived data, then freezes that data so that it is never
    scanned. Collections would find no garbage, and took a third of the time to load 950,000 keys.
    """
    if not gc.isenabled():
        # The simulator schedules garbage collection itself.
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


class StopSignal:
    """A one-time signal that the process must shut down."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self.reason = ""

    def set(self, reason: str) -> None:
        """Requests shutdown. Only the first reason is recorded."""
        if not self._event.is_set():
            self.reason = reason
            self._event.set()

    @property
    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self) -> None:
        await self._event.wait()

    async def wait_for(self, event: asyncio.Event) -> None:
        """Waits for an event, or until shutdown is requested."""
        if not event.is_set():
            waits = [asyncio.ensure_future(each.wait()) for each in (event, self._event)]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for each in waits:
                    each.cancel()


def run_process(
    main: Callable[[StopSignal], Awaitable[None]], stop_timeout_s: float, is_saving: Callable[[], bool] = lambda: False
) -> int:
    """Runs `main` on uvloop and returns the exit code for `sys.exit`.

    SIGTERM and SIGINT set the StopSignal. `main` then has `stop_timeout_s` seconds to return before it is cancelled,
    and the same time again to finish cancellation. A second signal exits immediately. Threads that are still running
    CLOSE_S_MAX after `main` ends are abandoned. The first timeout starts again whenever it ends while `is_saving`.
    """
    gc.set_threshold(*_GC_THRESHOLDS)
    # Login shells default to 1,024 descriptors, so that many idle clients would lock out all others.
    raise_open_file_limit()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.get_loop().set_default_executor(ThreadPoolExecutor(_THREADS_MAX, "asyncio"))
        code = runner.run(_run_with_signal_handling(main, stop_timeout_s, is_saving))
        closing = threading.Timer(CLOSE_S_MAX, os._exit, (code,))
        closing.daemon = True
        closing.start()
    closing.cancel()
    return code


async def _run_with_signal_handling(
    main: Callable[[StopSignal], Awaitable[None]], stop_timeout_s: float, is_saving: Callable[[], bool]
) -> int:
    loop = asyncio.get_running_loop()
    stop = StopSignal()

    def on_signal(number: signal.Signals) -> None:
        if stop.is_set:
            _log.warning("received a second signal, exiting immediately", extra={"signal": number.name})
            os._exit(EXIT_INTERRUPTED)
        _log.info("stopping", extra={"signal": number.name})
        stop.set(number.name)

    signals = (signal.SIGTERM, signal.SIGINT)
    for number in signals:
        loop.add_signal_handler(number, on_signal, number)
    work = loop.create_task(_run_main(main, stop), name="main")
    stop_requested = loop.create_task(stop.wait(), name="stop-signal")
    collector = loop.create_task(collect_after_growth(), name="garbage collection")
    try:
        await asyncio.wait([work, stop_requested], return_when=asyncio.FIRST_COMPLETED)
        while not work.done():
            await asyncio.wait([work], timeout=stop_timeout_s)
            if not is_saving():
                break
        if not work.done():
            _log.error("did not stop in time", extra={"stop_timeout_s": stop_timeout_s, "tasks": _task_names()})
            work.cancel()
            await asyncio.wait([work], timeout=stop_timeout_s)
            if not work.done():
                # A task that ignores cancellation would block the loop's shutdown forever.
                os._exit(EXIT_STOP_TIMEOUT)
            return EXIT_STOP_TIMEOUT
        return _exit_code(work)
    finally:
        stop_requested.cancel()
        collector.cancel()
        for number in signals:
            loop.remove_signal_handler(number)


async def _run_main(main: Callable[[StopSignal], Awaitable[None]], stop: StopSignal) -> None:
    await main(stop)


def _exit_code(work: "asyncio.Task[None]") -> int:
    if work.cancelled():
        _log.critical("the main task was cancelled from within")
        return EXIT_SOFTWARE
    error = work.exception()
    if error is None:
        return EXIT_CLEAN
    expected, others = BaseExceptionGroup("", [error]).split(FatalError)
    if expected is not None and others is None:
        _log.critical("%s", _first_leaf(expected))
        return EXIT_FAILURE
    _log.critical("unhandled error, exiting", exc_info=error, extra={"cause": describe_root_cause(error)})
    return EXIT_SOFTWARE


def describe_root_cause(error: BaseException) -> str:
    """Returns a one-line description of an error. For an exception group, describes its first leaf exception."""
    error = _first_leaf(error)
    return " ".join(f"{type(error).__name__}: {error}".split())


def _first_leaf(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _task_names() -> list[str]:
    return sorted(task.get_name() for task in asyncio.all_tasks())
