"""Exact nearest neighbors, with the scores of OpenSearch's k-NN plugin.

A first pass in 32-bit arithmetic bounds every score. Only the vectors that can be among the nearest are scored again
with 64 bits, so the result depends neither on a replica's segments nor on its processor. `einsum` is used instead of a
matrix product, which would occupy BLAS threads on every core.
"""

from collections.abc import Callable, Iterator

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


def similarities(snapshot: Snapshot, function: Similarity, rows: Array) -> Array:
    """Returns the score of each of the ascending rows, or 0 if it has no vector."""
    target = np.frombuffer(function.vector, "<f4").astype(np.float64)
    scores = np.zeros(len(rows))
    for block, own, positions in _blocks(snapshot, function, rows):
        if distance := _DISTANCES.get(function.space):
            scores[positions] = 1 / (1 + distance(block.matrix[own] - target))
        else:
            products = np.einsum("ij,j->i", block.matrix[own], target)
            scores[positions] = _score(function.space, products, block.squares[own], target)
    return rounded(scores)


def _blocks(snapshot: Snapshot, function: Similarity, rows: Array) -> Iterator[tuple[Vectors, Array | slice, Array]]:
    """Yields each block with the positions of the wanted vectors in it, and their positions in `rows`."""
    for block in snapshot.vectors(function.field, rows):
        positions = np.minimum(np.searchsorted(rows, block.rows), len(rows) - 1)
        if (wanted := rows[positions] == block.rows).any():
            yield block, slice(None) if wanted.all() else wanted, positions[wanted]


def _score(space: str, products: Array, squares: Array, target: Array) -> Array:
    """Returns the scores for the inner products with `target`. They rise with the product."""
    scores: Array
    if space == "l2":
        scores = 1 / (1 + np.maximum(squares - 2 * products + target @ target, 0))
    elif space == "cosinesimil":
        lengths = np.sqrt(squares * (target @ target))
        scores = np.clip((1 + products / np.where(lengths, lengths, 1)) / 2, 0, 1)
    elif space == "innerproduct":
        scores = np.where(products > 0, 1 + products, 1 / (1 + np.abs(products)))
    else:
        scores = np.maximum(0.5 + products / (2 if space == "dot_product" else 2**15 * len(target)), 0)
    return scores


def _candidates(snapshot: Snapshot, query: q.Nearest, rows: Array) -> Array:
    """Returns the rows whose scores can be high enough."""
    function = query.function
    if function.space in ("l1", "linf") or query.parent:
        return rows
    target = np.frombuffer(function.vector, "<f4")
    exact = target.astype(np.float64)
    lower = np.zeros(len(rows))
    upper = np.zeros(len(rows))
    with np.errstate(all="ignore"):
        for block, own, positions in _blocks(snapshot, function, rows):
            if len(positions) * 4 < len(block.rows):
                products = np.einsum("ij,j->i", block.matrix[own], target)
            else:  # Selecting the rows first would copy most of the block.
                products = np.einsum("ij,j->i", block.matrix, target)[own]
            squares = block.squares[own]
            is_finite = np.isfinite(products)
            errors = len(target) * (np.sqrt(squares * (exact @ exact)) * _FLOAT32.eps + _FLOAT32.tiny)
            lower[positions] = np.where(is_finite, _score(function.space, products - errors, squares, exact), 0)
            upper[positions] = np.where(is_finite, _score(function.space, products + errors, squares, exact), np.inf)
    threshold = max(query.min_score, np.partition(lower, -query.k)[-query.k] if 0 < query.k < len(rows) else 0)
    # Scores that differ by less than this margin can tie after rounding.
    return np.asarray(rows[upper >= min(threshold, COMPUTED_SCORE_MAX) * (1 - 2 * float(_FLOAT32.eps)) - _FLOAT32.tiny])


def nearest(snapshot: Snapshot, query: q.Nearest) -> Matches:
    """Returns the nearest neighbors. Those that tie are chosen by `NODE`."""
    rows = _candidates(snapshot, query, snapshot.matches(query.query).rows)
    found = Matches(rows, similarities(snapshot, query.function, rows))
    found = found.take(found.scores >= float(np.float32(query.min_score)))
    order = np.lexsort((snapshot.column(NODE, found.rows).values, -found.scores))
    if query.parent:
        order = order[np.sort(np.unique(snapshot.column(query.parent, found.rows[order]).values, True)[1])]
    return found.take(np.sort(order[: query.k or None]))
