"""Restricts score functions to the documents that the enclosing clauses select, which are those that Lucene scores."""

from collections.abc import Callable

from msgspec.structs import replace

from services.search.engine import query as q


def _contains(query: q.Query, kind: type) -> bool:
    children = (query.query,) if isinstance(query, q.Computed) else q.clauses(query)
    return isinstance(query, kind) or any(_contains(each, kind) for each in children)


def _conditions(query: q.Bool) -> list[q.Query]:
    """Returns the conditions for a match that can be tested without computing a score."""
    conditions = [*query.must, *query.filter, *map(q.negated, query.must_not)]
    if query.minimum:
        conditions.append(q.Bool(should=query.should, minimum=query.minimum))
    return [each for each in conditions if not _contains(each, q.MinScore)]


def narrowed(query: q.Query, context: q.Query, select: Callable[[q.Query], q.Query]) -> q.Query:
    """Returns a query that has the same matches and scores among the matches of `context`.

    `select` returns an equivalent of a filter that is cheap to repeat for each function.
    """

    def each_of(clauses: tuple[q.Query, ...], own: q.Query) -> tuple[q.Query, ...]:
        return tuple(narrowed(each, own, select) for each in clauses)

    if not _contains(query, q.FunctionScore):
        return query
    match query:
        case q.Bool():
            own = select(q.filtered(context, *_conditions(query)))
            must, filters, should, must_not = (
                each_of(clauses, own) for clauses in (query.must, query.filter, query.should, query.must_not)
            )
            # Outside `own`, a narrowed clause in `must_not` no longer excludes its matches.
            return q.Bool(must, (*filters, own), should, must_not, query.minimum)
        case q.DisMax():
            return replace(query, queries=each_of(query.queries, context))
        case q.Boost() | q.MinScore():
            return replace(query, query=narrowed(query.query, context, select))
        case q.Join():
            return replace(query, query=narrowed(query.query, q.Join(context, query.target, query.source), select))
        case q.FunctionScore():
            return replace(query, query=q.filtered(narrowed(query.query, context, select), context))
    return query
