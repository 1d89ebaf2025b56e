"""Evaluates the `Computed` nodes of a query on columns, for both the real and the simulated index.

`resolve` replaces each such node with its matches. If these are few, the index runs the whole query and receives them
as terms of `NODE`. Otherwise `combine` evaluates the clauses above them on arrays.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import TypeAlias

import numpy as np
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.columns import Array, Matches
from services.search.engine.deadline import check_deadline
from services.search.engine.functions import InvalidScore, function_score
from services.search.engine.geo import contains
from services.search.engine.interface import QueryFailed, Snapshot
from services.search.engine.narrowing import narrowed
from services.search.engine.term_selection import rewrite_completions, rewrite_fuzzy, rewrite_like
from services.search.engine.vectors import nearest
from services.search.engine.verification import match_positions, match_routing
from services.search.mapping.fields import NODE

Search: TypeAlias = Callable[[q.Query, bool], Matches]
"""Returns the matches of a query, with scores if the second argument is true."""
TERMS_MAX = 500
"""The most resolved matches that the index receives as terms. Each distinct score takes one clause."""
_SCORE_ERROR = 2**-23
"""The relative error of a score that the index has scaled and rounded to a 32-bit float."""
RESOLVED_ROWS_MAX = 8_000_000
"""The limit on the matches of all computed nodes of a query, at 16 bytes each. A large shard has a higher one."""
_is_resolving = ContextVar("is_resolving", default=False)
"""Whether the query is part of another one. Only the whole query shows which documents need a score."""


def resolve(snapshot: Snapshot, query: q.Query, scores: bool) -> q.Query:
    """Returns an equivalent query whose only computed nodes are `Resolved`. Raises QueryFailed."""
    is_part = _is_resolving.get()
    token = _is_resolving.set(True)
    try:
        return _Resolver(snapshot).visit(query, scores, 1)
    except InvalidScore:
        if is_part:
            raise
        # Narrowing evaluates the enclosing clauses again, so only a query that needs it pays for it.
        return _Resolver(snapshot).visit(narrowed(query, q.All(), _Resolver(snapshot).select), scores, 1)
    finally:
        _is_resolving.reset(token)


class _Resolver:
    """Resolves one query. A recursive closure would keep the snapshot in a reference cycle after the search."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._rows_left = max(RESOLVED_ROWS_MAX, 4 * snapshot.row_count)

    def _each(self, clauses: tuple[q.Query, ...], scores: bool, boost: float) -> tuple[q.Query, ...]:
        return tuple(self.visit(clause, scores, boost) for clause in clauses)

    def select(self, query: q.Query) -> q.Query:
        """Returns the matches of a filter, or the filter itself after the limit on resolved matches is reached."""
        if self._rows_left <= 0:
            return query
        found = self._snapshot.matches(query)
        self._rows_left -= len(found.rows)
        return q.Resolved(q.NOTHING, *found)

    def visit(self, query: q.Query, scores: bool, boost: float) -> q.Query:
        check_deadline()
        match query:
            case q.Resolved():
                return query
            case q.BestFuzzy():
                return rewrite_fuzzy(self._snapshot, query)
            case q.Completions():
                return rewrite_completions(self._snapshot, query) if scores else query.query
            case q.Like():
                return rewrite_like(self._snapshot, query)
            case q.Computed():
                found = _evaluate_boosted(self._snapshot, query, scores, boost)
                self._rows_left -= len(found.rows)
                if self._rows_left < 0:
                    raise QueryFailed(
                        "the clauses of the query match too many documents; use fewer or narrower clauses"
                    )
                return q.Resolved(q.NOTHING, *found)
            case q.Bool():
                must = self._each(query.must, scores, boost)
                should = self._each(query.should, scores, boost)
                filters = self._each(query.filter, False, boost)
                must_not = self._each(query.must_not, False, boost)
                return q.Bool(must, filters, should, must_not, query.minimum)
            case q.DisMax():
                return replace(query, queries=self._each(query.queries, scores, boost))
            case q.Boost():
                inner = 1 if query.constant else boost * query.factor
                return replace(query, query=self.visit(query.query, scores and not query.constant, inner))
        return query


def needs_arrays(resolved: q.Query) -> bool:
    """Returns whether a resolved query is evaluated on arrays instead of by the index."""
    return isinstance(resolved, q.Resolved) or _resolved_rows(resolved) > TERMS_MAX


def _resolved_rows(query: q.Query) -> int:
    return len(query.rows) if isinstance(query, q.Resolved) else sum(map(_resolved_rows, q.clauses(query)))


def as_terms(snapshot: Snapshot, query: q.Query, scores: bool) -> q.Query:
    """Returns a computed node as a query that the index can run, with one clause for each distinct score."""
    found = snapshot.matches(query, scores)
    nodes = snapshot.column(NODE, found.rows).values.tolist()
    if not scores:
        return q.Terms(NODE, nodes)
    by_score: dict[float, list[q.Value]] = {}
    for node, score in zip(nodes, found.scores.tolist(), strict=True):
        by_score.setdefault(score, []).append(node)
    return q.any_of([q.Boost(q.Terms(NODE, own), score, True) for score, own in by_score.items()])


def find(snapshot: Snapshot, query: q.Query, scores: bool, search: Search) -> Matches:
    """Returns the matches of any query. `search` runs the parts that the index can run."""
    return _find_resolved(snapshot.row_count, search, resolve(snapshot, query, scores), scores)


