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


@dataclass(frozen=True)
class Column:
    """The values of one field in a sequence of rows. The row at position `n` has `values[offsets[n]:offsets[n + 1]]`.

    Every value belongs to a row, so `offsets` starts at 0 and ends at `len(values)`.

    The values of a row ascend. They are int64 for `i:` fields and float64 for `f:` fields, and can repeat. For `k:` and
    `t:` fields they are distinct positions in the sorted `terms`, which can include terms that none of the rows has.
    """

    offsets: Array
    values: Array
    terms: list[str] | None = None

    @classmethod
    def of(cls, field: str, rows: Sequence[Sequence[Any]]) -> "Column":
        """Returns the column of a field, given the ascending values of each row."""
        counts = np.fromiter(map(len, rows), np.int64, len(rows))
        values = list(chain.from_iterable(rows))
        if field[0] in "if":
            return cls(offsets_of(counts), np.array(values, value_type(field)))
        terms = sorted(set(values))
        return cls(offsets_of(counts), _ordinals(values, _positions(terms)), terms)

    @classmethod
    def concatenate(cls, field: str, parts: Sequence["Column"]) -> "Column":
        """Returns the rows of several columns as one column."""
        if len(parts) < 2:
            return parts[0] if parts else cls.of(field, [])
        offsets = offsets_of(np.concatenate([each.counts for each in parts]))
        if field[0] in "if":
            return cls(offsets, np.concatenate([each.values for each in parts]))
        terms, ordinals = _merge_terms([each.terms or [] for each in parts])
        values = [own[each.values] for own, each in zip(ordinals, parts, strict=True)]
        return cls(offsets, np.concatenate(values), terms)

    def __len__(self) -> int:
        return len(self.offsets) - 1

    @property
    def nbytes(self) -> int:
        terms = self.terms or []
        steps = (terms[at : at + MERGE_STEP_TERMS] for at in range(0, len(terms), MERGE_STEP_TERMS))
        characters = sum(sum(map(len, each)) for each in steps)
        return self.offsets.nbytes + self.values.nbytes + _TERM_BYTES * len(terms) + characters

    @property
    def counts(self) -> Array:
        """The number of values of each row."""
        return np.diff(self.offsets)

    @property
    def owners(self) -> Array:
        """The position of each value's row."""
        return np.repeat(np.arange(len(self)), self.counts) if self.is_multi_valued else np.flatnonzero(self.counts)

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
        starts = self.offsets[:-1][present]
        counts = counts[present]
        if mode in ("min", "max") or not self.is_multi_valued:
            own = self.values[starts + counts - 1 if mode == "max" else starts]
        elif mode == "median":
            lower = self.values[starts + (counts - 1) // 2]
            upper = self.values[starts + counts // 2]
            own = (
                (lower + upper) / 2 if lower.dtype.kind == "f" else (lower >> 1) + (upper >> 1) + ((lower | upper) & 1)
            )
        elif mode == "sum" or self.values.dtype.kind == "f":
            own = np.add.reduceat(self.values, starts)
            own = own if mode == "sum" else own / counts
        else:  # Dividing first avoids an overflow.
            quotients, remainders = np.divmod(self.values, np.repeat(counts, counts))
            rounded = (2 * np.add.reduceat(remainders, starts) + counts) // (2 * counts)
            own = np.add.reduceat(quotients, starts) + rounded
        values = np.zeros(len(self), self.values.dtype)
        values[present] = own
        return values, present

    def mapped(self, values: Array) -> "Column":
        """Returns a column in which each value is replaced by the number at the same position of `values`."""
        return Column(self.offsets, values[np.lexsort((values, self.owners))] if self.is_multi_valued else values)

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
        rows = rows[np.fromiter(map(bool, values), bool, len(values))]
        flat = np.frombuffer(b"".join(chain.from_iterable(values)), "<f4")
        matrix = flat.reshape(len(rows), len(flat) // max(len(rows), 1))
        return cls(rows, matrix, np.einsum("ij,ij->i", matrix, matrix, dtype=np.float64))

    @property
    def nbytes(self) -> int:
        return sum(each.nbytes for each in self)


def rounded(scores: Array) -> Array:
    """Rounds scores to 32-bit floats, which hides the differences between the arithmetic of processors."""
    return np.clip(scores, -COMPUTED_SCORE_MAX, COMPUTED_SCORE_MAX).astype(np.float32).astype(np.float64)


def value_type(field: str) -> type[np.float64 | np.int64]:
    """Returns the type of a column's values."""
    return np.float64 if field[0] == "f" else np.int64


def offsets_of(counts: Array) -> Array:
    """Returns the offsets of a column whose rows have the given numbers of values."""
    offsets = np.zeros(len(counts) + 1, np.int64)
    np.cumsum(counts, out=offsets[1:])
    return offsets


def expand_ranges(starts: Array, counts: Array) -> Array:
    """Returns the integers of all ranges, each given by its start and length."""
    offsets = offsets_of(counts)
    positions: Array = np.repeat(starts - offsets[:-1], counts) + np.arange(offsets[-1])
    return positions


def follow_links(links: Column, nodes: Array, rows: Array) -> Array:
    """Returns for each row of `links` the one of `rows` whose node equals its value, or -1 if there is none."""
    linked = np.full(len(links), -1)
    order = np.argsort(nodes, kind="stable")
    if len(rows):
        found = order[np.minimum(np.searchsorted(nodes[order], links.values), len(rows) - 1)]
        linked[links.owners] = np.where(nodes[found] == links.values, rows[found], -1)
    return linked


def _merge_terms(lists: list[list[str]]) -> tuple[list[str], list[Array]]:
    """Returns the sorted union of sorted lists, and the position that each term of each list has in it."""
    stride = max(1, MERGE_STEP_TERMS // len(lists))
    bounds = sorted(chain.from_iterable(each[stride::stride] for each in lists))[:: len(lists)]
    edges = [[0, *map(bisect_left, repeat(each), bounds), len(each)] for each in lists]
    terms: list[str] = []
    ordinals = [np.empty(len(each), np.int64) for each in lists]
    for starts, ends in pairwise(zip(*edges, strict=True)):
        ranges = list(map(slice, starts, ends))
        merged, positions = _insert_terms([each[own] for each, own in zip(lists, ranges, strict=True)])
        for target, own, values in zip(ordinals, ranges, positions, strict=True):
            target[own] = len(terms) + values
        terms += merged
    return terms, ordinals


def _insert_terms(lists: list[list[str]]) -> tuple[list[str], list[Array]]:
    """Returns the result of `_merge_terms` in one step. The terms of the longest list are only copied."""
    base = max(lists, key=len)
    others = list(dict.fromkeys(sorted(chain.from_iterable(each for each in lists if each is not base))))
    at, after = (np.fromiter(map(find, repeat(base), others), np.int64) for find in (bisect_left, bisect_right))
    is_new = at == after
    merged = np.insert(np.array(base, object), at[is_new], np.array([*compress(others, is_new.tolist())], object))
    shifted = np.arange(len(base)) + np.cumsum(np.bincount(at[is_new], minlength=len(base)))[: len(base)]
    inserted = at + np.cumsum(is_new) - is_new
    positions = _positions(others)
    return merged.tolist(), [shifted if each is base else inserted[_ordinals(each, positions)] for each in lists]


def _positions(terms: list[str]) -> dict[str, int]:
    return dict(zip(terms, range(len(terms)), strict=True))


def _ordinals(values: list[str], positions: dict[str, int]) -> Array:
    return np.fromiter(map(positions.__getitem__, values), np.int64, len(values))
