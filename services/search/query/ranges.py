"""Builds the queries for bounds with the keys `gt`, `gte`, `lt` and `lte`. An invalid bound raises ValueError."""

import math
from dataclasses import replace as replace_field
from operator import ge, gt, le, lt
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.mapping.dates import check_format, parse_date_math, time_zone
from services.search.mapping.fields import INTEGER_BITS, MARKS, Field, is_negative, parse_number, range_keys
from services.search.mapping.structured import parse_structured
from services.search.options import as_text
from services.search.query.combining import constant_score
from services.search.query.limits import LONG_MAX

RELATIONS = ("intersects", "within", "contains")
_COMPARISONS = {"gt": gt, "gte": ge, "lt": lt, "lte": le}
_LOWER_BOUNDS = ("gt", "gte")
_INCLUSIVE_BOUNDS = ("gte", "lte")
_BOUNDS_AFTER_VALUE = ("gt", "lte")
"""The operators that cut a range just after their value. The other two cut it just before."""
# `_range_at_zero` compares these ranks, because Python treats -0.0 and 0.0 as equal.
_NEGATIVE_NUMBER = -2
_NEGATIVE_ZERO = -1
_POSITIVE_ZERO = 1
_POSITIVE_NUMBER = 2


class DateOptions(Struct, frozen=True):
    """The options of a query for parsing dates. An empty format is that of the field, and an empty zone is UTC."""

    format: str
    zone: str
    now_ms: int

    def parse_bound(self, field: Field, operator: str, value: Any) -> int:
        """Returns a bound in the unit of a date field. An incomplete date is included or excluded as a whole."""
        formats = check_format(self.format or field.format)
        round_up = operator in _BOUNDS_AFTER_VALUE
        nanos = field.type == "date_nanos"
        return parse_date_math(
            as_text(value), formats, time_zone(self.zone), round_up, self.now_ms, nanos=nanos, is_local_epoch=True
        )


def value_range(field: Field, bounds: dict[str, Any], dates: DateOptions) -> q.Query | None:
    """Returns the query for the values within the bounds, or None if these exclude no value."""
    query = q.Range(field.key)
    for operator, value in bounds.items():
        is_lower = operator in _LOWER_BOUNDS
        bound = _indexed_bound(field, operator, value, dates)
        if isinstance(bound, int) and not -LONG_MAX - 1 <= bound <= LONG_MAX:
            # A bound beyond 64 bits excludes either all values or none.
            excludes_all = bound > 0 if is_lower else bound < 0
            if excludes_all:
                return q.NOTHING
        elif is_lower:
            query = replace(query, lower=bound, include_lower=operator in _INCLUSIVE_BOUNDS)
        else:
            query = replace(query, upper=bound, include_upper=operator in _INCLUSIVE_BOUNDS)

    if query.lower is None and query.upper is None:
        return None
    if field.has_signed_zero and 0 in (query.lower, query.upper):
        return _range_at_zero(query, field, bounds)
    if query.lower is not None and query.upper is not None and field_kinds.is_integer(field.key):
        first, last = inclusive_bounds(query)
        if first > last:
            return q.NOTHING
    return query


def inclusive_bounds(query: q.Range) -> tuple[int, int]:
    """Returns the first and the last 64-bit integer in a range."""
    first = -LONG_MAX - 1
    last = LONG_MAX
    if query.lower is not None:
        first = int(query.lower) if query.include_lower else int(query.lower) + 1
    if query.upper is not None:
        last = int(query.upper) if query.include_upper else int(query.upper) - 1
    return first, last


def _indexed_bound(field: Field, operator: str, value: Any, dates: DateOptions) -> q.Value:
    """Converts a bound to the form of the indexed values. An integer can be out of the field's range."""
    if field.type.startswith("date"):
        return dates.parse_bound(field, operator, value)
    if field.type in INTEGER_BITS:
        number = parse_number(value)
        return math.floor(number) if operator in _BOUNDS_AFTER_VALUE else math.ceil(number)
    if field.type == "half_float":
        return float(parse_number(value))
    return field.convert(value)


def range_relation(field: Field, bounds: dict[str, Any], dates: DateOptions, relation: str) -> q.Query:
    """Returns the query for the documents in which a value of a range field has one of `RELATIONS` to the bounds."""
    bound_field = field.bound
    assert bound_field is not None
    if bound_field.type == "date":
        bounds = {operator: dates.parse_bound(bound_field, operator, value) for operator, value in bounds.items()}
        field = replace_field(field, bound=replace_field(bound_field, type="long"))
    elif bound_field.type in INTEGER_BITS:
        for number in map(parse_number, bounds.values()):
            if number != int(number):
                raise ValueError("a bound has a decimal part")
    [(lower, upper)] = parse_structured(field, bounds)

    # Each value of a document has its own pair of index fields.
    alternatives: list[q.Query] = []
    for start_key, end_key in range_keys(field):
        if relation == "within":
            conditions = (q.Range(start_key, lower=lower), q.Range(end_key, upper=upper))
        elif relation == "contains":
            conditions = (q.Range(start_key, upper=lower), q.Range(end_key, lower=upper))
        else:
            conditions = (q.Range(start_key, upper=upper), q.Range(end_key, lower=lower))
        alternatives.append(q.Bool(filter=conditions))
    return constant_score(q.any_of(alternatives))


def or_zero(query: q.Query, field: Field, *, negative: bool) -> q.Query:
    """Returns the query with a constant score, extended to the documents with either -0.0 or 0.0."""
    zero: q.Query
    if negative:
        zero = q.Terms(MARKS, [f"negative_zero:{field.name}"])
    else:
        any_zero = q.Terms(field.key, [0.0])
        only_negative_zero = q.Terms(MARKS, [f"only_negative_zero:{field.name}"])
        zero = q.Bool(must=(any_zero,), must_not=(only_negative_zero,))
    return constant_score(q.any_of([query, zero]))


def _range_at_zero(query: q.Range, field: Field, bounds: dict[str, Any]) -> q.Query:
    """Corrects a range with a bound of zero, because Lucene orders -0.0 below 0.0."""
    included_zeros = {_NEGATIVE_ZERO, _POSITIVE_ZERO}
    for operator, value in bounds.items():
        bound = query.lower if operator in _LOWER_BOUNDS else query.upper
        if bound == 0:
            rank = _NEGATIVE_ZERO if is_negative(value) else _POSITIVE_ZERO
        else:
            rank = _NEGATIVE_NUMBER if is_negative(value) else _POSITIVE_NUMBER
        compare = _COMPARISONS[operator]
        included_zeros = {zero for zero in included_zeros if compare(zero, rank)}
    # The index stores both zeros as 0.0. If only one is included, the range excludes 0.0, and `or_zero` adds that one.
    includes_both = len(included_zeros) == 2
    if query.lower == 0:
        query = replace(query, lower=0.0, include_lower=includes_both)
    if query.upper == 0:
        query = replace(query, upper=0.0, include_upper=includes_both)
    if len(included_zeros) == 1:
        return or_zero(query, field, negative=_NEGATIVE_ZERO in included_zeros)
    return query
