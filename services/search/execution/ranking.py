"""Finds the first matches of a query in sort order, with the index's searches if possible and otherwise on columns.

The modules that read columns are imported lazily, because they load NumPy.
"""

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
_TIE_MARGIN = 5
"""The matches that are read beyond one and a half pages, so that one search usually covers the last tie."""
_SCORE = 0
"""The position of the score in a hit of `Snapshot.top`."""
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

        query = resolve(snapshot, query, page.scores)
        if needs_arrays(query):
            return _by_columns(snapshot, query, page, limit)
    if not page.sort:
        return _by_score(snapshot, query, limit, count_max)
    matches = rank_by_fields(snapshot, query, page, limit)
    follows_score = page.after is not None and page.sort[0] == BY_SCORE
    if matches is None and follows_score:
        matches = _after_score(snapshot, query, page, limit)
    if matches is None:
        return _by_columns(snapshot, query, page, limit)
    return snapshot.count(query, count_max), matches


def rank_collapsed(
    snapshot: Snapshot, query: q.Query, page: Page, field: str, limit: int, count_max: int = COUNT_ALL
) -> tuple[int, list[Ranked], list[Any]]:
    """Returns the number of matches, the first match for each of the first `limit` values of a field, and the values.

    The matches without a value form one group, whose value is None.
    """
    from services.search.execution.column_ranking import group_values

    fetch = COLLAPSE_FACTOR * limit
    total, ranked = rank(snapshot, query, page, fetch, count_max)
    leaders: dict[Any, Ranked] = {}
    for value, match in zip(group_values(snapshot, field, ranked), ranked, strict=True):
        leaders.setdefault(value, match)
    has_all_matches = len(ranked) < fetch
    if has_all_matches or len(leaders) >= limit:
        return total, list(leaders.values())[:limit], list(leaders)[:limit]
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
        _, hits = snapshot.top(query, fetch, COUNT_NONE)
        matches = rank_hits(snapshot, hits, page, limit)
        if len(hits) < fetch:
            return matches
        lowest_score, _ = hits[-1]
        if len(matches) == limit and matches[-1].values[0] > lowest_score:  # No unread match can enter the page.
            return matches
    return None


def _by_score(snapshot: Snapshot, query: q.Query, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    """Ranks by score. The index breaks ties in no useful order, so the matches with equal scores are sorted here."""
    constant = q.constant_score(query, snapshot.cost)
    if constant is not None:
        total, pairs = snapshot.top_by(query, NODE, False, limit, count_max)
        return total, [Ranked([constant], constant, address) for _, address in pairs]
    fetch = limit + limit // 2 + _TIE_MARGIN
    total, hits = snapshot.top(query, fetch, count_max)
    page_and_next = hits[: limit + 1]
    distinct_scores = {score for score, _ in page_and_next}
    has_ties = len(distinct_scores) < len(page_and_next)
    if has_ties:
        return total, _resolve_ties(snapshot, query, hits, fetch, limit)
    return total, [Ranked([score], score, address) for score, address in hits[:limit]]


def _resolve_ties(
    snapshot: Snapshot, query: q.Query, hits: list[tuple[float, Address]], fetch: int, limit: int
) -> list[Ranked]:
    """Returns the first `limit` matches by score and `NODE`. `hits` is the result of a search for `fetch` matches.

    If the tie at the end of the page continues beyond these hits, it searches again.
    """
    cutoff_score, _ = hits[:limit][-1]
    by_node: dict[int, tuple[float, Address]] = {}
    while True:
        candidates = [hit for hit in hits if hit[_SCORE] >= cutoff_score]
        nodes = snapshot.numbers(NODE, [address for _, address in candidates])
        # A score from an earlier search has precedence, because a filter can change its rounding.
        by_node = dict(zip(nodes, candidates, strict=True)) | by_node
        is_complete = len(candidates) < fetch
        is_tied_at_floor = not is_complete and cutoff_score <= _score_floor(query) * (1 + _SCORE_PRECISION)
        if is_tied_at_floor:
            # No match scores lower, and all that score higher are known, so any other match is tied.
            _, tied = snapshot.top_by(query, NODE, False, limit, COUNT_NONE)
            tied_by_node = {int(node): (cutoff_score, address) for node, address in tied}
            by_node = tied_by_node | by_node
            is_complete = True
        ordered = [(-score, node, address) for node, (score, address) in by_node.items()]
        ordered.sort()
        del ordered[limit:]
        if is_complete:
            return [Ranked([-negated_score], -negated_score, address) for negated_score, _, address in ordered]
        # Only a tied document with a lower `NODE` than the last one can still enter the page.
        _, last_node, _ = ordered[-1]
        earlier = q.Range(NODE, None, last_node, True, False)
        fetch *= 2
        _, hits = snapshot.top(q.filtered(query, earlier), fetch, COUNT_NONE)


def _score_floor(query: q.Query) -> float:
    """Returns a lower bound for the score of every match."""
    match query:
        case q.Bool():
            return sum(map(_score_floor, query.must))
        case q.DisMax():
            return min(map(_score_floor, query.queries), default=0.0)
        case q.Boost(constant=True):
            return query.factor
        case q.Boost():
            return query.factor * _score_floor(query.query)
    return 1.0 if isinstance(query, q.UNSCORED) else 0.0
