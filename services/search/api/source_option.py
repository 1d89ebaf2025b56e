"""The option `_source` of the APIs that return documents by ID."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from runtime.pacing import CooperativeYielder
from services.search.api.rest import Call
from services.search.execution.source_filter import SourceFilter
from services.search.options import Options, check_patterns
from services.search.query.page import PATTERNS_MAX
from services.search.query.returned_fields import parse_source_patterns
from services.search.work_budget import WorkBudget
from structures.json_values import decode_json_value

SOURCE_PARAMETERS = "routing _source _source_excludes _source_includes"


def has_source_parameter(call: Call) -> bool:
    """Returns whether one of the `_source` URL parameters is present and unread."""
    return any(key.startswith("_source") for key in call.options.unread)


def source_filter(call: Call) -> dict[str, list[str]] | bool:
    """Returns the `_source` option that the URL parameters describe."""
    includes = call.names("_source") + call.names("_source_includes")
    excludes = call.names("_source_excludes")
    if includes == ["false"]:
        return False
    includes = [pattern for pattern in includes if pattern != "true"]
    if not includes and not excludes:
        return True
    return {"includes": includes, "excludes": excludes}


def source_patterns(option: Any) -> tuple[list[str], list[str]]:
    """Returns the includes and the excludes of a `_source` option. Raises SearchError."""
    includes, excludes = parse_source_patterns(option)
    check_patterns(includes + excludes)
    if len(includes) + len(excludes) > PATTERNS_MAX:
        raise Options("_source", {}).error(f"can have at most {PATTERNS_MAX} patterns")
    return includes, excludes


class SourceSelector:
    """Applies the `_source` options of one request. Consecutive documents with the same patterns share a filter."""

    def __init__(self, new_budget: Callable[[], WorkBudget], yielder: CooperativeYielder) -> None:
        self._new_budget = new_budget
        self._yielder = yielder
        self._option: Any = True
        self._patterns: tuple[list[str], list[str]] = ([], [])
        """The includes and the excludes of `_option`."""
        self._filter: SourceFilter | None = None
        """The filter for `_patterns`, or None if no document has needed it yet."""

    async def select(self, source: bytes, option: Any) -> msgspec.Raw:
        """Returns the part of a source that a `_source` option selects. Raises SearchError."""
        if option is not self._option:
            self._use_option(option)
        includes, excludes = self._patterns
        if not includes and not excludes:
            return msgspec.Raw(source)
        await self._yielder.record_work(len(source))
        # With one budget for the request, every document after the first few would wait for a thread.
        return await self._new_budget().run(partial(self._apply_filter, source), [msgspec.Raw(source)])

    def _use_option(self, option: Any) -> None:
        patterns = source_patterns(option)
        self._option = option
        if patterns != self._patterns:
            self._patterns = patterns
            self._filter = None

    def _apply_filter(self, source: bytes) -> msgspec.Raw:
        if self._filter is None:
            self._filter = SourceFilter(*self._patterns)
        selected = self._filter.apply(decode_json_value(source))
        return msgspec.Raw(msgspec.json.encode(selected))
