"""Finds the first matches of a query in sort order. Documents that tie are ordered by `NODE`, as on every replica."""

from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct

from services.search.engine import query as q
from services.search.engine.interface import COUNT_ALL, COUNT_NONE, Address, Snapshot
from services.search.mapping.documents import decode_stored
from services.search.mapping.fields import MARKS, NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.query.page import missing_sort_value

ItemT = TypeVar("ItemT")
BY_SCORE = SortKey(SCORE, "long", True)
_BY_NODE = SortKey(NODE, "long", False)
_ALL = 2**31
_UNSCORED = (q.All, q.Terms, q.Range, q.Wildcard, q.Fuzzy)
_SCORE_PRECISION = 1e-6
"""A bound on the relative rounding error of a score, which is a 32-bit float."""


class Ranked(Struct, gc=False):
    """A match with its sort values. `score` is None if the request does not need scores."""

    values: list[Any]
    score: float | None
    address: Address


def sort_items(items: list[ItemT], keys: list[SortKey], values: Callable[[ItemT], list[Any]]) -> None:
    """Sorts in place and keeps the order of ties. A value of None is missing."""
    order: list[int] = [*range(len(items))]
    for key, column in reversed(list(zip(keys, zip(*map(values, items), strict=False), strict=False))):
        try:
            order = sorted(order, key=column.__getitem__, reverse=key.descending)
        except TypeError:
            present = [at for at in order if column[at] is not None]
            absent = [at for at in order if column[at] is None]
            # Indexes can map one name to different types, so strings are kept apart from numbers.
            present.sort(key=lambda at: (isinstance(column[at], str), column[at]), reverse=key.descending)
            order = absent + present if key.missing_first else present + absent
    items[:] = [items[at] for at in order]


def rank(
    snapshot: Snapshot, query: q.Query, page: Page, limit: int, count_max: int = COUNT_ALL
) -> tuple[int, list[Ranked]]:
    """Returns the number of matches and the first `limit` of them that follow `page.after`.

    A number above `count_max` is only a lower bound.
    """
    if limit == 0:
        return snapshot.count(query, count_max), []
    if not page.sort:
        return _by_score(snapshot, query, limit, count_max)
    total = snapshot.count(query, count_max)
    arrays = q.Terms(MARKS, [f"many:{key.key}" for key in page.sort])
    irregular = q.any_of([arrays, *(q.Terms(key.key, [value]) for key in page.sort if (value := _sentinel(key)))])
    if page.scores or any(key.missing is not None for key in page.sort) or snapshot.count(q.filtered(query, irregular)):
        return total, _by_scan(snapshot, query, page)[:limit]
    if page.after is not None:
        query = q.filtered(query, _following(page.sort, page.after))
    found = _by_fields(snapshot, query, [*page.sort, _BY_NODE], limit)
    return total, [Ranked(each.values[: len(page.sort)], None, each.address) for each in found]


