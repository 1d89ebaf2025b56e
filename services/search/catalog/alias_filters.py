"""Checks the filters of aliases within a time limit, because a filter can be costly to compile."""

from collections.abc import Callable
from functools import partial
from typing import Any

from services.search.engine.deadline import run_with_deadline
from services.search.errors import TIMEOUT, SearchError
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from services.search.work_budget import charge_inline

FILTERS_S_MAX = 10


class FilterValidator:
    """Compiles the alias filters of one request. Only the time for compiling counts toward the limit."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._remaining_s: float = FILTERS_S_MAX

    def validate(self, name: str, mapping: Mapping, query: dict[str, Any]) -> None:
        """Raises SearchError if the filter is invalid, or if the filters together exceed the time limit."""
        deadline_s = self._now_s() + self._remaining_s

        def check_deadline() -> None:
            charge_inline()
            if self._now_s() > deadline_s:
                raise SearchError(TIMEOUT, f"checking the alias filters exceeded {FILTERS_S_MAX} seconds", 504)

        try:
            run_with_deadline(check_deadline, partial(compile_search, name, mapping, {}, 0, query))
        finally:
            self._remaining_s = deadline_s - self._now_s()
            check_deadline()  # The compiler might have reported the timeout as an invalid value.
