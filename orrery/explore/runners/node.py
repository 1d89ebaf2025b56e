"""Loads the files of `preload/` into a command's Node processes, and reads their report.

The preload recognizes Jest, Vitest, Mocha and `node --test` in the runner's own process, so any wrapper works. These
variables control it:

    _ORRERY_EXPLORE_TEST     the name of the only test to run, or `*` for all. Without it, no runner is changed.
    _ORRERY_EXPLORE_REPORT   the file to which each process appends events, as lines of JSON.
    _ORRERY_EXPLORE_ROOT     the directory to which the paths in names and locations are relative.
"""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Literal

import msgspec

from orrery.explore.command_output import LINE_CHARACTERS_MAX
from orrery.explore.observation import ErrorText, Failure, Target
from orrery.explore.runners.report import Report, ReportedTest

EVERY_TEST = "*"

_PRELOAD = Path(__file__).resolve().with_name("preload") / "preload.cjs"


class Event(msgspec.Struct):
    """A line of the report. `start` and `end` enclose the body of a test, and a body that fails may have no `end`."""

    event: Literal["start", "end", "skip", "failure", "timeout", "unhandled"]
    time: float
    test: str = ""
    """Empty if the event belongs to no single test."""
    limits_duration: bool = False
    errors: list[ErrorText] = []
    """An error, followed by those that it wraps."""
    location: str = ""
    stack: str = ""


# Builds the type information now: msgspec can crash if two threads do so at once.
msgspec.json.Decoder(Event)


def preload_variables(environment: Mapping[str, str], test: str, report_path: str) -> dict[str, str]:
    """Returns the variables that load the preload. `test` and `report_path` may be empty."""
    option = f"--require {json.dumps(str(_PRELOAD), ensure_ascii=False)}"
    return {
        "NODE_OPTIONS": f"{environment.get('NODE_OPTIONS', '')} {option}".strip(),
        "_ORRERY_EXPLORE_TEST": test,
        "_ORRERY_EXPLORE_REPORT": report_path,
        "_ORRERY_EXPLORE_ROOT": str(Path.cwd()),
    }


def replay_variables(environment: Mapping[str, str], test: str) -> dict[str, str]:
    """Returns the variables that make a Node runner run only `test`. Without a test, there are none."""
    return preload_variables(environment, test, "") if test else {}


def read_report(events: Iterable[Event], command: Sequence[str]) -> Report:
    """Returns the tests of a run of `command`."""
    report = Report()
    for event in events:
        if event.event == "unhandled":
            report.unhandled_errors += event.errors
        elif event.test:
            if event.test not in report.tests:
                target = Target(event.test, tuple(command), needs_selection=True)
                report.tests[event.test] = ReportedTest(target)
            _apply(event, report.tests[event.test])
    if _have_run_in_parallel(report.tests.values()):
        for test in report.tests.values():
            test.enclosing = test.body
    return report


def _have_run_in_parallel(tests: Iterable[ReportedTest]) -> bool:
    bodies = sorted(test.body for test in tests if test.has_passed)
    return any(later.start < earlier.end for earlier, later in pairwise(bodies))


def _apply(event: Event, test: ReportedTest) -> None:
    if event.event == "start":
        if not math.isfinite(test.body.start):  # A command may run a file twice, as with Jest's `projects`.
            test.body = test.body._replace(start=event.time)
        test.limits_duration = event.limits_duration
    elif event.event == "end":
        test.body = test.body._replace(end=event.time)
    elif event.event == "skip":
        test.is_skipped = True
    elif test.failure is None:
        test.failure = _failure_of(event, test)
        test.has_timed_out = event.event == "timeout"
        test.body = test.body._replace(end=min(test.body.end, event.time))


def _failure_of(event: Event, test: ReportedTest) -> Failure:
    phase = "call"
    if not math.isfinite(test.body.start):
        phase = "setup"
    elif math.isfinite(test.body.end):
        phase = "teardown"
    errors = event.errors
    if event.event == "timeout":
        errors = [ErrorText(["TimeoutError"], errors[0].message)]
    message = " ".join(f"{errors[0].types[0]}: {errors[0].message}".split())
    return Failure(
        phase=phase, message=message[:LINE_CHARACTERS_MAX], location=event.location, output=event.stack, errors=errors
    )
