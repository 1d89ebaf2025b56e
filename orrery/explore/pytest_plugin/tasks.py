"""Finds the errors that have ended a test's asyncio tasks and green threads, and the places at which its tasks wait."""

from __future__ import annotations

import asyncio
import gc
from asyncio import BaseEventLoop
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from .patches import find_class, observe_calls

TASKS_MAX = 50


@contextmanager
def report_unhandled_task_errors(report: Callable[[BaseException], None]) -> Iterator[None]:
    """Reports the error of each green thread, and of each task that is destroyed before its exception was retrieved."""

    def report_task(_: object, context: dict[str, Any]) -> None:
        if isinstance(context.get("future"), asyncio.Task) and (error := context.get("exception")) is not None:
            report(error)

    def report_gevent(_hub: object, _context: object, _type: object, error: object, _traceback: object) -> None:
        if isinstance(error, Exception):
            report(error)

    def report_eventlet(hub: object, source: object, exc_info: tuple[object, object, object]) -> None:
        report_gevent(hub, source, *exc_info)

    with ExitStack() as stack:
        stack.enter_context(observe_calls(BaseEventLoop, "call_exception_handler", report_task))
        stack.enter_context(observe_calls(find_class("gevent.hub", "Hub"), "handle_error", report_gevent))
        for name in ("squelch_exception", "squelch_timer_exception"):
            stack.enter_context(observe_calls(find_class("eventlet.hubs.hub", "BaseHub"), name, report_eventlet))
        yield


def inspect_tasks() -> tuple[list[BaseException], str]:
    """Returns the tasks' exceptions that were never retrieved, and the pending tasks' stacks, the oldest last."""
    tasks: list[Any] = [each for each in gc.get_objects() if issubclass(type(each), asyncio.Task)]
    tasks = [task for task in tasks if not task.get_loop().is_closed()]
    errors = [task._exception for task in tasks if task._log_traceback]
    pending = sorted((task for task in tasks if not task.done()), key=_number_of)[:TASKS_MAX]
    return errors, "".join(f"{_format_stack(task)}\n" for task in reversed(pending))


def _number_of(task: asyncio.Task[Any]) -> int:
    """Returns the number in a default name such as `Task-7`, or 0."""
    number = task.get_name().rpartition("-")[2]
    return int(number) if number.isdecimal() else 0


def _format_stack(task: asyncio.Task[Any]) -> str:
    """Returns a task's stack in faulthandler's format."""
    lines = []
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        lines.append(f'  File "{frame.f_code.co_filename}", line {frame.f_lineno} in {frame.f_code.co_name}\n')
        coroutine = coroutine.cr_await
    return f"Task {task.get_name()} (most recent call first):\n" + "".join(reversed(lines))
