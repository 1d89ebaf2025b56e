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

from services.search.engine import memory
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
Clauses: TypeAlias = tuple[q.Query, ...]
TERMS_MAX = 500
"""The most resolved matches that the index receives as terms. Each distinct score takes one clause."""
MATCH_BYTES = 16
"""The memory for the row and the score of a resolved match."""
_SCORE_ERROR = 2**-23
"""The relative error of a score that the index has scaled and rounded to a 32-bit float."""
_is_resolving = ContextVar("is_resolving", default=False)
"""Whether the query is part of another one. Only the whole query shows which documents need a score."""


def find(snapshot: Snapshot, query: q.Query, scores: bool, search: Search) -> Matches:
    """Returns the matches of any query. `search` runs the parts that the index can run."""
    return _find_resolved(snapshot.row_count, search, resolve(snapshot, query, scores), scores)


def resolve(snapshot: Snapshot, query: q.Query, scores: bool) -> q.Query:
    """Returns an equivalent query whose only computed nodes are `Resolved`. Raises QueryFailed."""
    is_part = _is_resolving.get()
    token = _is_resolving.set(True)
    try:
        return _Resolver(snapshot).visit(query, scores, boost=1)
    except InvalidScore:
        if is_part:
            raise
        # The invalid score can belong to a document that the enclosing clauses exclude. Narrowing evaluates these
        # clauses again, so it is not done in advance.
        narrowed_query = narrowed(query, q.All(), _Resolver(snapshot).select)
        return _Resolver(snapshot).visit(narrowed_query, scores, boost=1)
    finally:
        _is_resolving.reset(token)


