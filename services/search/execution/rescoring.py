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
    import numpy as np

    from services.search.engine.columns import rounded
    from services.search.engine.functions import OPERATORS

    total, ranked = rank(snapshot, query, page, limit and max(limit, *(step.window for step in steps)), count_max)
    rows = snapshot.rows([each.address for each in ranked])
    scores = np.array([each.score for each in ranked], float)
    nodes = snapshot.column(NODE, rows).values
    for step in steps:
        found = snapshot.matches(q.filtered(step.query, q.Terms(NODE, nodes[: step.window].tolist())), True)
        _, positions, own = np.intersect1d(rows, found.rows, True, True)
        scores = scores * step.query_weight
        scores[positions] = OPERATORS[step.mode](scores[positions], found.scores[own] * step.weight)
        order = np.lexsort((nodes, -(scores := rounded(scores))))
        rows = rows[order]
        scores = scores[order]
        nodes = nodes[order]
    pairs = zip(scores[:limit].tolist(), snapshot.addresses(rows[:limit]), strict=True)
    return total, [Ranked([score], score, address) for score, address in pairs]
