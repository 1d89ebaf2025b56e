"""Selects the parts of a document's source that a `_source` option requests."""

from typing import Any

from services.search.engine.deadline import check_deadline
from services.search.options import glob_matches
from services.search.result_size import ITEM_BYTES

CACHE_BYTES_MAX = 2 << 20
"""The size of the paths whose results a list of patterns remembers."""


def _longest_literal(pattern: str) -> str:
    return max(pattern.split("*"), key=len)


class _PathPatterns:
    """A list of patterns that remembers its result for each field path."""

    def __init__(self, patterns: list[str]) -> None:
        self._literals = {pattern: _longest_literal(pattern) for pattern in patterns}
        """A matching path must contain the pattern's literal, which is much faster to test than the pattern."""
        self._results: dict[str, bool] = {}
        self._cached_bytes = 0

    def selects(self, path: str) -> bool:
        """Returns whether a pattern matches the path or an object that contains it. A key can contain dots."""
        if not self._literals:
            return False
        result = self._results.get(path)
        if result is None:
            result = self._matches(path)
            self._remember(path, result)
        return result

    def _matches(self, path: str) -> bool:
        check_deadline()
        for pattern, literal in self._literals.items():
            if literal not in path:
                continue
            check_deadline()
            if glob_matches(pattern, path):
                return True
            if "." in path and glob_matches(pattern + ".*", path):
                return True
        return False

    def _remember(self, path: str, result: bool) -> None:
        if self._cached_bytes > CACHE_BYTES_MAX:
            self._results.clear()
            self._cached_bytes = 0
        self._results[path] = result
        self._cached_bytes += ITEM_BYTES + len(path)


class SourceFilter:
    """The patterns of a `_source` option. Use one filter for all documents of a request, which share most paths."""

    def __init__(self, includes: list[str], excludes: list[str]) -> None:
        """Creates a filter. An empty `includes` selects everything."""
        self._includes = _PathPatterns(includes)
        self._excludes = _PathPatterns(excludes)
        self._includes_all = not includes

    def apply(self, source: Any, prefix: str = "") -> Any:
        """Returns the selected part of a source. `prefix` is the path of a nested document, with a final dot."""
        return self._select(source, prefix, self._includes_all)

    def _select(self, source: Any, prefix: str, is_included: bool) -> Any:
        if isinstance(source, list):
            items = [self._select(item, prefix, is_included) for item in source]
            if is_included:
                return items
            return [item for item in items if item]
        if not isinstance(source, dict):
            return source if is_included else None
        result = {}
        for key, value in source.items():
            path = prefix + key
            if self._excludes.selects(path):
                continue
            is_selected = is_included or self._includes.selects(path)
            selected = self._select(value, path + ".", is_selected)
            if is_selected or selected:
                result[key] = selected
        return result
