"""Exact nearest neighbors, with the scores of OpenSearch's k-NN plugin.

A first pass in 32-bit arithmetic bounds every score. Only the vectors that can be among the nearest are scored again
with 64 bits, so the result depends neither on a replica's segments nor on its processor. `einsum` is used instead of a
matrix product, which would occupy BLAS threads on every core.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import COMPUTED_SCORE_MAX, Array, Matches, Vectors, rounded
from services.search.engine.interface import Snapshot
from services.search.engine.score_functions import Similarity
from services.search.mapping.fields import NODE

_FLOAT32 = np.finfo(np.float32)
_DISTANCES: dict[str, Callable[[Array], Array]] = {
    "l1": lambda differences: np.abs(differences).sum(axis=1),
    "l2": lambda differences: np.einsum("ij,ij->i", differences, differences),
    "linf": lambda differences: np.abs(differences).max(axis=1),
}
"""Distances are computed from differences, because inner products lose the distance between long vectors."""
_SPARSE_RATIO = 4
"""The wanted vectors of a block are copied only if the block has this many times more."""


class _Block(NamedTuple):
    """A block of vectors, of which a search needs some."""

    vectors: Vectors
    wanted: Array | slice
    """The index that selects the needed vectors from the block."""
    positions: Array
    """The position of each needed vector in the rows of the search."""


def similarities(snapshot: Snapshot, function: Similarity, rows: Array) -> Array:
    """Returns the score of each of the ascending rows, or 0 if it has no vector."""
    target = np.frombuffer(function.vector, "<f4").astype(np.float64)
    distance = _DISTANCES.get(function.space)
    scores = np.zeros(len(rows))
    for vectors, wanted, positions in _blocks(snapshot, function, rows):
        if distance is not None:
            scores[positions] = 1 / (1 + distance(vectors.matrix[wanted] - target))
        else:
            products = np.einsum("ij,j->i", vectors.matrix[wanted], target)
            scores[positions] = _score(function.space, products, vectors.squares[wanted], target)
    return rounded(scores)


def _blocks(snapshot: Snapshot, function: Similarity, rows: Array) -> Iterator[_Block]:
    """Yields the blocks that have a vector of one of the ascending rows."""
    for vectors in snapshot.vectors(function.field, rows):
        positions = np.searchsorted(rows, vectors.rows)
        positions = np.minimum(positions, len(rows) - 1)  # A row after the last wanted one would be out of range.
        is_wanted = rows[positions] == vectors.rows
        if not is_wanted.any():
            continue
        wanted = slice(None) if is_wanted.all() else is_wanted  # Unlike a mask, a slice does not copy the matrix.
        yield _Block(vectors, wanted, positions[is_wanted])


def _score(space: str, products: Array, squares: Array, target: Array) -> Array:
    """Returns the scores for the inner products with `target`. They rise with the product."""
    scores: Array
    if space == "l2":
        squared_distances = np.maximum(squares - 2 * products + target @ target, 0)
        scores = 1 / (1 + squared_distances)
    elif space == "cosinesimil":
        lengths = np.sqrt(squares * (target @ target))
        cosines = products / np.where(lengths, lengths, 1)  # A zero vector must not cause a division by zero.
        scores = np.clip((1 + cosines) / 2, 0, 1)
    elif space == "innerproduct":
        scores = np.where(products > 0, 1 + products, 1 / (1 + np.abs(products)))
    elif space == "dot_product":
        scores = np.maximum(0.5 + products / 2, 0)
    else:  # The dot product of signed bytes, each product of which is at most 2**14.
        scores = np.maximum(0.5 + products / (2**15 * len(target)), 0)
    return scores


def _score_bounds(snapshot: Snapshot, function: Similarity, rows: Array) -> tuple[Array, Array]:
    """Returns a lower and an upper bound for the score of each row, from 32-bit inner products."""
    target = np.frombuffer(function.vector, "<f4")
    exact_target = target.astype(np.float64)
    lower = np.zeros(len(rows))
    upper = np.zeros(len(rows))
    for vectors, wanted, positions in _blocks(snapshot, function, rows):
        if len(positions) * _SPARSE_RATIO < len(vectors.rows):
            products = np.einsum("ij,j->i", vectors.matrix[wanted], target)
        else:
            products = np.einsum("ij,j->i", vectors.matrix, target)[wanted]
        squares = vectors.squares[wanted]
        # Each dimension can add one rounding error, relative to the product of the two lengths.
        lengths = np.sqrt(squares * (exact_target @ exact_target))
        errors = len(target) * (lengths * _FLOAT32.eps + _FLOAT32.tiny)
        lowest_scores = _score(function.space, products - errors, squares, exact_target)
        highest_scores = _score(function.space, products + errors, squares, exact_target)
        is_finite = np.isfinite(products)  # A product that has overflowed gives no bound.
        lower[positions] = np.where(is_finite, lowest_scores, 0)
        upper[positions] = np.where(is_finite, highest_scores, np.inf)
    return lower, upper


def _candidates(snapshot: Snapshot, query: q.Nearest, rows: Array) -> Array:
    """Returns the rows whose scores can be high enough."""
    if query.function.space in ("l1", "linf") or query.parent:
        return rows
    with np.errstate(all="ignore"):
        lower, upper = _score_bounds(snapshot, query.function, rows)
    has_more_than_k = 0 < query.k < len(rows)
    kth_best = np.partition(lower, -query.k)[-query.k] if has_more_than_k else 0
    threshold = min(max(query.min_score, kth_best), COMPUTED_SCORE_MAX)
    # Scores that differ by less than this margin can tie after rounding.
    threshold = threshold * (1 - 2 * float(_FLOAT32.eps)) - _FLOAT32.tiny
    return np.asarray(rows[upper >= threshold])


def nearest(snapshot: Snapshot, query: q.Nearest) -> Matches:
    """Returns the nearest neighbors. Those that tie are chosen by `NODE`."""
    rows = _candidates(snapshot, query, snapshot.matches(query.query).rows)
    matches = Matches(rows, similarities(snapshot, query.function, rows))
    matches = matches.take(matches.scores >= float(np.float32(query.min_score)))
    nodes = snapshot.column(NODE, matches.rows).values
    best_first = np.lexsort((nodes, -matches.scores))
    if query.parent:
        parents = snapshot.column(query.parent, matches.rows[best_first]).values
        _, first_of_each_parent = np.unique(parents, return_index=True)
        best_first = best_first[np.sort(first_of_each_parent)]
    if query.k:
        best_first = best_first[: query.k]
    return matches.take(np.sort(best_first))
