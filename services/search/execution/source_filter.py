"""Selects the parts of a document's source that a `_source` option requests."""

from typing import Any

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import find_text, glob_matches

CACHED_PATHS_MAX = 10_000
CACHED_PATH_LENGTH_MAX = 1024
STEPS_MAX = 2_000_000_000
"""The limit on the work for one source. A step reads one character, and takes about a nanosecond."""
_PATTERN_STEPS = 64
_COMPARISON_STEPS = 2000
_STAR_STEPS = 1000


class _PathPatterns:
    """A list of patterns that remembers its result for each field path."""

    def __init__(self, patterns: list[str]) -> None:
        self._patterns = [(max(each.split("*"), key=len), each) for each in dict.fromkeys(patterns)]
        """Each pattern after its longest literal part, which a matching path must contain."""
        self._weight = sum(1 + min(len(literal) // 32, 16) ** 2 for literal, _ in self._patterns)
        """A search for a long literal can compare it at every position of a short path."""
        self._results: dict[str, bool] = {}
        self._steps = 0
        self._capacity = CACHED_PATHS_MAX

    def start_source(self) -> None:
        """Resets the limit. A full cache would make each repeated path of the next source count."""
        self._steps = 0
        if len(self._results) >= CACHED_PATHS_MAX:
            self._results.clear()
        self._capacity = len(self._results) + CACHED_PATHS_MAX

    def selects(self, path: str) -> bool:
        """Returns whether a pattern matches the path or an object that contains it. A key can contain dots."""
        if not self._patterns and len(path) <= CACHED_PATH_LENGTH_MAX:
            return False
        if (result := self._results.get(path)) is None:
            self._count((len(path) + _PATTERN_STEPS) * max(1, self._weight))
            result = any(
                self._matches(pattern, path)
                for literal, pattern in self._patterns
                if (literal in path if len(path) <= CACHED_PATH_LENGTH_MAX else find_text(path, literal) >= 0)
            )
            if len(self._results) < self._capacity and len(path) <= CACHED_PATH_LENGTH_MAX:
                self._results[path] = result
        return result

    def _matches(self, pattern: str, path: str) -> bool:
        self._count(_COMPARISON_STEPS + _STAR_STEPS * pattern.count("*") + 4 * (len(pattern) + len(path)))
        return glob_matches(pattern, path) or ("." in path and glob_matches(pattern + ".*", path))

    def _count(self, steps: int) -> None:
        check_deadline()
        self._steps += steps
        if self._steps > STEPS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, "the document's paths are too many or too long for [_source]")


class SourceFilter:
    """The patterns of a `_source` option. Use one filter for all documents of a request, which share most paths."""

    def __init__(self, includes: list[str], excludes: list[str]) -> None:
        """Creates a filter. An empty `includes` selects everything."""
        self._includes = _PathPatterns(includes)
        self._excludes = _PathPatterns(excludes)
        self._includes_all = not includes

    def apply(self, source: Any, prefix: str = "") -> Any:
        """Returns the selected part of a source. `prefix` is the path of a nested document, with a final dot.

        Raises SearchError if that would take too long.
        """
        self._includes.start_source()
        self._excludes.start_source()
        return self._select(source, prefix, self._includes_all)

    def _select(self, source: Any, prefix: str, is_included: bool) -> Any:
        if isinstance(source, list):
            kept = [self._select(each, prefix, is_included) for each in source]
            return kept if is_included else [each for each in kept if each]
        if not isinstance(source, dict):
            return source if is_included else None
        result = {}
        for key, value in source.items():
            path = prefix + key
            if not self._excludes.selects(path):
                is_selected = is_included or self._includes.selects(path)
                if (kept := self._select(value, path + ".", is_selected)) or is_selected:
                    result[key] = kept
        return result
