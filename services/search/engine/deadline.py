"""The deadline of the search that the current thread runs. A snapshot cannot hold it, because searches share one."""

from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import TypeVar

ResultT = TypeVar("ResultT")
_check: ContextVar[Callable[[], None]] = ContextVar("check_deadline", default=lambda: None)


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
