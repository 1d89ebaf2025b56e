"""Compiles the queries on geographic points."""

import math
import re
from typing import Any

from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.geo import encode_point, geohash_box, normalize_point, parse_point
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_list, as_text

GEO_QUERIES = ("geo_distance", "geo_bounding_box", "geo_polygon")
POLYGON_POINTS_MAX = 1000
RADIUS_M_MIN = 0.05
"""Encoding moves a point by up to 1 cm. As in OpenSearch, every circle must still contain its own center."""
UNIT_METERS = {
    name: meters
    for names, meters in {
        "in inch": 0.0254, "yd yards": 0.9144, "ft feet": 0.3048, "km kilometers": 1000.0,
        "NM nmi nauticalmiles": 1852.0, "mm millimeters": 0.001, "cm centimeters": 0.01, "mi miles": 1609.344,
        "m meters": 1.0,
    }.items()
    for name in names.split()
}  # fmt: skip
_EDGES = ("bottom", "left", "top", "right")
_CORNERS = ("top_left", "top_right", "bottom_left", "bottom_right")
_WKT_BOX = re.compile(r"\s*bbox\s*\(([^(),]*),([^(),]*),([^(),]*),([^(),]*)\)\s*", re.IGNORECASE)


def parse_distance(value: Any, default_unit: str = "m") -> float:
    """Returns a distance such as `5km` in meters. Raises SearchError."""
    text = as_text(value)
    unit = next((name for name in UNIT_METERS if text.endswith(name)), "")
    try:
        meters = float(text.removesuffix(unit)) * UNIT_METERS[unit or default_unit]
        if math.isfinite(meters) and "_" not in text:
            return meters
    except (ValueError, KeyError):
        pass
    raise SearchError(PARSING, f"invalid distance [{text}]")


def _valid(point: tuple[float, float], *, coerces: bool) -> tuple[float, float]:
    encode_point(*(point := normalize_point(*point) if coerces else point))
    return point


def _box(options: Options, *, coerces: bool) -> q.Box:
    edges: dict[str, float] = {
        key: options.number(key, 0, -1e9) for key in _EDGES if options.unread.get(key) is not None
    }
    for key in _CORNERS:
        if (value := options.get(key)) is None:
            continue
        vertical, horizontal = key.split("_")
        if isinstance(value, str) and value.isalnum():  # The box includes the whole cell of a geohash.
            cell: dict[str, float] = dict(zip(_EDGES, geohash_box(value), strict=True))
            edges[vertical] = cell[vertical]
            edges[horizontal] = cell[horizontal]
        else:
            edges[vertical], edges[horizontal] = parse_point(value)
    if text := options.text("wkt", ""):
        if edges or not (match := _WKT_BOX.fullmatch(text)):
            raise options.error("option [wkt] must be a BBOX, and excludes other corners")
        edges["top"], edges["left"] = parse_point(f"{match[3]},{match[1]}")
        edges["bottom"], edges["right"] = parse_point(f"{match[4]},{match[2]}")
    options.finish(*_EDGES)
    if len(edges) < 4:
        raise options.error("requires the top, left, bottom and right edges")
    if not coerces and (edges["top"] <= edges["bottom"] or edges["left"] == edges["right"]):
        raise SearchError(ILLEGAL_ARGUMENT, "the top of a box must be above its bottom, and its sides must differ")
    north, west = _valid((edges["top"], edges["left"]), coerces=coerces)
    south, east = _valid((edges["bottom"], edges["right"]), coerces=coerces)
    if south > north:
        raise SearchError(ILLEGAL_ARGUMENT, "the top of a box must be above its bottom")
    west = -180 if west == 180 > east else west  # Lucene then omits the points on the date line's western side.
    is_complete = edges["right"] > edges["left"] and (edges["right"] - edges["left"]) % 360 == 0
    return q.Box(south, -180, north, 180) if is_complete else q.Box(south, west, north, east)


def _polygon(options: Options, *, coerces: bool) -> q.Polygon:
    if len(values := as_list(options.required("points"))) > POLYGON_POINTS_MAX:
        raise unsupported(f"a polygon of more than {POLYGON_POINTS_MAX} points")
    options.finish()
    points = [_valid(parse_point(each), coerces=coerces) for each in values]
    if len(set(points)) < 3:
        raise options.error("requires at least three points")
    return q.Polygon(points)


def compile_geo(mapping: Mapping, kind: str, options: Options) -> q.Query:
    """Compiles one of `GEO_QUERIES`, except for its `boost`."""
    ignore_unmapped = options.flag("ignore_unmapped")
    coerces = options.choice("validation_method", ("strict", "coerce"), "strict") == "coerce"
    radius_m = 0.0
    if kind == "geo_distance":
        options.choice("distance_type", ("arc", "plane"), "arc")  # It does not affect a query in OpenSearch either.
        if (radius_m := parse_distance(options.required("distance"), options.text("unit", "m"))) <= 0:
            raise SearchError(ILLEGAL_ARGUMENT, "distance must be greater than zero")
    elif kind == "geo_bounding_box":
        options.choice("type", ("memory", "indexed"), "memory")
    body = options.required(name := next((key for key in options.unread if key != "boost"), "field"))
    try:
        shape: q.Shape
        if kind == "geo_distance":
            shape = q.Circle(*_valid(parse_point(body), coerces=coerces), max(radius_m, RADIUS_M_MIN))
        else:
            shape = (_box if kind == "geo_bounding_box" else _polygon)(Options(kind, body), coerces=coerces)
    except ValueError as error:
        raise SearchError(PARSING, f"[{kind}] has an invalid point: {error}") from None
    if (field := mapping.field(name)) is None and ignore_unmapped:
        return q.NOTHING
    if field is not None:
        field.require_implemented()
    if field is None or field.type != "geo_point" or not field.searchable:
        raise SearchError(QUERY_SHARD, f"failed to find geo_point field [{name}]")
    return q.within(field.key, shape)