class _Resolver:
    """Resolves one query. A recursive closure would keep the snapshot in a reference cycle after the search."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._rows_left = memory.items_max(MATCH_BYTES, snapshot.row_count)

    def select(self, query: q.Query) -> q.Query:
        """Returns the matches of a filter, or the filter itself after the limit on resolved matches is reached."""
        if self._rows_left <= 0:
            return query
        rows, scores = self._snapshot.matches(query)
        self._rows_left -= len(rows)
        return q.Resolved(q.NOTHING, rows, scores)

    def visit(self, query: q.Query, scores: bool, boost: float) -> q.Query:
        """Resolves a node. `boost` is the product of the enclosing boosts."""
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
                return self._compute(query, scores, boost)
            case q.Bool():
                must = self._visit_all(query.must, scores, boost)
                should = self._visit_all(query.should, scores, boost)
                filters = self._visit_all(query.filter, False, boost)
                must_not = self._visit_all(query.must_not, False, boost)
                return q.Bool(must, filters, should, must_not, query.minimum)
            case q.DisMax():
                return replace(query, queries=self._visit_all(query.queries, scores, boost))
            case q.Boost(constant=True):
                return replace(query, query=self.visit(query.query, False, boost=1))
            case q.Boost():
                return replace(query, query=self.visit(query.query, scores, boost * query.factor))
        return query

    def _visit_all(self, clauses: Clauses, scores: bool, boost: float) -> Clauses:
        return tuple(self.visit(clause, scores, boost) for clause in clauses)

    def _compute(self, query: q.Computed, scores: bool, boost: float) -> q.Resolved:
        matches = _evaluate_boosted(self._snapshot, query, scores, boost)
        self._rows_left -= len(matches.rows)
        if self._rows_left < 0:
            raise QueryFailed("the clauses of the query match too many documents; use fewer or narrower clauses")
        return q.Resolved(q.NOTHING, matches.rows, matches.scores)


def needs_arrays(resolved: q.Query) -> bool:
    """Returns whether a resolved query is evaluated on arrays instead of by the index."""
    return isinstance(resolved, q.Resolved) or _resolved_rows(resolved) > TERMS_MAX


def _resolved_rows(query: q.Query) -> int:
    if isinstance(query, q.Resolved):
        return len(query.rows)
    return sum(map(_resolved_rows, q.clauses(query)))


def as_terms(snapshot: Snapshot, query: q.Query, scores: bool) -> q.Query:
    """Returns a computed node as a query that the index can run, with one clause for each distinct score."""
    matches = snapshot.matches(query, scores)
    nodes = snapshot.column(NODE, matches.rows).values.tolist()
    if not scores:
        return q.Terms(NODE, nodes)
    by_score: dict[float, list[q.Value]] = {}
    for node, score in zip(nodes, matches.scores.tolist(), strict=True):
        by_score.setdefault(score, []).append(node)
    clauses: list[q.Query] = []
    for score, tied_nodes in by_score.items():
        clauses.append(q.Boost(q.Terms(NODE, tied_nodes), score, constant=True))
    return q.any_of(clauses)


def _find_resolved(row_count: int, search: Search, query: q.Query, scores: bool) -> Matches:
    check_deadline()
    if not needs_arrays(query):
        return search(query, scores)
    if isinstance(query, q.Bool):
        query = _group_plain_clauses(query)
    return combine(query, scores, row_count, partial(_find_resolved, row_count, search))


def _group_plain_clauses(query: q.Bool) -> q.Bool:
    """Merges the clauses that have no resolved nodes, so that the index runs them together."""
    must, plain_must = _split_computed(query.must)
    filters, plain_filters = _split_computed(query.filter)
    if plain_must:
        must += (q.Bool(plain_must, plain_filters),)
    else:
        filters += plain_filters
    should = query.should
    if query.minimum <= 1:  # Otherwise each matching clause must be counted.
        should, plain_should = _split_computed(should)
        if plain_should:
            should += (q.any_of(list(plain_should)),)
    return q.Bool(must, filters, should, query.must_not, query.minimum)


def _split_computed(clauses: Clauses) -> tuple[Clauses, Clauses]:
    """Returns the clauses that contain a computed node, and the others."""
    computed = tuple(clause for clause in clauses if q.is_computed(clause))
    plain = tuple(clause for clause in clauses if not q.is_computed(clause))
    return computed, plain


def combine(query: q.Query, scores: bool, row_count: int, search: Search) -> Matches:
    """Evaluates the top node of a query on arrays. `search` returns the matches of its clauses."""
    if isinstance(query, q.Resolved):
        return Matches(query.rows, query.scores)
    if isinstance(query, q.Boost):
        if query.constant:
            return search(query.query, False).with_score(query.factor)
        matches = search(query.query, scores)
        return Matches(matches.rows, matches.scores * query.factor)
    if isinstance(query, q.DisMax):
        return _combine_dis_max(query, scores, row_count, search)
    assert isinstance(query, q.Bool)
    return _combine_bool(query, scores, row_count, search)


def _combine_dis_max(query: q.DisMax, scores: bool, row_count: int, search: Search) -> Matches:
    selected = np.zeros(row_count, bool)
    totals = np.zeros(row_count)
    best = np.zeros(row_count)
    for clause in query.queries:
        rows, clause_scores = search(clause, scores)
        selected[rows] = True
        totals[rows] += clause_scores
        best[rows] = np.maximum(best[rows], clause_scores)
    rows = np.flatnonzero(selected)
    other_scores = totals[rows] - best[rows]
    return Matches(rows, best[rows] + query.tie_breaker * other_scores)


def _combine_bool(query: q.Bool, scores: bool, row_count: int, search: Search) -> Matches:
    totals = np.zeros(row_count)
    optional_matches = np.zeros(row_count, np.int32)
    for clause in query.should:
        rows, clause_scores = search(clause, scores)
        optional_matches[rows] += 1
        if scores:
            totals[rows] += clause_scores
    selected = optional_matches >= query.minimum
    for clause in query.must:
        matches = search(clause, scores)
        selected &= matches.mask(row_count)
        if scores:
            totals[matches.rows] += matches.scores
    for clause in query.filter:
        selected &= search(clause, False).mask(row_count)
    if not query.has_requirement:  # No clause has excluded the deleted rows.
        selected &= search(q.All(), False).mask(row_count)
    for clause in query.must_not:
        selected[search(clause, False).rows] = False
    rows = np.flatnonzero(selected)
    return Matches(rows, totals[rows])


def _evaluate_boosted(snapshot: Snapshot, query: q.Computed, scores: bool, boost: float) -> Matches:
    """Evaluates a node whose scores will be multiplied by `boost`, which Lucene applies at the leaves instead."""
    if boost in (0, 1) or not _passes_boost(query):
        return _evaluate(snapshot, query, scores)
    boosted = replace(query, query=q.Boost(query.query, boost))
    matches = _evaluate(snapshot, boosted, scores)
    return Matches(matches.rows, matches.scores / boost)


def _passes_boost(query: q.Computed) -> bool:
    if isinstance(query, q.FunctionScore):
        return query.passes_boost
    return isinstance(query, q.Join | q.MinScore)


def _evaluate(snapshot: Snapshot, query: q.Computed, scores: bool) -> Matches:
    match query:
        case q.Join():
            return _join(snapshot, query, query.score_mode if scores else "none")
        case q.MinScore():
            matches = snapshot.matches(query.query, True)
            return matches.take(matches.scores >= query.minimum * (1 - _SCORE_ERROR))
        case q.FunctionScore():
            return function_score(snapshot, query) if scores else snapshot.matches(query.query)
        case q.Nearest():
            return nearest(snapshot, query)
        case q.Within():
            matches = snapshot.matches(query.query, scores)
            points = snapshot.column(query.field, matches.rows)
            is_inside = contains(query.shape, points.values)
            return matches.take(points.any(is_inside))
        case q.Positional():
            return match_positions(snapshot, query, scores)
        case q.Routed():
            return match_routing(snapshot, query)
    raise AssertionError(query)


def _join(snapshot: Snapshot, query: q.Join, score_mode: str) -> Matches:
    """Returns the rows whose `target` equals the `source` of a match of the inner query."""
    matches = snapshot.matches(query.query, score_mode != "none")
    sources, present = snapshot.column(query.source, matches.rows).reduce()
    keys, key_scores = _score_by_key(sources[present], matches.scores[present], score_mode)
    candidates: q.Query
    if len(keys) <= TERMS_MAX:
        candidates = q.Terms(query.target, keys.tolist())
    else:
        candidates = q.Range(query.target, int(keys[0]), int(keys[-1]))
    rows = snapshot.matches(candidates).rows
    targets, _ = snapshot.column(query.target, rows).reduce()
    positions = np.searchsorted(keys, targets)
    is_joined = keys[positions] == targets  # A range also selects rows whose target lies between two keys.
    return Matches(rows, key_scores[positions]).take(is_joined)


def _score_by_key(keys: Array, scores: Array, score_mode: str) -> tuple[Array, Array]:
    """Returns the distinct keys in ascending order, and the combined score of each."""
    # Sorting by score as well makes a sum independent of the order of the rows.
    order = np.argsort(keys, kind="stable") if score_mode == "none" else np.lexsort((scores, keys))
    keys = keys[order]
    scores = scores[order]
    # A run of equal keys starts where a key differs from the previous one. The prepended value starts the first run.
    differences = np.diff(keys, prepend=keys[:1] - 1)
    starts = np.flatnonzero(differences)
    counts = np.diff(starts, append=len(keys))
    if score_mode == "none" or not len(keys):
        combined: Array = np.zeros(len(starts))
    elif score_mode == "min":
        combined = scores[starts]
    elif score_mode == "max":
        combined = scores[starts + counts - 1]
    elif score_mode == "sum":
        combined = np.add.reduceat(scores, starts)
    else:
        combined = np.add.reduceat(scores, starts) / counts
    return keys[starts], combined