def _find_resolved(row_count: int, search: Search, query: q.Query, scores: bool) -> Matches:
    check_deadline()
    if not needs_arrays(query):
        return search(query, scores)
    grouped = _grouped(query) if isinstance(query, q.Bool) else query
    return combine(grouped, scores, row_count, partial(_find_resolved, row_count, search))


def _grouped(query: q.Bool) -> q.Bool:
    """Merges the clauses that have no resolved nodes, so that the index runs them together."""

    def split(clauses: tuple[q.Query, ...]) -> tuple[tuple[q.Query, ...], tuple[q.Query, ...]]:
        return tuple(filter(q.is_computed, clauses)), tuple(each for each in clauses if not q.is_computed(each))

    must, plain_must = split(query.must)
    filters, plain_filters = split(query.filter)
    should, plain_should = split(query.should) if query.minimum < 2 else (query.should, ())
    if plain_must:
        must = (*must, q.Bool(plain_must, plain_filters))
        plain_filters = ()
    should += (q.any_of([*plain_should]),) if plain_should else ()
    return q.Bool(must, filters + plain_filters, should, query.must_not, query.minimum)


def combine(query: q.Query, scores: bool, row_count: int, search: Search) -> Matches:
    """Evaluates the top node of a query on arrays. `search` returns the matches of its clauses."""
    if isinstance(query, q.Resolved):
        return Matches(query.rows, query.scores)
    if isinstance(query, q.Boost):
        rows, own = search(query.query, scores and not query.constant)
        return Matches(rows, np.full(len(rows), query.factor) if query.constant else own * query.factor)
    totals = np.zeros(row_count)
    counts = np.zeros(row_count, np.int32)
    if isinstance(query, q.DisMax):
        best = np.zeros(row_count)
        for rows, own in (search(each, scores) for each in query.queries):
            counts[rows] = 1
            totals[rows] += own
            best[rows] = np.maximum(best[rows], own)
        rows = np.flatnonzero(counts)
        return Matches(rows, best[rows] + query.tie_breaker * (totals - best)[rows])
    assert isinstance(query, q.Bool)
    for rows, own in (search(each, scores) for each in query.should):
        counts[rows] += 1
        if scores:
            totals[rows] += own
    selected = counts >= query.minimum
    filters = query.filter if query.must or query.filter or query.minimum else (q.All(),)
    for clauses, is_scored in ((query.must, scores), (filters, False)):
        for rows, own in (search(each, is_scored) for each in clauses):
            mask = np.zeros(row_count, bool)
            mask[rows] = True
            selected &= mask
            if is_scored:
                totals[rows] += own
    for each in query.must_not:
        selected[search(each, False).rows] = False
    rows = np.flatnonzero(selected)
    return Matches(rows, totals[rows])


def _evaluate_boosted(snapshot: Snapshot, query: q.Computed, scores: bool, boost: float) -> Matches:
    """Evaluates a node whose scores will be multiplied by `boost`, which Lucene applies at the leaves instead."""
    passes_boost = query.passes_boost if isinstance(query, q.FunctionScore) else isinstance(query, q.Join | q.MinScore)
    if boost in (0, 1) or not passes_boost:
        return _evaluate(snapshot, query, scores)
    rows, own = _evaluate(snapshot, replace(query, query=q.Boost(query.query, boost)), scores)
    return Matches(rows, own / boost)


def _evaluate(snapshot: Snapshot, query: q.Computed, scores: bool) -> Matches:
    match query:
        case q.Join():
            return _join(snapshot, query, query.score_mode if scores else "none")
        case q.MinScore():
            found = snapshot.matches(query.query, True)
            return found.take(found.scores >= query.minimum * (1 - _SCORE_ERROR))
        case q.FunctionScore():
            return function_score(snapshot, query) if scores else snapshot.matches(query.query)
        case q.Nearest():
            return nearest(snapshot, query)
        case q.Within():
            found = snapshot.matches(query.query, scores)
            points = snapshot.column(query.field, found.rows)
            return found.take(points.any(contains(query.shape, points.values)))
        case q.Positional():
            return match_positions(snapshot, query, scores)
        case q.Routed():
            return match_routing(snapshot, query)
    raise AssertionError(query)


def _join(snapshot: Snapshot, query: q.Join, mode: str) -> Matches:
    found = snapshot.matches(query.query, mode != "none")
    sources, present = snapshot.column(query.source, found.rows).reduce()
    sources = sources[present]
    scores = found.scores[present]
    # Sorting by score as well makes a sum independent of the order of the rows.
    order = np.argsort(sources, kind="stable") if mode == "none" else np.lexsort((scores, sources))
    sources = sources[order]
    scores = scores[order]
    starts = np.flatnonzero(np.diff(sources, prepend=sources[:1] - 1))
    keys = sources[starts]
    counts = np.diff(starts, append=len(sources))
    if len(keys) <= TERMS_MAX:
        rows = snapshot.matches(q.Terms(query.target, keys.tolist())).rows
    else:
        rows = snapshot.matches(q.Range(query.target, int(keys[0]), int(keys[-1]))).rows
    targets = snapshot.column(query.target, rows).reduce()[0]
    positions = np.searchsorted(keys, targets)
    own: Array = np.zeros(len(keys))
    if mode in ("min", "max"):
        own = scores[starts if mode == "min" else starts + counts - 1]
    elif mode != "none" and len(keys):
        own = np.add.reduceat(scores, starts) / (counts if mode == "avg" else 1)
    return Matches(rows, own[positions]).take(keys[positions] == targets)
