"""Describes a test's failure, with all exceptions that have reached the test."""

from __future__ import annotations

import linecache
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from .log_checks import checks_only_logs
from .origins import files_of_test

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
    own = [(frame, line) for frame, line in frames if _is_in_project(frame, item.config.rootpath)]
    location = source = ""
    if own:
        path = own[-1][0].f_code.co_filename
        line = own[-1][1]
        location = f"{_relative_path(path, item.config.rootpath)}:{line}"
        source = linecache.getline(path, line).strip()
    # A test that collects its workers' exceptions, or inspects the result of `pytest.raises`, holds them in variables.
    files = files_of_test(item)
    in_test = (frame for frame, _ in frames if frame.f_code.co_filename in files)
    held = [each for frame in in_test for value in list(frame.f_locals.values()) for each in _errors_in(value, 2)]
    text = _text_of(error).strip().partition("\n")[0][:LINE_CHARACTERS_MAX]
    return {
        "phase": report.when,
        "message": text if text.startswith("assert ") else f"{type(error).__name__}: {text}".rstrip(": "),
        "location": location,
        "source": source,
        "output": output,
        "is_about_logs": isinstance(error, AssertionError) and bool(own) and checks_only_logs(*own[-1]),
        "errors": describe_errors([error, *held]),
    }


def describe_errors(errors: Iterable[BaseException]) -> list[dict[str, object]]:
    """Returns the types and messages of exceptions, followed by those of the exceptions that they wrap."""
    found = list(errors)[:ERRORS_MAX]
    for error in found:
        parts = [error.__cause__, error.__context__]
        with suppress(Exception):  # The application's `__getattr__` may raise anything.
            parts += error.args
            parts.append(getattr(error, "exceptions", None))
        for inner in _errors_in([*parts, *vars(error).values()], 2):
            if len(found) < ERRORS_MAX and not any(inner is each for each in found):
                found.append(inner)
    return [{"types": [each.__name__ for each in type(error).__mro__], "message": _text_of(error)} for error in found]


def _errors_in(value: object, depth: int) -> Iterator[BaseException]:
    kind = type(value)  # `isinstance` would evaluate a lazy proxy.
    if issubclass(kind, BaseException):
        yield value  # type: ignore[misc]  # Its type was checked.
    elif kind is pytest.ExceptionInfo:
        yield from _errors_in(getattr(value, "_excinfo", None), 1)
    elif kind.__name__ in ("Future", "Task") and kind.__module__.startswith(("concurrent.", "asyncio.", "_asyncio")):
        yield from _errors_in(getattr(value, "_exception", None), 0)
    elif depth and kind in (list, tuple, set, dict):
        items: Any = value
        for each in list(islice(items.values() if kind is dict else items, ITEMS_MAX)):
            yield from _errors_in(each, depth - 1)


def _text_of(error: BaseException) -> str:
    try:
        return str(error)[:MESSAGE_CHARACTERS_MAX]
    except Exception:  # noqa: BLE001 - the application's `__str__` is faulty
        return ""


def _is_in_project(frame: FrameType, root: Path) -> bool:
    path = _relative_path(frame.f_code.co_filename, root)
    return bool(path) and not {"site-packages", "dist-packages", "pytest_plugin", "orrery_explore"} & {*path.split("/")}


def _relative_path(path: str, root: Path) -> str:
    """Returns a path relative to `root`, or an empty string. It creates no `Path`, a class that pyfakefs replaces."""
    prefix = str(root).rstrip("/") + "/"
    return path[len(prefix) :] if path.startswith(prefix) else ""
