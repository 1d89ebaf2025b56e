"""Combines and boosts compiled queries."""

import re

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.errors import PARSING, SearchError
from services.search.mapping.limits import BOOST_MAX
from services.search.options import Options

_MINIMUM_RULE = re.compile(r"(?:(?P<threshold>\d{1,9})<)?(?P<negative>-?)(?P<amount>\d{1,9})(?P<percent>%?)")


def minimum_should_match(specification: str, clause_count: int) -> int:
    """Returns the number of optional clauses that must match, for values such as `2`, `-25%` or `3<90%`."""
    minimum = clause_count
    parts = specification.split()
    applies = True
    for part in until_deadline(parts):
        rule = _MINIMUM_RULE.fullmatch(part)
        if rule is None or (len(parts) > 1 and not rule["threshold"]):
            raise SearchError(PARSING, f"invalid minimum_should_match [{specification}]")
        if rule["threshold"] and clause_count <= int(rule["threshold"]):
            applies = False  # The remaining rules are only validated.
        if applies:
            amount = int(rule["amount"])
            if rule["percent"]:
                amount = clause_count * amount // 100
            minimum = clause_count - amount if rule["negative"] else amount
    return max(minimum, 0)


def with_minimum(query: q.Query, specification: str) -> q.Query:
    """Applies `minimum_should_match`, if any, to the outermost clauses, also if they are boosted together."""
    if not specification:
        return query
    if isinstance(query, q.Boost) and query.factor != 1 and not query.constant:
        return replace(query, query=with_minimum(query.query, specification))
    if isinstance(query, q.Bool):
        minimum = minimum_should_match(specification, len(query.should))
        return replace(query, minimum=max(query.minimum, minimum))
    return query


def as_one_clause(query: q.Query | None) -> q.Query | None:
    """Wraps a query so that `with_minimum` does not apply to its inner clauses."""
    return None if query is None else q.Boost(query, 1.0)


def combine(clauses: list[q.Query], operator: str, minimum_specification: str = "") -> q.Query:
    """Combines clauses with the operator `and`, or with `or` and an optional `minimum_should_match`."""
    if len(clauses) < 2:
        return q.any_of(clauses)
    if operator == "and":
        return q.Bool(must=tuple(clauses))
    minimum = 1
    if minimum_specification:
        minimum = max(1, minimum_should_match(minimum_specification, len(clauses)))
    return q.Bool(should=tuple(clauses), minimum=minimum)


def best_of(queries: list[q.Query], tie_breaker: float = 0.0) -> q.Query:
    """Returns the `dis_max` of any number of queries."""
    if len(queries) > 1:
        return q.DisMax(tuple(queries), tie_breaker)
    return queries[0] if queries else q.NOTHING


def constant_score(query: q.Query) -> q.Query:
    """Returns a query with the same matches, all of which have the score 1."""
    return q.Boost(query, 1, constant=True)


def boosted(query: q.Query, factor: float) -> q.Query:
    """Returns the query with its score multiplied by `factor`."""
    return query if factor == 1 else q.Boost(query, factor)


def read_boost(options: Options) -> float:
    """Returns the option `boost`."""
    return options.number("boost", 1, 0, BOOST_MAX)


def parse_boost(text: str) -> float:
    """Returns the number that follows `^`."""
    return read_boost(Options("query", {"boost": text}))
