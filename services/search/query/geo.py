"""Compiles the queries on geographic points."""

import math
import re
from typing import Any

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError
from services.search.mapping.geo import encode_point, geohash_box, normalize_point, parse_point
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_list, as_text
from services.search.query.field_queries import field_key

GEO_QUERIES = ("geo_distance", "geo_bounding_box", "geo_polygon")
RADIUS_M_MIN = 0.05
"""Encoding moves a point by up to 1 cm. As in OpenSearch, every circle must still contain its own center."""
UNIT_METERS = {
    "in": 0.0254, "inch": 0.0254,
    "yd": 0.9144, "yards": 0.9144,
    "ft": 0.3048, "feet": 0.3048,
    "km": 1000.0, "kilometers": 1000.0,
    "NM": 1852.0, "nmi": 1852.0, "nauticalmiles": 1852.0,
    "mm": 0.001, "millimeters": 0.001,
    "cm": 0.01, "centimeters": 0.01,
    "mi": 1609.344, "miles": 1609.344,
    "m": 1.0, "meters": 1.0,
}  # fmt: skip
"""The length of each unit. A name precedes all names that are its suffixes, because the first match applies."""
_EDGES = ("bottom", "left", "top", "right")
_CORNERS = ("top_left", "top_right", "bottom_left", "bottom_right")
_WKT_BOX = re.compile(r"\s*bbox\s*\(([^(),]*),([^(),]*),([^(),]*),([^(),]*)\)\s*", re.IGNORECASE)


def compile_geo(mapping: Mapping, kind: str, options: Options) -> q.Query:
    """Compiles one of `GEO_QUERIES`, except for its `boost`."""
    ignore_unmapped = options.flag("ignore_unmapped")
    coerces = options.choice("validation_method", ("strict", "coerce"), "strict") == "coerce"
    radius_m = 0.0
    if kind == "geo_distance":
        radius_m = _read_radius(options)
    elif kind == "geo_bounding_box":
        options.choice("type", ("memory", "indexed"), "memory")
    name = field_key(options)
    body = options.required(name)

    shape: q.Shape
    try:
        if kind == "geo_distance":
            latitude, longitude = valid_point(parse_point(body), coerces=coerces)
            shape = q.Circle(latitude, longitude, radius_m)
        elif kind == "geo_bounding_box":
            shape = _box(Options(kind, body), coerces=coerces)
        else:
            shape = _polygon(Options(kind, body), coerces=coerces)
    except ValueError as error:
        raise SearchError(PARSING, f"[{kind}] has an invalid point: {error}") from None

    field = mapping.field(name)
    if field is not None:
        field.require_implemented()
    elif ignore_unmapped:
        return q.NOTHING
    if field is None or field.type != "geo_point" or not field.searchable:
        raise SearchError(QUERY_SHARD, f"failed to find geo_point field [{name}]")
    return q.within(field.key, shape)


def parse_distance(value: Any, default_unit: str = "m") -> float:
    """Returns a distance such as `5km` in meters. Raises SearchError."""
    text = as_text(value)
    unit = next((name for name in UNIT_METERS if text.endswith(name)), "")
    try:
        meters = float(text.removesuffix(unit)) * UNIT_METERS[unit or default_unit]
    except (ValueError, KeyError):
        meters = math.nan
    if not math.isfinite(meters) or "_" in text:  # Unlike Java, Python accepts `1_000`.
        raise SearchError(PARSING, f"invalid distance [{text}]")
    return meters


def valid_point(point: tuple[float, float], *, coerces: bool) -> tuple[float, float]:
    """Returns a latitude and a longitude. If they are out of range, it wraps them or else raises ValueError."""
    if coerces:
        point = normalize_point(*point)
    encode_point(*point)  # It checks the ranges.
    return point


def _read_radius(options: Options) -> float:
    options.choice("distance_type", ("arc", "plane"), "arc")  # It does not affect a query in OpenSearch either.
    radius_m = parse_distance(options.required("distance"), options.text("unit", "m"))
    if radius_m <= 0:
        raise SearchError(ILLEGAL_ARGUMENT, "distance must be greater than zero")
    return max(radius_m, RADIUS_M_MIN)


def _read_edges(options: Options) -> dict[str, float]:
    """Returns all of `_EDGES`, which a request can give as numbers, as corners or as well-known text."""
    edges: dict[str, float] = {}
    for edge in _EDGES:
        if options.has(edge):
            edges[edge] = options.number(edge, 0, -1e9)
    for corner in _CORNERS:
        if (value := options.get(corner)) is None:
            continue
        vertical, horizontal = corner.split("_")
        if isinstance(value, str) and value.isalnum():  # The box includes the whole cell of a geohash.
            cell: dict[str, float] = dict(zip(_EDGES, geohash_box(value), strict=True))
            edges[vertical] = cell[vertical]
            edges[horizontal] = cell[horizontal]
        else:
            edges[vertical], edges[horizontal] = parse_point(value)
    if text := options.text("wkt", ""):
        match = _WKT_BOX.fullmatch(text)
        if edges or match is None:
            raise options.error("option [wkt] must be a BBOX, and excludes other corners")
        left, right, top, bottom = match.groups()
        edges["top"], edges["left"] = parse_point(f"{top},{left}")
        edges["bottom"], edges["right"] = parse_point(f"{bottom},{right}")
    options.finish(*_EDGES)
    if len(edges) < len(_EDGES):
        raise options.error("requires the top, left, bottom and right edges")
    return edges


def _box(options: Options, *, coerces: bool) -> q.Box:
    edges = _read_edges(options)
    width = edges["right"] - edges["left"]
    if not coerces and (edges["top"] <= edges["bottom"] or width == 0):
        raise SearchError(ILLEGAL_ARGUMENT, "the top of a box must be above its bottom, and its sides must differ")
    north, west = valid_point((edges["top"], edges["left"]), coerces=coerces)
    south, east = valid_point((edges["bottom"], edges["right"]), coerces=coerces)
    if south > north:
        raise SearchError(ILLEGAL_ARGUMENT, "the top of a box must be above its bottom")
    has_all_longitudes = width > 0 and width % 360 == 0
    if has_all_longitudes:
        return q.Box(south, -180, north, 180)
    if west == 180 and east < 180:
        west = -180  # Lucene then omits the points on the date line's western side.
    return q.Box(south, west, north, east)


def _polygon(options: Options, *, coerces: bool) -> q.Polygon:
    values = as_list(options.required("points"))
    options.finish()
    points = [valid_point(parse_point(value), coerces=coerces) for value in until_deadline(values)]
    if len(set(points)) < 3:
        raise options.error("requires at least three points")
    return q.Polygon(points)
