"""Scores the first matches of a query again with other queries."""

from services.search.engine import query as q
from services.search.engine.interface import COUNT_ALL, Snapshot
from services.search.execution.ranking import Ranked, rank
from services.search.mapping.fields import NODE
from services.search.plan import Page


def rank_rescored(
    snapshot: Snapshot, query: q.Query, page: Page, steps: list[q.Rescore], limit: int, count_max: int = COUNT_ALL
) -> tuple[int, list[Ranked]]:
    """Returns the number of matches and the first `limit` of them after all steps. `page` must sort by score."""
    # Imported lazily: most searches do not need NumPy.
    import numpy as np

    from services.search.engine.columns import rounded
    from services.search.engine.functions import OPERATORS

    fetch = 0
    if limit > 0:
        fetch = max(limit, *(step.window for step in steps))
    total, ranked = rank(snapshot, query, page, fetch, count_max)
    # The three arrays are parallel, and in sort order after each step.
    rows = snapshot.rows([match.address for match in ranked])
    scores = np.array([match.score for match in ranked], float)
    nodes = snapshot.column(NODE, rows).values
    for step in steps:
        window = q.Terms(NODE, nodes[: step.window].tolist())
        rescored = snapshot.matches(q.filtered(step.query, window), scores=True)
        _, in_rows, in_rescored = np.intersect1d(rows, rescored.rows, assume_unique=True, return_indices=True)
        scores = scores * step.query_weight
        combine = OPERATORS[step.mode]
        scores[in_rows] = combine(scores[in_rows], rescored.scores[in_rescored] * step.weight)
        scores = rounded(scores)
        order = np.lexsort((nodes, -scores))
        rows = rows[order]
        scores = scores[order]
        nodes = nodes[order]
    pairs = zip(scores[:limit].tolist(), snapshot.addresses(rows[:limit]), strict=True)
    return total, [Ranked([score], score, address) for score, address in pairs]
