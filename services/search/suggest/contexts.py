"""Compiles the option `contexts` of a completion suggester."""

from collections.abc import Iterator
from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.completion import Completion, Context, geohash_length
from services.search.mapping.geo import geohash, geohash_box, normalize_point, parse_point
from services.search.options import Options, as_list
from services.search.query.limits import CLAUSES_MAX
from services.search.suggest.messages import ContextFilter

_CENTER_OFFSETS = (-0.5, 0.5, 1.5)
"""The centers of a cell and of its two neighbors on one axis, in cells from its southern or western edge."""


def compile_contexts(completion: Completion, body: dict[str, Any]) -> list[ContextFilter]:
    """Returns the filters, of which an input must satisfy one. Raises SearchError."""
    filters: list[ContextFilter] = []
    for name, values in body.items():
        if (context := completion.contexts.get(name)) is None:
            reason = f"Unknown context name [{name}], must be one of [{', '.join(completion.contexts)}]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        for value in as_list(values):
            filters += _filters(name, context, value)
            if len(filters) > CLAUSES_MAX:
                raise unsupported(f"a completion with more than {CLAUSES_MAX} context values")
    if completion.contexts and not filters:
        raise SearchError(ILLEGAL_ARGUMENT, "Missing mandatory contexts in context query")
    return filters


def _filters(name: str, context: Context, value: Any) -> list[ContextFilter]:
    options = Options("contexts", value if isinstance(value, dict) else {"context": value})
    boost = options.number("boost", 1, 1)
    if context.type == "category":
        filters = [ContextFilter(name, options.text("context"), is_prefix=options.flag("prefix"), boost=boost)]
    else:
        filters = [ContextFilter(name, cell, is_prefix=True, boost=boost) for cell in _cells(context, options)]
    options.finish()
    return filters


def _cells(context: Context, options: Options) -> list[str]:
    """Returns the geohashes of a query's point and of the neighboring cells."""
    point = options.get("context")
    if not point:
        point = {"lat": options.get("lat"), "lon": options.get("lon")}
    try:
        length = min(context.precision, geohash_length(options.get("precision", context.precision)))
        if isinstance(point, str) and point.isalnum():  # The point is a geohash.
            length = min(length, len(point))
        latitude, longitude = parse_point(point)
        cell = geohash(latitude, longitude, length)
        neighbor_lengths = {geohash_length(precision) for precision in as_list(options.get("neighbours"))}
    except ValueError as error:
        raise options.error(str(error)) from None

    cells = {cell}
    if not neighbor_lengths and length == context.precision:
        cells.update(_surrounding_cells(cell))
    for neighbor_length in neighbor_lengths:
        if neighbor_length < length:
            cells.update(_surrounding_cells(cell[:neighbor_length]))
    return sorted(cells)


def _surrounding_cells(cell: str) -> Iterator[str]:
    """Yields a geohash and its neighbors, of which there are eight except at a pole."""
    south, west, north, east = geohash_box(cell)
    for row in _CENTER_OFFSETS:
        latitude = south + row * (north - south)
        if abs(latitude) >= 90:
            continue
        for column in _CENTER_OFFSETS:
            center = normalize_point(latitude, west + column * (east - west))
            yield geohash(*center, len(cell))
