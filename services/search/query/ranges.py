"""Builds the queries for bounds with the keys `gt`, `gte`, `lt` and `lte`. An invalid bound raises ValueError."""

import math
from collections.abc import Callable
from dataclasses import replace as replace_field
from operator import ge, gt, le, lt
from typing import Any, TypeAlias

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.mapping.dates import check_format, parse_date_math, time_zone
from services.search.mapping.fields import INTEGER_BITS, MARKS, Field, is_negative, parse_number, range_keys
from services.search.mapping.structured import parse_structured
from services.search.options import as_text

LONG_MAX = 2**63 - 1
RELATIONS = ("intersects", "within", "contains")
_COMPARISONS = {"gt": gt, "gte": ge, "lt": lt, "lte": le}
_DateBound: TypeAlias = Callable[[Field, str, Any], int]


def date_bound(date_format: str, zone: str, now_ms: int, field: Field, operator: str, value: Any) -> int:
    """Returns a bound in the unit of a date field. An incomplete date is included or excluded as a whole."""
    formats = check_format(date_format or field.format)
    round_up = operator in ("gt", "lte")
    nanos = field.type == "date_nanos"
    return parse_date_math(as_text(value), formats, time_zone(zone), round_up, now_ms, nanos=nanos, is_local_epoch=True)


def value_range(field: Field, bounds: dict[str, Any], dates: _DateBound) -> q.Query | None:
    """Returns the query for the values within the bounds, or None if these exclude no value."""
    converted: list[Any] = [None, None, True, True]
    for operator, value in bounds.items():
        bound: Any
        if field.type in INTEGER_BITS or field.type.startswith("date"):
            number = parse_number(value) if field.type in INTEGER_BITS else dates(field, operator, value)
            rounded = (math.floor if operator in ("gt", "lte") else math.ceil)(number)
            if (bound := max(-LONG_MAX - 1, min(rounded, LONG_MAX))) != rounded:
                if (rounded > 0) == (operator[0] == "g"):
                    return q.NOTHING
                continue
        else:
            bound = float(parse_number(value)) if field.type == "half_float" else field.convert(value)
        side = int(operator[0] == "l")
        converted[side + 2] = operator.endswith("e")
        converted[side] = bound
    if converted[0] is None and converted[1] is None:
        return None
    query = q.Range(field.key, *converted)
    if field.has_signed_zero and 0 in (query.lower, query.upper):
        return _range_at_zero(query, field, bounds)
    if query.lower is not None and query.upper is not None and field.key[0] == "i":
        first = int(query.lower) + (not query.include_lower)
        last = int(query.upper) - (not query.include_upper)
        return query if first <= last else q.NOTHING
    return query


def range_relation(field: Field, bounds: dict[str, Any], dates: _DateBound, relation: str) -> q.Query:
    """Returns the query for the documents in which a value of a range field has one of `RELATIONS` to the bounds."""
    bound = field.bound
    assert bound is not None
    if bound.type == "date":
        bounds = {key: dates(bound, key, value) for key, value in bounds.items()}
        field = replace_field(field, bound=replace_field(bound, type="long"))
    elif bound.type in INTEGER_BITS and any(parse_number(each) != int(parse_number(each)) for each in bounds.values()):
        raise ValueError("a bound has a decimal part")
    [(lower, upper)] = parse_structured(field, bounds)

    def related(first: str, last: str) -> tuple[q.Query, ...]:
        if relation == "within":
            return q.Range(first, lower=lower), q.Range(last, upper=upper)
        start, end = (lower, upper) if relation == "contains" else (upper, lower)
        return q.Range(first, upper=start), q.Range(last, lower=end)

    return q.Boost(q.any_of([q.Bool(filter=related(*keys)) for keys in range_keys(field)]), 1, True)


def or_zero(query: q.Query, field: Field, *, negative: bool) -> q.Query:
    """Returns the query with a constant score, extended to the documents with either -0.0 or 0.0."""
    zero: q.Query = q.Terms(MARKS, [f"negative_zero:{field.name}"])
    if not negative:
        zero = q.Bool(
            must=(q.Terms(field.key, [0.0]),), must_not=(q.Terms(MARKS, [f"only_negative_zero:{field.name}"]),)
        )
    return q.Boost(q.any_of([query, zero]), 1, True)


def _range_at_zero(query: q.Range, field: Field, bounds: dict[str, Any]) -> q.Query:
    """Corrects a range with a bound of zero, because Lucene orders -0.0 below 0.0."""
    signs = {-1, 1}
    for operator, value in bounds.items():
        number = query.lower if operator[0] == "g" else query.upper
        # The position of the bound, on a scale on which the zeros are -1 and 1.
        position = (-1 if is_negative(value) else 1) * (1 if number == 0 else 2)
        signs = {sign for sign in signs if _COMPARISONS[operator](sign, position)}
    if query.lower == 0:
        query = replace(query, lower=0.0, include_lower=len(signs) == 2)
    if query.upper == 0:
        query = replace(query, upper=0.0, include_upper=len(signs) == 2)
    return or_zero(query, field, negative=-1 in signs) if len(signs) == 1 else query
