"""The matches of a query and the values of a field as numpy arrays.

A row is the number of a root or nested document in one snapshot. Rows have gaps for deleted documents, and their order
differs between replicas, so ties must be broken by the column `NODE`. Arrays can be cached: never modify one.
Importing this module imports numpy, so modules that every search needs import it on first use.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, compress, pairwise, repeat
from typing import Any, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from services.search.engine import field_kinds

Array: TypeAlias = NDArray[Any]
COMPUTED_SCORE_MAX = 1e30
"""The limit on a computed score, which leaves room for boosts and sums in 32-bit floats."""
_TERM_BYTES = 64
"""The memory of a string in a list, without its characters."""
MERGE_STEP_TERMS = 16_384
"""The approximate number of terms that one step of a merge handles. Other threads can run only between steps."""


class Matches(NamedTuple):
    """Ascending rows and their scores, as int64 and float64. The scores are arbitrary if they were not requested."""

    rows: Array
    scores: Array

    @classmethod
    def unscored(cls, rows: Array) -> "Matches":
        return cls(rows, np.zeros(len(rows)))

    def take(self, selection: Array) -> "Matches":
        """Returns the matches that a mask or ascending positions select."""
        return Matches(self.rows[selection], self.scores[selection])

    def with_score(self, score: float) -> "Matches":
        """Returns the same rows, all with one score."""
        return Matches(self.rows, np.full(len(self.rows), score, np.float64))

    def mask(self, row_count: int) -> Array:
        """Returns for each row of the snapshot whether it matches."""
        mask = np.zeros(row_count, bool)
        mask[self.rows] = True
        return mask


@dataclass(frozen=True)
class Column:
    """The values of one field in a sequence of rows. The row at position `n` has `values[offsets[n]:offsets[n + 1]]`.

    Every value belongs to a row, so `offsets` starts at 0 and ends at `len(values)`.

    The values of a row ascend. Those of a numeric field are int64 or float64, and can repeat. Those of a keyword or
    text field are distinct positions in the sorted `terms`, which can include terms that none of the rows has.
    """

    offsets: Array
    values: Array
    terms: list[str] | None = None

    @classmethod
    def of(cls, field: str, rows: Sequence[Sequence[Any]]) -> "Column":
        """Returns the column of a field, given the ascending values of each row."""
        counts = np.fromiter(map(len, rows), np.int64, len(rows))
        values = list(chain.from_iterable(rows))
        if field_kinds.is_numeric(field):
            return cls(offsets_of(counts), np.array(values, value_type(field)))
        terms = sorted(set(values))
        return cls(offsets_of(counts), _ordinals(values, _positions(terms)), terms)

    @classmethod
    def empty(cls, field: str, row_count: int) -> "Column":
        """Returns a column whose rows have no values."""
        terms: list[str] | None = None if field_kinds.is_numeric(field) else []
        return cls(np.zeros(row_count + 1, np.int64), np.zeros(0, value_type(field)), terms)

    @classmethod
    def concatenate(cls, field: str, parts: Sequence["Column"]) -> "Column":
        """Returns the rows of several columns as one column."""
        if not parts:
            return cls.empty(field, 0)
        if len(parts) == 1:
            return parts[0]
        offsets = offsets_of(np.concatenate([part.counts for part in parts]))
        if field_kinds.is_numeric(field):
            return cls(offsets, np.concatenate([part.values for part in parts]))
        terms, ordinals_by_part = _merge_terms([part.terms or [] for part in parts])
        values = [ordinals[part.values] for ordinals, part in zip(ordinals_by_part, parts, strict=True)]
        return cls(offsets, np.concatenate(values), terms)

    def __len__(self) -> int:
        return len(self.offsets) - 1

    @property
    def nbytes(self) -> int:
        terms = self.terms or []
        characters = 0
        for start in range(0, len(terms), MERGE_STEP_TERMS):  # Other threads can run between the steps.
            characters += sum(map(len, terms[start : start + MERGE_STEP_TERMS]))
        return self.offsets.nbytes + self.values.nbytes + _TERM_BYTES * len(terms) + characters

    @property
    def counts(self) -> Array:
        """The number of values of each row."""
        return np.diff(self.offsets)

    @property
    def owners(self) -> Array:
        """The position of each value's row."""
        if self.is_multi_valued:
            return np.repeat(np.arange(len(self)), self.counts)
        return np.flatnonzero(self.counts)

    @cached_property
    def is_multi_valued(self) -> bool:
        """Whether a row has several values."""
        return bool(self.counts.max(initial=0) > 1)

    @cached_property
    def is_dense(self) -> bool:
        """Whether every row has exactly one value, so that `values` is aligned with the rows."""
        return len(self.values) == len(self) and not self.is_multi_valued

    def take(self, positions: Array) -> "Column":
        """Returns the column of the rows at the given positions, which can repeat and have any order."""
        if self.is_dense:
            return Column(np.arange(len(positions) + 1), self.values[positions], self.terms)
        starts = self.offsets[positions]
        counts = self.offsets[positions + 1] - starts
        return Column(offsets_of(counts), self.values[expand_ranges(starts, counts)], self.terms)

    def reduce(self, mode: str = "min") -> tuple[Array, Array]:
        """Returns the `min`, `max`, `sum`, `avg` or `median` of each row, and a mask of the rows that have values.

        A row without values has 0. The mean or median of integers is rounded half up, and their sum wraps around.
        """
        if self.is_dense:
            return self.values, np.ones(len(self), bool)
        counts = self.counts
        present = counts > 0
        values = np.zeros(len(self), self.values.dtype)
        values[present] = self._reduce_ranges(mode, self.offsets[:-1][present], counts[present])
        return values, present

    def _reduce_ranges(self, mode: str, starts: Array, counts: Array) -> Any:
        """Reduces the values of each row that has any, given their start and their number."""
        values = self.values
        if mode == "min" or not self.is_multi_valued:
            return values[starts]
        if mode == "max":
            return values[starts + counts - 1]
        if mode == "sum":
            return np.add.reduceat(values, starts)
        are_floats = values.dtype == np.float64
        # Integers are divided before they are added, which avoids an overflow.
        if mode == "median":
            lower = values[starts + (counts - 1) // 2]
            upper = values[starts + counts // 2]
            if are_floats:
                return (lower + upper) / 2
            carry = (lower | upper) & 1  # An odd value loses a half in the shift. One or two halves round up to 1.
            return (lower >> 1) + (upper >> 1) + carry
        if are_floats:
            return np.add.reduceat(values, starts) / counts
        quotients, remainders = np.divmod(values, np.repeat(counts, counts))
        remainder_sums = np.add.reduceat(remainders, starts)
        mean_remainders = (2 * remainder_sums + counts) // (2 * counts)  # The division rounds half up.
        return np.add.reduceat(quotients, starts) + mean_remainders

    def mapped(self, values: Array) -> "Column":
        """Returns a column in which each value is replaced by the number at the same position of `values`."""
        if self.is_multi_valued:  # The values of each row must ascend.
            values = values[np.lexsort((values, self.owners))]
        return Column(self.offsets, values)

    def any(self, selected: Array) -> Array:
        """Returns a mask of the rows that have one of the values that the mask `selected` selects."""
        if self.is_dense:
            return selected
        mask = np.zeros(len(self), bool)
        mask[self.owners[selected]] = True
        return mask


class Vectors(NamedTuple):
    """Ascending rows, a float32 matrix of their vectors, and the squared length of each vector."""

    rows: Array
    matrix: Array
    squares: Array

    @classmethod
    def of(cls, rows: Array, values: Sequence[Sequence[bytes]]) -> "Vectors":
        """Returns the vectors of some rows, given a list of at most one packed vector for each."""
        has_vector = np.fromiter(map(bool, values), bool, len(values))
        rows = rows[has_vector]
        packed = b"".join(chain.from_iterable(values))
        components = np.frombuffer(packed, "<f4")
        dimension = len(components) // max(len(rows), 1)
        matrix = components.reshape(len(rows), dimension)
        squares = np.einsum("ij,ij->i", matrix, matrix, dtype=np.float64)
        return cls(rows, matrix, squares)

    @property
    def nbytes(self) -> int:
        return self.rows.nbytes + self.matrix.nbytes + self.squares.nbytes


def rounded(scores: Array) -> Array:
    """Rounds scores to 32-bit floats, which hides the differences between the arithmetic of processors."""
    return np.clip(scores, -COMPUTED_SCORE_MAX, COMPUTED_SCORE_MAX).astype(np.float32).astype(np.float64)


def value_type(field: str) -> type[np.float64 | np.int64]:
    """Returns the type of a column's values."""
    return np.float64 if field_kinds.is_float(field) else np.int64


def offsets_of(counts: Array) -> Array:
    """Returns the offsets of a column whose rows have the given numbers of values."""
    offsets = np.zeros(len(counts) + 1, np.int64)
    np.cumsum(counts, out=offsets[1:])
    return offsets


def expand_ranges(starts: Array, counts: Array) -> Array:
    """Returns the integers of all ranges, each given by its start and length."""
    offsets = offsets_of(counts)
    # Each integer is its own index in the result plus the shift of its range.
    shifts = starts - offsets[:-1]
    positions: Array = np.repeat(shifts, counts) + np.arange(offsets[-1])
    return positions


def follow_links(links: Column, nodes: Array, rows: Array) -> Array:
    """Returns for each row of `links` the one of `rows` whose node equals its value, or -1 if there is none."""
    linked = np.full(len(links), -1)
    if not len(rows):
        return linked
    order = np.argsort(nodes, kind="stable")
    ranks = np.searchsorted(nodes[order], links.values)
    ranks = np.minimum(ranks, len(rows) - 1)  # A value above all nodes would be out of range.
    candidates = order[ranks]
    is_match = nodes[candidates] == links.values
    linked[links.owners] = np.where(is_match, rows[candidates], -1)
    return linked


def _merge_terms(lists: list[list[str]]) -> tuple[list[str], list[Array]]:
    """Returns the sorted union of sorted lists, and the position that each term of each list has in it."""
    # A sample of the terms divides all lists into steps, which are merged one after another.
    stride = max(1, MERGE_STEP_TERMS // len(lists))
    sample = sorted(chain.from_iterable(terms[stride::stride] for terms in lists))
    bounds = sample[:: len(lists)]
    edges = []  # For each list, the positions at which the steps start and end.
    for terms in lists:
        cuts = [bisect_left(terms, bound) for bound in bounds]
        edges.append([0, *cuts, len(terms)])

    union: list[str] = []
    ordinals = [np.empty(len(terms), np.int64) for terms in lists]
    for starts, ends in pairwise(zip(*edges, strict=True)):
        spans = list(map(slice, starts, ends))
        step_lists = [terms[span] for terms, span in zip(lists, spans, strict=True)]
        step_union, step_ordinals = _insert_terms(step_lists)
        for number, span in enumerate(spans):
            ordinals[number][span] = len(union) + step_ordinals[number]
        union += step_union
    return union, ordinals


def _insert_terms(lists: list[list[str]]) -> tuple[list[str], list[Array]]:
    """Returns the result of `_merge_terms` in one step. The terms of the longest list are only copied."""
    longest = max(lists, key=len)
    shorter_terms = chain.from_iterable(terms for terms in lists if terms is not longest)
    others = list(dict.fromkeys(sorted(shorter_terms)))

    insertion_points = np.fromiter(map(bisect_left, repeat(longest), others), np.int64)
    # Both bisections return the same position only for a term that `longest` lacks.
    is_new = insertion_points == np.fromiter(map(bisect_right, repeat(longest), others), np.int64)
    new_terms = list(compress(others, is_new.tolist()))
    union = np.insert(np.array(longest, object), insertion_points[is_new], np.array(new_terms, object))

    # Each term moves up by the number of new terms that precede it.
    insertions = np.bincount(insertion_points[is_new], minlength=len(longest))
    longest_ordinals = np.arange(len(longest)) + np.cumsum(insertions)[: len(longest)]
    preceding_new_terms = np.cumsum(is_new) - is_new
    other_ordinals = insertion_points + preceding_new_terms
    other_positions = _positions(others)
    ordinals = []
    for terms in lists:
        if terms is longest:
            ordinals.append(longest_ordinals)
        else:
            ordinals.append(other_ordinals[_ordinals(terms, other_positions)])
    return union.tolist(), ordinals


def _positions(terms: list[str]) -> dict[str, int]:
    return dict(zip(terms, range(len(terms)), strict=True))


def _ordinals(values: list[str], positions: dict[str, int]) -> Array:
    return np.fromiter(map(positions.__getitem__, values), np.int64, len(values))
