"""The arrays with which an aggregation is collected for all buckets of its parent at once."""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from services.search.engine import memory
from services.search.engine.columns import Array, expand_ranges, offsets_of
from services.search.errors import SearchError

ENTRY_BYTES = 100
"""The memory for a pair of a document and a bucket or value, in all arrays that an aggregation derives from it."""
_DENSE_RATIO = 8
"""Integers are counted instead of sorted if their range is less than this many times their number."""


class TooManyEntriesError(SearchError):
    """The entries exceed the limit. Those of fewer parent buckets can still fit."""


def check_entries(count: float, stored: int) -> None:
    """Raises TooManyEntriesError if `count` entries exceed the memory limit.

    `stored` is the number of rows or values that the shard itself holds, with which the limit grows. It must not count
    the entries of a parent, or else each level of aggregations would raise the limit. Pass 0 for the base limit.
    """
    limit = memory.items_max(ENTRY_BYTES, stored)
    if count > limit:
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
        part = self.where((self.owners >= start) & (self.owners < end))
        return part._replace(owners=part.owners - start, size=end - start)

    def where(self, mask: Array) -> "Selection":
        """Returns the entries that a mask selects."""
        return self.take(np.flatnonzero(mask))

    def counts(self) -> Array:
        return np.bincount(self.owners, minlength=self.size)


class Keys(NamedTuple):
    """The keys of the entries of a selection. A key is a code below `size`, and codes are in the order of the keys."""

    positions: Array
    """For each item of `codes`, the index of its entry in the selection, ascending. An entry has a code only once."""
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
    """Buckets, ordered by their owners, with the entries of the parent's selection that they contain.

    `owners`, `codes` and `counts` have an item for each bucket. `positions` and `numbers` have one for each member,
    which is a pair of an entry and a bucket that contains it.
    """

    owners: Array
    codes: Array
    counts: Array
    positions: Array
    """For each member, the index of its entry in the parent's selection."""
    numbers: Array
    """For each member, the index of its bucket in `owners`, `codes` and `counts`."""

    @classmethod
    def of(cls, selection: Selection, keys: Keys, empty: Array | None = None) -> "Groups":
        """Returns a bucket for each key of each owner. Every owner has one for the codes in `empty`."""
        # A pair of an owner and a code is one integer.
        radix = max(1, keys.size)
        pairs = keys.codes
        if selection.size != 1:
            pairs = selection.owners[keys.positions] * radix + keys.codes
        if empty is not None:
            check_entries(selection.size * len(empty), stored=0)
            owner_offsets = np.arange(selection.size) * radix
            empty_pairs = np.add.outer(owner_offsets, empty)
            pairs = np.concatenate([pairs, empty_pairs.ravel()])
        distinct_pairs, bucket_of_pair = enumerate_values(pairs)
        bucket_of_member = bucket_of_pair[: len(keys.codes)]  # The pairs for `empty` are not members.
        owners, codes = np.divmod(distinct_pairs, radix)
        counts = np.bincount(bucket_of_member, minlength=len(distinct_pairs))
        return cls(owners, codes, counts, keys.positions, bucket_of_member)

    def take(self, buckets: Array) -> "Groups":
        """Returns the buckets with the given indexes, which must be ordered by owner."""
        new_index_of_bucket = np.full(len(self.codes), -1)  # -1 marks a bucket that is dropped.
        new_index_of_bucket[buckets] = np.arange(len(buckets))
        bucket_of_member = new_index_of_bucket[self.numbers]
        remaining_members = np.flatnonzero(bucket_of_member >= 0)
        return Groups(
            self.owners[buckets],
            self.codes[buckets],
            self.counts[buckets],
            self.positions[remaining_members],
            bucket_of_member[remaining_members],
        )

    def at_least(self, count: int) -> "Groups":
        """Returns the buckets that have at least `count` documents."""
        return self.take(np.flatnonzero(self.counts >= count))

    def selection(self, parent: Selection) -> Selection:
        """Returns the documents of these buckets, for their sub-aggregations."""
        scores = None if parent.scores is None else parent.scores[self.positions]
        return Selection(parent.rows[self.positions], self.numbers, len(self.codes), scores)


def enumerate_values(values: Array) -> tuple[Array, Array]:
    """Returns the distinct values in order, and the position of each value among them."""
    if values.dtype == np.int64 and len(values):
        lowest = int(values.min())
        if int(values.max()) - lowest < _DENSE_RATIO * len(values):
            offsets = values - lowest
            is_present = np.bincount(offsets) > 0
            ranks = np.cumsum(is_present) - 1
            return np.flatnonzero(is_present) + lowest, ranks[offsets]
    return np.unique(values, return_inverse=True)


def first_of_each(owners: Array, criteria: list[Array], limit: int) -> Array:
    """Returns the positions of each owner's first `limit` items by ascending criteria, ordered by owner."""
    order = np.lexsort((*reversed(criteria), owners))  # The last key of `lexsort` takes precedence.
    item_counts = np.bincount(owners)
    owner_starts = offsets_of(item_counts)[:-1]
    selected_counts = np.minimum(item_counts, limit)
    selected_ranks = expand_ranges(owner_starts, selected_counts)
    return order[selected_ranks]


def split(items: list[Any], owners: Array, size: int) -> list[list[Any]]:
    """Returns the items of each owner, given that the owners ascend."""
    offsets = np.searchsorted(owners, np.arange(size + 1))
    return [items[start:end] for start, end in pairwise(offsets.tolist())]


def join(left: Array, right: Array, stored: int) -> tuple[Array, Array]:
    """Returns the indexes in `left` and in `right` of all pairs of equal values, in the order of `left`.

    `right` must ascend. `stored` is passed to `check_entries`.
    """
    if not len(right):
        no_indexes = right
        return no_indexes, no_indexes

    # Find the end of the run of equal values for each item of `right`. A second search would take several times longer.
    value_changes = np.flatnonzero(right[1:] != right[:-1]) + 1
    run_ends = np.append(value_changes, len(right))
    run_lengths = np.diff(run_ends, prepend=0)
    run_end_by_item = np.repeat(run_ends, run_lengths)

    # Find the run for each item of `left`. A value above all of `right` would get an index past the end.
    match_starts = np.searchsorted(right, left)
    match_starts = np.minimum(match_starts, len(right) - 1)
    has_match = right[match_starts] == left
    match_counts = np.where(has_match, run_end_by_item[match_starts] - match_starts, 0)
    check_entries(match_counts.sum(), stored)

    left_indexes = np.repeat(np.arange(len(left)), match_counts)
    right_indexes = expand_ranges(match_starts, match_counts)
    return left_indexes, right_indexes
