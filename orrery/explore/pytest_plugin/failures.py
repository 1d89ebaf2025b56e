"""Describes a test's failure, with all exceptions that have reached the test."""

from __future__ import annotations

import linecache
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from types import FrameType
from typing import Any

import pytest

from .log_checks import checks_only_logs
from .origins import files_of_test, path_in_project

ERRORS_MAX = 50
ITEMS_MAX = 100
"""The number of a container's items that are searched for exceptions."""
MESSAGE_CHARACTERS_MAX = 2000
LINE_CHARACTERS_MAX = 300
OUTPUT_CHARACTERS_MAX = 8000


def describe_failure(item: pytest.Item, report: pytest.TestReport, error: BaseException | None) -> dict[str, Any]:
    """Returns the fields of `orrery.explore.observation.Failure`."""
    output = report.longreprtext[-OUTPUT_CHARACTERS_MAX:]
    if error is None:
        return {"phase": report.when, "message": output.strip().partition("\n")[0], "output": output}
    frames = list(traceback.walk_tb(error.__traceback__))
    root = item.config.rootpath
    project_frames = [(frame, line) for frame, line in frames if path_in_project(frame.f_code.co_filename, root)]
    location = ""
    source = ""
    if project_frames:
        innermost, line = project_frames[-1]
        path = innermost.f_code.co_filename
        location = f"{path_in_project(path, root)}:{line}"
        source = linecache.getline(path, line).strip()
    held = _find_held_errors(item, [frame for frame, _ in frames])
    first_line, _, _ = _text_of(error).strip().partition("\n")
    text = first_line[:LINE_CHARACTERS_MAX]
    is_about_logs = False
    if project_frames and isinstance(error, AssertionError):
        is_about_logs = checks_only_logs(*project_frames[-1])
    return {
        "phase": report.when,
        "message": text if text.startswith("assert ") else f"{type(error).__name__}: {text}".rstrip(": "),
        "location": location,
        "source": source,
        "output": output,
        "is_about_logs": is_about_logs,
        "errors": describe_errors([error, *held]),
    }


def _find_held_errors(item: pytest.Item, frames: list[FrameType]) -> list[BaseException]:
    """Returns the exceptions in the test's variables, such as those of its workers, or results of `pytest.raises`."""
    test_files = files_of_test(item)
    held: list[BaseException] = []
    for frame in frames:
        if frame.f_code.co_filename in test_files:
            for value in list(frame.f_locals.values()):
                held += _errors_in(value, depth=2)
    return held


def describe_errors(errors: Iterable[BaseException]) -> list[dict[str, object]]:
    """Returns the types and messages of exceptions, followed by those of the exceptions that they wrap."""
    collected = list(errors)[:ERRORS_MAX]
    for error in collected:  # The loop also visits the exceptions that it appends.
        parts = [error.__cause__, error.__context__]
        with suppress(Exception):  # The application's `__getattr__` may raise anything.
            parts += error.args
            parts.append(getattr(error, "exceptions", None))
        for inner in _errors_in([*parts, *vars(error).values()], depth=2):
            is_new = all(inner is not known for known in collected)
            if is_new and len(collected) < ERRORS_MAX:
                collected.append(inner)
    return [_describe_error(error) for error in collected]


def _describe_error(error: BaseException) -> dict[str, object]:
    return {"types": [base.__name__ for base in type(error).__mro__], "message": _text_of(error)}


def _errors_in(value: object, depth: int) -> Iterator[BaseException]:
    """Yields the exceptions in `value`, searching at most `depth` levels of containers."""
    kind = type(value)  # `isinstance` would evaluate a lazy proxy.
    if issubclass(kind, BaseException):
        yield value  # type: ignore[misc]  # Its type was checked.
    elif kind is pytest.ExceptionInfo:
        yield from _errors_in(getattr(value, "_excinfo", None), depth=1)
    elif kind.__name__ in ("Future", "Task") and kind.__module__.startswith(("concurrent.", "asyncio.", "_asyncio")):
        yield from _errors_in(getattr(value, "_exception", None), depth=0)
    elif depth and kind in (list, tuple, set, dict):
        container: Any = value
        items = container.values() if kind is dict else container
        for item in list(islice(items, ITEMS_MAX)):
            yield from _errors_in(item, depth - 1)


def _text_of(error: BaseException) -> str:
    try:
        return str(error)[:MESSAGE_CHARACTERS_MAX]
    except Exception:  # noqa: BLE001 - the application's `__str__` is faulty
        return ""