def _by_score(snapshot: Snapshot, query: q.Query, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    if limit == 0:
        return snapshot.count(query, count_max), []
    if (score := _constant_score(snapshot, query)) is not None:
        total, pairs = snapshot.top_by(query, NODE, False, limit, count_max)
        return total, [Ranked([score], score, address) for _, address in pairs]
    if (tiers := _tiers(query)) is None:
        return _by_varying_score(snapshot, query, limit, count_max)
    # The lower tier does not run if the upper tier fills the page and has more than `count_max` matches.
    total, ranked = _by_score(snapshot, tiers[0], limit, count_max)
    total = max(total, len(ranked))
    more, rest = _by_score(snapshot, tiers[1], limit - len(ranked), count_max - total)
    return total + more, ranked + rest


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


def _constant_score(snapshot: Snapshot, query: q.Query) -> float | None:
    """Returns the score that all matches have, or None if their scores can differ."""
    if isinstance(query, _UNSCORED):
        return 1.0
    if isinstance(query, q.Boost):
        score = 1.0 if query.constant else _constant_score(snapshot, query.query)
        return None if score is None else score * query.factor
    if isinstance(query, q.Bool) and not any(map(snapshot.cost, query.should)):
        scores = [_constant_score(snapshot, each) for each in query.must]
        return None if None in scores else sum(filter(None, scores), 0.0)
    return None


def _tiers(query: q.Query) -> tuple[q.Query, q.Query] | None:
    """Splits a query into two disjoint ones, such that all matches of the first outrank all matches of the second.

    This separates the costly second edit of a fuzzy query. Returns None if the query has no such form.
    """
    match query:
        case q.DisMax((upper, q.Boost(lower, score, True)), 0) if score < _score_floor(upper):
            return upper, q.Boost(q.Bool(must=(lower,), must_not=(upper,)), score, True)
    return None


def _score_floor(query: q.Query) -> float:
    """Returns a lower bound for the score of every match."""
    match query:
        case q.Bool():
            return sum(map(_score_floor, query.must))
        case q.DisMax():
            return min(map(_score_floor, query.queries), default=0.0)
        case q.Boost():
            return query.factor * (1 if query.constant else _score_floor(query.query))
    return float(isinstance(query, _UNSCORED))


def _equal(key: SortKey, value: Any) -> q.Query:
    return q.negated(q.Range(key.key)) if value is None else q.Terms(key.key, [value])


def _following(keys: list[SortKey], after: list[Any]) -> q.Query:
    """Returns the query for the documents that sort after the given values."""
    query: q.Query = q.NOTHING
    for key, value in reversed(list(zip(keys, after, strict=True))):
        later: list[q.Query] = [q.filtered(query, _equal(key, value))]
        if value is not None:
            lower, upper = (None, value) if key.descending else (value, None)
            later.append(q.Range(key.key, lower, upper, False, False))
        if key.missing_first == (value is None):
            later.append(q.Range(key.key) if key.missing_first else _equal(key, None))
        query = q.any_of(later)
    return query


def _by_fields(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Sorts with the index's single sort key, and resolves the ties at the end of the page with the next keys."""
    key = keys[0]
    if key.key == NODE:
        pairs = snapshot.top_by(query, NODE, key.descending, limit, COUNT_NONE)[1]
        return [_with_values(snapshot, keys, value, address) for value, address in pairs]

    def ties(value: Any, wanted: int) -> list[Ranked]:
        own = _by_fields(snapshot, q.filtered(query, _equal(key, value)), keys[1:], wanted) if wanted else []
        return [Ranked([value, *each.values], None, each.address) for each in own]

    found = ties(None, limit) if key.missing_first else []
    if wanted := limit - len(found):
        pairs = snapshot.top_by(q.filtered(query, q.Range(key.key)), key.key, key.descending, wanted + 1, COUNT_NONE)[1]
        boundary = pairs[-1][0] if len(pairs) > wanted else None
        complete = [_with_values(snapshot, keys, value, address) for value, address in pairs if value != boundary]
        sort_items(complete, keys, lambda each: each.values)
        found += complete
        if boundary is not None or not key.missing_first:
            found += ties(boundary, limit - len(found))
    return found


def _with_values(snapshot: Snapshot, keys: list[SortKey], first: Any, address: Address) -> Ranked:
    return Ranked([first, *(_value(snapshot, key, address) for key in keys[1:])], None, address)


def _sentinel(key: SortKey) -> Any:
    """Returns the value of an integer field that `search_after` cannot distinguish from a missing value, or None."""
    return missing_sort_value(key) if key.type in ("long", "integer") and key.key not in (SCORE, NODE) else None


def _value(snapshot: Snapshot, key: SortKey, address: Address) -> Any:
    if key.key[0] in "if" and key.mode == "min":
        value = snapshot.numbers(key.key, [address])[0]  # The values of an array are indexed in ascending order.
        return key.missing if value is None else value
    stored = decode_stored(next(snapshot.stored([address])))
    values = [stored.document.id] if key.key == "k:_id" else stored.values.get(key.key)
    if not values:
        return key.missing
    if key.mode in ("min", "max"):
        return values[0 if key.mode == "min" else -1]
    value = sum(values) / (len(values) if key.mode == "avg" else 1)
    return int((2 * value + 1) // 2) if key.key[0] == "i" and abs(value) < 2**62 else value


def _by_scan(snapshot: Snapshot, query: q.Query, page: Page) -> list[Ranked]:
    """Sorts all matches in memory. Sorts that involve scores, arrays or substitute values need this."""
    keys = [*page.sort, _BY_NODE]
    found, sentinels = [], [*map(_sentinel, keys)]
    for score, at in snapshot.top(query, _ALL, COUNT_NONE)[1]:
        values = (score if key.key == SCORE else _value(snapshot, key, at) for key in keys)
        found.append(
            Ranked([None if own == other else own for own, other in zip(values, sentinels, strict=True)], score, at)
        )
    marker = Ranked([*(page.after or []), float("inf")], None, None)
    if page.after is not None:
        found.append(marker)
    sort_items(found, keys, lambda each: each.values)
    start = next((at + 1 for at, each in enumerate(found) if each is marker), 0)
    return [Ranked(each.values[:-1], each.score if page.scores else None, each.address) for each in found[start:]]
