"""Makes one call of a test twice: in a fork of the process, the twin, and then in the process itself.

Both start from the same memory, so the calls are equal whatever their arguments are. Orrery's fault rules interrupt the
twin. The test ends after the second call. `orrery.explore.interruptions.experiment` is the other side.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from os import getpid  # A test may replace these names in their modules.
from select import select
from types import ModuleType
from typing import Any

import pytest

from .calls import Call, CallTracer, Result
from .connection import DIES, Connection, read_clock
from .isolation import Inheritance

HOLD_POLL_S = 0.01
PAUSE_S_MAX = 0.01
"""The longest pause between a client's retries in the twin, under an outage."""
READY = Result("is ready")
HANGS = Result("hangs")


class Twin:
    """The parent's handle of a twin."""

    def __init__(self, pid: int, results: int, start: int) -> None:
        self._pid = pid
        self._results = results
        self._start = start
        self._result: Result | None = None
        """The end of the twin's call, once it is known."""

    def start(self) -> None:
        self._result = None
        os.write(self._start, b"\n")

    def wait(self, timeout_s: float) -> Result:
        """Returns the twin's report, DIES, or HANGS after the timeout."""
        if self._result is None:
            readable, _, _ = select([self._results], [], [], timeout_s)
            if not readable:
                return HANGS
            report = os.read(self._results, 1 << 16)
            self._result = Result(*json.loads(report)) if report else Result(DIES)
        return self._result

    def close(self) -> None:
        """Ends the twin and its children, and waits until its connections are closed."""
        with suppress(OSError):
            os.killpg(self._pid, signal.SIGKILL)
        with suppress(OSError):
            os.waitpid(self._pid, 0)


class Experiment(CallTracer):
    """Follows Orrery's instruction for one call. It ends the test by raising pytest's `Skipped`."""

    def __init__(self, item: pytest.Item, connection: Connection, instruction: Mapping[str, Any]) -> None:
        super().__init__(item)
        self._connection = connection
        self._instruction = instruction
        self._limit_s: float = instruction["limit_s"]
        self._call: Call | None = None
        self._pid = getpid()
        """The process that reports the call's end. The application's own forks inherit the trace function."""
        self._report_descriptor: int | None = None
        """The pipe to the parent. Only the twin has one."""
        self._held_twin: Twin | None = None
        self._has_returned = threading.Event()
        self._finishing = threading.Lock()
        """Taken, and never released, by the first of the test's thread and the watchdog to end the experiment."""

    def on_start(self, call: Call) -> None:
        if (call.function, call.number) != (self._instruction["function"], self._instruction["number"]):
            return
        self._call = call
        if self._instruction["has_twin"]:
            twin = self._fork()
            if twin is None:
                return
            self._run_first_call(twin)
        else:
            self._ask("second-call", first=None)
        threading.Thread(target=self._watch, daemon=True).start()

    def on_end(self, call: Call, result: Result) -> None:
        if call is not self._call or getpid() != self._pid:
            return
        if self._report_descriptor is not None:
            self._report(result)
            os._exit(0)
        self._has_returned.set()
        self._finish(result)
        _end_test()

    def _ask(self, step: str, **fields: object) -> dict[str, Any]:
        return self._connection.call("experiment", step=step, **fields)

    def _fork(self) -> Twin | None:
        """Returns None in the twin, when its call is due."""
        results, results_end = os.pipe()
        start_end, start = os.pipe()
        inheritance = Inheritance()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Python 3.12 warns about threads. Orrery checks the twin's behavior.
            pid = os.fork()
        if pid:
            os.close(results_end)
            with suppress(OSError):
                os.setpgid(pid, pid)
            return Twin(pid, results, start)
        self._pid = getpid()
        self._report_descriptor = results_end
        os.close(start)
        self._report(self._prepare_twin(inheritance))
        if not os.read(start_end, 1):
            os._exit(0)
        return None

    def _prepare_twin(self, inheritance: Inheritance) -> Result:
        try:
            inheritance.separate(self._instruction["servers"])
        except NotImplementedError as error:
            return Result(str(error))
        except Exception as error:  # noqa: BLE001 - the test may have replaced any function
            return Result(f"has connections that cannot be copied ({type(error).__name__})")
        if self._instruction["shortens_pauses"]:
            _shorten_pauses()
        return READY

    def _report(self, result: Result) -> None:
        assert self._report_descriptor is not None
        os.write(self._report_descriptor, json.dumps(result).encode())

    def _run_first_call(self, twin: Twin) -> None:
        """Returns when the second call is due."""
        preparation = twin.wait(self._instruction["preparation_s"])
        if preparation != READY:
            twin.close()
            self._ask("no-twin", problem=preparation.kind)
            _end_test()
        self._ask("first-call")
        twin.start()
        if self._instruction["holds_twin"] and self._wait_until_held(twin):
            self._held_twin = twin
            return
        result = twin.wait(self._limit_s)
        twin.close()
        if not self._ask("second-call", first=result)["continues"]:
            _end_test()

    def _wait_until_held(self, twin: Twin) -> bool:
        deadline_s = read_clock() + self._limit_s
        while twin.wait(HOLD_POLL_S) == HANGS and read_clock() < deadline_s:
            if self._ask("poll-hold").get("is_held"):
                return True
        return False

    def _watch(self) -> None:
        """Releases a twin whose lock blocks the second call, and reports a second call that does not return."""
        if self._held_twin is not None and self._is_second_call_waiting():
            self._ask("release")
        if not self._has_returned.wait(self._limit_s):
            self._finish(HANGS)
            os._exit(1)

    def _is_second_call_waiting(self) -> bool:
        """Counts round trips to the cluster, not seconds, because a busy machine slows them and the call alike."""
        for _ in range(round(self._instruction["hold_s"] / HOLD_POLL_S)):
            if self._has_returned.wait(HOLD_POLL_S):
                return False
            self._ask("poll-hold")
        return True

    def _finish(self, result: Result) -> None:
        self._finishing.acquire()
        first = None
        if self._held_twin is not None:
            self._ask("release")
            first = self._held_twin.wait(self._limit_s)
            self._held_twin.close()
        self._ask("calls-end", first=first, second=result)


def _end_test() -> None:
    """Raises an exception that leaves the test's body, so that its fixtures are still torn down."""
    raise pytest.skip.Exception("the experiment is over")


def _shorten_pauses() -> None:
    """Makes clients use up their retries at once, also those that have imported `sleep` by name."""
    for sleep in (time.sleep, asyncio.sleep):
        replacement = _limit_sleep(sleep)
        for module in list(sys.modules.values()):
            if type(module) is ModuleType and vars(module).get("sleep") is sleep:
                vars(module)["sleep"] = replacement


def _limit_sleep(sleep: Callable[..., object]) -> Callable[..., object]:
    def sleep_briefly(delay: float, *arguments: object, **options: object) -> object:
        return sleep(min(delay, PAUSE_S_MAX), *arguments, **options)

    return sleep_briefly
