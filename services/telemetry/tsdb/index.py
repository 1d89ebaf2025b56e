"""The label index: series IDs by label set, and posting lists by label."""

from array import array
from collections.abc import Sequence

import numpy as np

from cluster.replica import Steps
from services.telemetry.promql.literals import compile_pattern
from services.telemetry.series import Labels, Matcher
from services.telemetry.tsdb.bounds import BOUND_LABELS, escape_decimal_points, normalize_bound, other_spellings
from services.telemetry.tsdb.labels import metric_name
from services.telemetry.tsdb.runs import Column

STEP_COST = 4_000_000
"""The regex matching cost after which a lookup yields to other tasks. A match costs the number of RE2 instructions
times the number of characters.
"""
MATCH_COST_MIN = 2000
BOUNDS_PER_STEP = 2000
REMOVALS_PER_STEP = 1000
"""Number of series, or of short posting lists, that are removed before other tasks run."""
_POSTINGS_PER_REMOVAL = 500
"""Number of IDs in a posting list that take about as long to copy as one series takes to remove."""


class LabelIndex:
    """The inverted index from labels to series IDs. IDs must be added in ascending order."""

    def __init__(self) -> None:
        self.ids: dict[Labels, int] = {}
        self.labels: dict[int, Labels] = {}
        self.names: dict[int, str] = {}
        self.postings: dict[str, dict[str, array[int]]] = {}
        """Series IDs by label name and value."""

    def add(self, series_id: int, labels: Labels) -> None:
        self.names[series_id] = metric_name(labels)
        self.ids[labels] = series_id
        self.labels[series_id] = labels
        for name, value in labels:
            values = self.postings.setdefault(name, {})
            if value in values:
                values[value].append(series_id)
            else:
                values[value] = array("q", (series_id,))

    def remove(self, ids: Sequence[int]) -> Steps[None]:
        """Removes series, and the label names and values that only they had. Between the steps, `match` may return IDs
        that are no longer in `labels`.
        """
        removed: dict[tuple[str, str], list[int]] = {}
        for count, series_id in enumerate(ids, 1):
            labels = self.labels.pop(series_id)
            del self.ids[labels], self.names[series_id]
            for pair in labels:
                removed.setdefault(pair, []).append(series_id)
            if count % REMOVALS_PER_STEP == 0:
                yield
        cost = 0
        while removed:
            (name, value), removed_ids = removed.popitem()
            values = self.postings[name]
            cost += 1 + len(values[value]) // _POSTINGS_PER_REMOVAL
            if len(removed_ids) < len(values[value]):
                posting = np.frombuffer(values[value], np.int64)
                remaining = np.delete(posting, np.searchsorted(posting, removed_ids))
                values[value] = array("q", remaining.tobytes())
                cost += 4 + len(removed_ids) // 20
            else:
                del values[value]
                if not values:
                    del self.postings[name]
            if cost >= REMOVALS_PER_STEP:
                cost = 0
                yield

    def all_ids(self) -> Column:
        """Returns all series IDs in ascending order."""
        return np.fromiter(self.labels, np.int64, len(self.labels))

    def match(self, matchers: Sequence[Matcher]) -> Steps[Column]:
        """Returns the ascending IDs of the series that satisfy all matchers. Raises ValueError for a bad pattern."""
        last_id = next(reversed(self.labels), 0)
        result: Column | None = None  # None stands for all series.
        # Equality matchers with a value come first, because their posting lists avoid a list of all series.
        ordered = sorted(matchers, key=lambda matcher: matcher.operator != "=" or not matcher.value)
        for name, operator, text in ordered:
            # A series without the label behaves like the empty value, so list the values that behave differently.
            if operator in ("=", "!="):
                matches_empty = not text
                values = yield from self._equal_values(name, text)
            else:
                matches_empty, values = yield from self._match_values(name, text)
            postings = self.postings.get(name, {})
            posting_lists = [postings[value] for value in values if value in postings]
            ids = np.frombuffer(b"".join(posting_lists), np.int64)
            # If the matcher accepts the empty value, `ids` are the series that it rejects.
            is_negated = operator in ("!=", "!~")
            is_excluded = not matches_empty if is_negated else matches_empty
            if result is None and not is_excluded:
                result = np.sort(ids)
            else:
                result = self.all_ids() if result is None else result
                result = result[np.isin(result, ids, invert=is_excluded)]
            yield
        result = self.all_ids() if result is None else result
        return result[result <= last_id]  # A series that was added between steps has not met every matcher.

    def _equal_values(self, name: str, text: str) -> Steps[list[str]]:
        """Returns the values of label `name` that equal `text`, or all values if `text` is empty."""
        if not text:
            return [*self.postings.get(name, ())]
        if name not in BOUND_LABELS.values():
            return [text]
        wanted = normalize_bound(text)
        values = []
        for count, value in enumerate([*self.postings.get(name, ())], 1):
            if normalize_bound(value) == wanted:
                values.append(value)
            if count % BOUNDS_PER_STEP == 0:
                yield
        return values

    def _match_values(self, name: str, text: str) -> Steps[tuple[bool, list[str]]]:
        """Returns whether regex `text` matches "", and the values of label `name` that give the opposite result."""
        pattern = compile_pattern(text)
        fullmatch = pattern.fullmatch
        instructions = pattern.programsize
        matches_empty = fullmatch("") is not None
        values = []
        cost = 0
        is_bound = name in BOUND_LABELS.values()
        number_pattern = compile_pattern(escape_decimal_points(text)) if is_bound else pattern
        if text != ".*":
            for value in [*self.postings.get(name, ())]:
                is_match = fullmatch(value) is not None
                cost += MATCH_COST_MIN + instructions * len(value)
                if is_bound and not is_match:
                    for spelling in other_spellings(value):
                        is_match |= number_pattern.fullmatch(spelling) is not None
                        cost += MATCH_COST_MIN + instructions * len(spelling)
                if is_match != matches_empty:
                    values.append(value)
                if cost >= STEP_COST:
                    cost = 0
                    yield
        return matches_empty, values
