"""Chooses a range of values that probably contains the first matches of a numeric sort.

tantivy reads the sort value of every match. A filter on such a range skips most matches, because it reads the postings
of the range instead. The range comes from a sample, so the caller must search again if it has too few matches.
"""

from collections.abc import Callable
from math import inf
from typing import Any

from tantivy import DocAddress

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.real.array_cache import Segment

SAMPLED_ROWS = 512
ROWS_PER_HIT = 48
"""The rows in a range for each requested match."""
SCAN_RATIO_MIN = 16
"""A range is used only if the query alone would read this many times more rows."""


class SortRanges:
    """The sampled values of one snapshot. They include deleted documents."""

    def __init__(self, searcher: Any, slots: dict[str, str], segments: list[Segment]) -> None:
        self._searcher = searcher
        self._slots = slots
        self._sizes = [segment.size for segment in segments]
        self._row_count = sum(self._sizes)
        self._step = max(1, self._row_count // SAMPLED_ROWS)
        """The number of rows that each sampled value represents."""
        self._samples: dict[str, list[Any]] = {}

    def choose(
        self, query: q.Query, field: str, descending: bool, limit: int, cost: Callable[[q.Query], float]
    ) -> q.Range | None:
        """Returns a range with one inclusive bound, or None if it would save little. `cost` is that of the snapshot."""
        # The bound is the sampled value at `rank`. A range that reaches `rank_max` has too many rows to be useful.
        rank = limit * ROWS_PER_HIT // self._step + 1
        scanned_rows_per_rank = self._step * SCAN_RATIO_MIN
        if rank * scanned_rows_per_rank > self._row_count:
            return None
        if not field_kinds.is_numeric(field) or cost(query) == inf:
            return None
        scanned_rows = min(_scanned_rows(query, cost), self._row_count)
        rank_max = int(scanned_rows // scanned_rows_per_rank)
        if rank >= rank_max:
            return None
        values = self._sample(field)
        if descending:
            values = values[::-1]
        if rank >= len(values):
            return None
        bound = values[rank]
        if rank_max < len(values) and values[rank_max] == bound:  # Too many rows have that value.
            return None
        return q.Range(field, lower=bound) if descending else q.Range(field, upper=bound)

    def _sample(self, field: str) -> list[Any]:
        """Returns the ascending values of evenly spaced rows."""
        if field not in self._samples:
            addresses = []
            for segment, size in enumerate(self._sizes):
                addresses += [DocAddress(segment, row) for row in range(self._step // 2, size, self._step)]
            values = self._searcher.fast_field_values(self._slots[field], addresses)
            self._samples[field] = sorted(value for value in values if value is not None)
        return self._samples[field]


def _scanned_rows(query: q.Query, cost: Callable[[q.Query], float]) -> float:
    """Estimates the rows that a query visits. The rarest clause of a conjunction determines them."""
    if isinstance(query, q.Bool) and (query.must or query.filter):
        return min(_scanned_rows(clause, cost) for clause in query.must + query.filter)
    if isinstance(query, q.Boost):
        return _scanned_rows(query.query, cost)
    return cost(query)
