"""The deadline of the search that the current thread runs. A snapshot cannot hold it, because searches share one."""

from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import TypeVar

from services.search.errors import TIMEOUT, SearchError

ResultT = TypeVar("ResultT")
_check: ContextVar[Callable[[], None]] = ContextVar("check_deadline", default=lambda: None)


def timed_out(subject: str = "the search") -> SearchError:
    """Returns the error of a step that has reached its deadline."""
    return SearchError(TIMEOUT, f"{subject} exceeded its time limit", 504)


def run_within(now_s: Callable[[], float], limit_s: float, step: Callable[[], ResultT]) -> ResultT:
    """Calls `step`, whose checks of the deadline raise SearchError after `limit_s`."""
    deadline_s = now_s() + limit_s

    def check() -> None:
        if now_s() > deadline_s:
            raise timed_out()

    return run_with_deadline(check, step)


def run_with_deadline(check: Callable[[], None], search: Callable[[], ResultT]) -> ResultT:
    """Calls `search`. `check` must raise an exception after the deadline."""
    token = _check.set(check)
    try:
        return search()
    finally:
        _check.reset(token)


def check_deadline() -> None:
    """Raises the current search's exception if its deadline has passed."""
    _check.get()()


def until_deadline(items: Iterable[ResultT]) -> Iterator[ResultT]:
    """Yields the items, and checks the deadline before each."""
    check = _check.get()
    for item in items:
        check()
        yield item
