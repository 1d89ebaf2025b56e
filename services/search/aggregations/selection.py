"""The arrays with which an aggregation is collected for all buckets of its parent at once."""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from services.search.engine.columns import Array, expand_ranges, offsets_of
from services.search.errors import SearchError

ENTRIES_MAX = 5_000_000
"""The limit on the entries that one aggregation has in memory at once, as a document can be in many buckets."""


class TooManyEntriesError(SearchError):
    """The entries exceed the limit. Those of fewer parent buckets can still fit."""


def check_entries(count: float, stored: int) -> None:
    """Raises SearchError if there would be too many entries for `stored` rows or values.

    That number must not count the entries of a parent, or else each level of aggregations would raise the limit.
    """
    if count > (limit := max(ENTRIES_MAX, 4 * stored)):
        reason = f"an aggregation has more than {limit} pairs of a document and a bucket or value"
        raise TooManyEntriesError("circuit_breaking_exception", reason, 429)


class Selection(NamedTuple):
    """The documents of `size` buckets. Each entry has a row and its bucket, the owner. A row can have many entries."""

    rows: Array
    owners: Array
    size: int
    scores: Array | None = None

    def take(self, positions: Array) -> "Selection":
        scores = None if self.scores is None else self.scores[positions]
        return Selection(self.rows[positions], self.owners[positions], self.size, scores)

    def part(self, start: int, end: int) -> "Selection":
        """Returns the documents of a range of the buckets."""
        own = self.take(np.flatnonzero((self.owners >= start) & (self.owners < end)))
        return own._replace(owners=own.owners - start, size=end - start)

    def counts(self) -> Array:
        return np.bincount(self.owners, minlength=self.size)


class Keys(NamedTuple):
    """The keys of the entries of a selection. A key is a code below `size`, and codes are in the order of the keys."""

    positions: Array
    """The entry that has each code, ascending. An entry has a code only once."""
    codes: Array
    size: int
    decode: Callable[[Array], list[Any]]

    def take(self, selected: Array) -> "Keys":
        return self._replace(positions=self.positions[selected], codes=self.codes[selected])

    def distinct(self) -> "Keys":
        """Removes repetitions, given that the codes of each entry ascend."""
        is_first = np.ones(len(self.codes), bool)
        is_first[1:] = (self.positions[1:] != self.positions[:-1]) | (self.codes[1:] != self.codes[:-1])
        return self if is_first.all() else self.take(is_first)


class Groups(NamedTuple):
    """Buckets, ordered by their owners, with the entries of the parent's selection that they contain."""

    owners: Array
    codes: Array
    counts: Array
    positions: Array
    """The entry of each member."""
    numbers: Array
    """The bucket of each member."""

    @classmethod
    def of(cls, selection: Selection, keys: Keys, empty: Array | None = None) -> "Groups":
        """Returns a bucket for each key of each owner. Every owner has one for the codes in `empty`."""
        size = max(1, keys.size)
        combined = keys.codes if selection.size == 1 else selection.owners[keys.positions] * size + keys.codes
        if empty is not None:
            check_entries(selection.size * len(empty), 0)
            combined = np.concatenate([combined, (np.arange(selection.size)[:, None] * size + empty).ravel()])
        distinct, numbers = enumerate_values(combined)
        numbers = numbers[: len(keys.codes)]
        owners, codes = np.divmod(distinct, size)
        return cls(owners, codes, np.bincount(numbers, minlength=len(distinct)), keys.positions, numbers)

    def take(self, kept: Array) -> "Groups":
        """Returns the buckets with the given numbers, which must be ordered by owner."""
        renumbered = np.full(len(self.codes), -1)
        renumbered[kept] = np.arange(len(kept))
        members = np.flatnonzero((numbers := renumbered[self.numbers]) >= 0)
        return Groups(self.owners[kept], self.codes[kept], self.counts[kept], self.positions[members], numbers[members])

    def selection(self, parent: Selection) -> Selection:
        scores = None if parent.scores is None else parent.scores[self.positions]
        return Selection(parent.rows[self.positions], self.numbers, len(self.codes), scores)


def enumerate_values(values: Array) -> tuple[Array, Array]:
    """Returns the distinct values in order, and the position of each value among them."""
    if values.dtype.kind == "i" and len(values) and int(values.max()) - (lowest := int(values.min())) < 8 * len(values):
        is_present = np.bincount(offsets := values - lowest) > 0
        return np.flatnonzero(is_present) + lowest, (np.cumsum(is_present) - 1)[offsets]
    return np.unique(values, return_inverse=True)


def first_of_each(owners: Array, criteria: list[Array], limit: int) -> Array:
    """Returns the positions of each owner's first `limit` items by ascending criteria, ordered by owner."""
    order = np.lexsort((*reversed(criteria), owners))
    counts = np.bincount(owners)
    return order[expand_ranges(offsets_of(counts)[:-1], np.minimum(counts, limit))]


def split(items: list[Any], owners: Array, size: int) -> list[list[Any]]:
    """Returns the items of each owner, given that the owners ascend."""
    return [items[start:end] for start, end in pairwise(np.searchsorted(owners, np.arange(size + 1)).tolist())]


def join(left: Array, right: Array, stored: int) -> tuple[Array, Array]:
    """Returns the positions of all pairs of equal values, in the order of `left`. `right` must ascend."""
    if not len(right):
        return right, right
    starts = np.minimum(np.searchsorted(right, left), len(right) - 1)
    # The end of each run of equal values. A second search would take several times longer.
    ends = np.append(np.flatnonzero(right[1:] != right[:-1]) + 1, len(right))
    ends = np.repeat(ends, np.diff(ends, prepend=0))
    counts = np.where(right[starts] == left, ends[starts] - starts, 0)
    check_entries(counts.sum(), stored)
    return np.repeat(np.arange(len(left)), counts), expand_ranges(starts, counts)
