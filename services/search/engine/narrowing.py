"""Restricts score functions to the documents that the enclosing clauses select, which are those that Lucene scores."""

from collections.abc import Callable

from msgspec.structs import replace

from services.search.engine import query as q


def _contains(query: q.Query, kind: type) -> bool:
    if isinstance(query, kind):
        return True
    if isinstance(query, q.Computed):
        return _contains(query.query, kind)
    return any(_contains(clause, kind) for clause in q.clauses(query))


def _conditions(query: q.Bool) -> list[q.Query]:
    """Returns the conditions for a match that can be tested without computing a score."""
    conditions = [*query.must, *query.filter, *map(q.negated, query.must_not)]
    if query.minimum:
        conditions.append(q.Bool(should=query.should, minimum=query.minimum))
    return [condition for condition in conditions if not _contains(condition, q.MinScore)]


def narrowed(query: q.Query, context: q.Query, select: Callable[[q.Query], q.Query]) -> q.Query:
    """Returns a query that has the same matches and scores among the matches of `context`.

    `select` returns an equivalent of a filter that is cheap to repeat for each function.
    """

    def narrow_all(clauses: tuple[q.Query, ...], clause_context: q.Query) -> tuple[q.Query, ...]:
        return tuple(narrowed(clause, clause_context, select) for clause in clauses)

    if not _contains(query, q.FunctionScore):
        return query
    match query:
        case q.Bool():
            candidates = select(q.filtered(context, *_conditions(query)))
            must = narrow_all(query.must, candidates)
            filters = narrow_all(query.filter, candidates)
            should = narrow_all(query.should, candidates)
            must_not = narrow_all(query.must_not, candidates)
            # Outside the candidates, a narrowed clause in `must_not` no longer excludes its matches.
            return q.Bool(must, (*filters, candidates), should, must_not, query.minimum)
        case q.DisMax():
            return replace(query, queries=narrow_all(query.queries, context))
        case q.Boost() | q.MinScore():
            return replace(query, query=narrowed(query.query, context, select))
        case q.Join():
            joined_context = q.Join(context, query.target, query.source)
            return replace(query, query=narrowed(query.query, joined_context, select))
        case q.FunctionScore():
            inner = narrowed(query.query, context, select)
            return replace(query, query=q.filtered(inner, context))
    return query
