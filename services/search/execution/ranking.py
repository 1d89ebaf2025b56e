"""Finds the first matches of a query in sort order, with the index's searches if possible and otherwise on columns."""

from typing import Any

from services.search.engine import query as q
from services.search.engine.interface import COUNT_ALL, COUNT_NONE, Address, Snapshot
from services.search.execution.field_ranking import rank_by_fields
from services.search.execution.order import BY_SCORE, Ranked, sort_items
from services.search.mapping.fields import NODE
from services.search.plan import Page

__all__ = ["BY_SCORE", "Ranked", "rank", "rank_collapsed", "sort_items"]

EARLY_PAGE_MATCHES = (1000, 6000)
"""The numbers of best matches in which a page that follows a score is sought before all matches are read."""
COLLAPSE_FACTOR = 8
"""The matches for each requested group that are ranked before all matches are read."""
_SCORE_PRECISION = 1e-6
"""A bound on the relative rounding error of a score, which is a 32-bit float."""


def rank(
    snapshot: Snapshot, query: q.Query, page: Page, limit: int, count_max: int = COUNT_ALL
) -> tuple[int, list[Ranked]]:
    """Returns the number of matches and the first `limit` of them that follow `page.after`.

    A number above `count_max` is only a lower bound.
    """
    if limit == 0:
        return snapshot.count(query, count_max), []
    if q.is_computed(query):
        from services.search.engine.computed import needs_arrays, resolve

        if needs_arrays(query := resolve(snapshot, query, page.scores)):
            return _by_columns(snapshot, query, page, limit)
    if not page.sort:
        return _by_score(snapshot, query, limit, count_max)
    found = rank_by_fields(snapshot, query, page, limit)
    if found is None and page.after is not None and page.sort[0] == BY_SCORE:
        found = _after_score(snapshot, query, page, limit)
    return _by_columns(snapshot, query, page, limit) if found is None else (snapshot.count(query, count_max), found)


def rank_collapsed(
    snapshot: Snapshot, query: q.Query, page: Page, field: str, limit: int, count_max: int = COUNT_ALL
) -> tuple[int, list[Ranked], list[Any]]:
    """Returns the number of matches, the first match for each of the first `limit` values of a field, and the values.

    The matches without a value form one group, whose value is None.
    """
    from services.search.execution.column_ranking import group_values

    total, ranked = rank(snapshot, query, page, COLLAPSE_FACTOR * limit, count_max)
    leaders: dict[Any, Ranked] = {}
    for value, each in zip(group_values(snapshot, field, ranked), ranked, strict=True):
        leaders.setdefault(value, each)
    if len(leaders) >= limit or len(ranked) < COLLAPSE_FACTOR * limit:
        return total, [*leaders.values()][:limit], [*leaders][:limit]
    total, ranked = _by_columns(snapshot, query, page, limit, field)
    return total, ranked, group_values(snapshot, field, ranked)


def _by_columns(
    snapshot: Snapshot, query: q.Query, page: Page, limit: int, collapse: str = ""
) -> tuple[int, list[Ranked]]:
    from services.search.execution.column_ranking import rank_matches

    matches = snapshot.matches(query, page.scores)
    return len(matches.rows), rank_matches(snapshot, matches, page, limit, collapse)


def _after_score(snapshot: Snapshot, query: q.Query, page: Page, limit: int) -> list[Ranked] | None:
    """Ranks an early page of a sort by score without reading all matches. Returns None for a later page."""
    from services.search.execution.column_ranking import rank_hits

    for fetch in EARLY_PAGE_MATCHES:
        hits = snapshot.top(query, fetch, COUNT_NONE)[1]
        found = rank_hits(snapshot, hits, page, limit)
        if len(hits) < fetch or (len(found) == limit and found[-1].values[0] > hits[-1][0]):
            return found
    return None


def _by_score(snapshot: Snapshot, query: q.Query, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    if (score := q.constant_score(query, snapshot.cost)) is not None:
        total, pairs = snapshot.top_by(query, NODE, False, limit, count_max)
        return total, [Ranked([score], score, address) for _, address in pairs]
    return _by_varying_score(snapshot, query, limit, count_max)


def _by_varying_score(snapshot: Snapshot, query: q.Query, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    """Ranks by score. The index breaks ties in no useful order, so a tie at the end of the page needs more searches."""
    fetch = limit + limit // 2 + 5
    total, hits = snapshot.top(query, fetch, count_max)
    if len({score for score, _ in hits[: limit + 1]}) == min(len(hits), limit + 1):  # No scores are tied.
        return total, [Ranked([score], score, address) for score, address in hits[:limit]]
    lowest = hits[:limit][-1][0]
    by_node: dict[int, tuple[float, Address]] = {}
    while True:
        own = [hit for hit in hits if hit[0] >= lowest]
        by_node = dict(zip(snapshot.numbers(NODE, [address for _, address in own]), own, strict=True)) | by_node
        is_complete = len(own) < fetch
        if not is_complete and lowest <= _score_floor(query) * (1 + _SCORE_PRECISION):
            # No match scores lower, and all that score higher are known, so any other match is tied.
            tied = snapshot.top_by(query, NODE, False, limit, COUNT_NONE)[1]
            by_node = {int(node): (lowest, at) for node, at in tied} | by_node
            is_complete = True
        best = sorted([(-score, node, address) for node, (score, address) in by_node.items()])[:limit]
        if is_complete:
            return total, [Ranked([-score], -score, address) for score, _, address in best]
        # Only a tied document with a lower `NODE` than the last one can still enter the page.
        fetch *= 2
        hits = snapshot.top(q.filtered(query, q.Range(NODE, None, best[-1][1], True, False)), fetch, COUNT_NONE)[1]


def _score_floor(query: q.Query) -> float:
    """Returns a lower bound for the score of every match."""
    match query:
        case q.Bool():
            return sum(map(_score_floor, query.must))
        case q.DisMax():
            return min(map(_score_floor, query.queries), default=0.0)
        case q.Boost():
            return query.factor * (1 if query.constant else _score_floor(query.query))
    return float(isinstance(query, q.UNSCORED))
