"""The option `_source` of the APIs that return documents by ID."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

import msgspec

from runtime.pacing import SLICE_US, CooperativeYielder
from services.search.api.rest import Call
from services.search.execution.source_filter import SourceFilter
from services.search.options import Options, check_patterns
from services.search.query.page import PATTERNS_MAX
from services.search.work_budget import WorkBudget
from structures.json_values import decode_json_value

ResultT = TypeVar("ResultT")

SELECTION_S_MAX = 30.0
INVALID = "action_request_validation_exception"
SOURCE_PARAMETERS = "routing _source _source_excludes _source_includes"


def source_filter(call: Call) -> dict[str, list[str]] | bool:
    """Returns the `_source` option that the URL parameters describe."""
    includes = call.names("_source") + call.names("_source_includes")
    excludes = call.names("_source_excludes")
    if includes == ["false"]:
        return False
    includes = [each for each in includes if each != "true"]
    return {"includes": includes, "excludes": excludes} if includes or excludes else True


def source_patterns(selection: Any) -> tuple[list[str], list[str]]:
    """Returns the includes and the excludes of a `_source` option. Raises SearchError."""
    if isinstance(selection, bool):
        return [], []
    patterns = Options("_source", selection if isinstance(selection, dict) else {"includes": selection})
    includes, excludes = (patterns.texts(key) + patterns.texts(key + "s") for key in ("include", "exclude"))
    patterns.finish()
    if len(check_patterns(includes + excludes)) > PATTERNS_MAX:
        raise patterns.error(f"can have at most {PATTERNS_MAX} patterns")
    return includes, excludes


class Selection:
    """The current `_source` option of a request. Consecutive documents with the same patterns share a filter."""

    def __init__(self, option: Any = True) -> None:
        self.option = option
        self._parsed_option: Any = True
        self._patterns: tuple[list[str], list[str]] = [], []
        self._count = 0
        self._filter: SourceFilter | None = None

    def count_patterns(self) -> int:
        """Returns the number of patterns, in which a long one counts as several. Raises SearchError."""
        if self.option is not self._parsed_option:
            if (patterns := source_patterns(self.option)) != self._patterns:
                self._patterns = patterns
                self._filter = None
                self._count = sum(1 + len(each) // 32 for own in patterns for each in own)
            self._parsed_option = self.option
        return self._count

    def apply(self, source: bytes) -> msgspec.Raw:
        """Filters a source with the patterns that `count_patterns` has parsed."""
        self._filter = self._filter or SourceFilter(*self._patterns)
        return msgspec.Raw(msgspec.json.encode(self._filter.apply(decode_json_value(source))))


class SourceSelector:
    """Applies `_source` options without holding the event loop for long."""

    def __init__(self) -> None:
        self.yielder = CooperativeYielder()
        self._thread = asyncio.Lock()

    async def select(self, source: bytes, selection: Selection) -> msgspec.Raw:
        """Returns the part of a source that a `_source` option selects. An expensive filter runs in a thread."""
        if not (patterns := selection.count_patterns()):
            return msgspec.Raw(source)
        # Each key, about every 16 bytes, is matched against each pattern unless its path is cached.
        if (cost_us := (1 + patterns) * (1 + len(source) // 16)) <= SLICE_US:
            await self.yielder.record_work(cost_us)
            return selection.apply(source)
        return await self.run_in_thread(partial(selection.apply, source))

    async def run_in_thread(self, select: Callable[[], ResultT]) -> ResultT:
        """Calls a function that selects parts of one document. Raises SearchError after `SELECTION_S_MAX`."""
        return await WorkBudget(self._thread).run_in_thread(select, limit_s=SELECTION_S_MAX)
