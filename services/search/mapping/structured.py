"""Parsing of the values that can be objects or arrays: points, vectors, ranges and completion inputs."""

import ipaddress
import math
import struct
from datetime import UTC
from typing import Any

from services.search.errors import SearchError
from services.search.mapping.dates import parse_date_math
from services.search.mapping.fields import Field, encode_address, range_extremes
from services.search.mapping.geo import encode_point, normalize_point, parse_point


def is_one_value(field: Field, array: list[Any]) -> bool:
    """Returns whether an array is a single value of a field."""
    return field.type == "knn_vector" or (field.type == "geo_point" and bool(array) and type(array[0]) in (int, float))


def parse_structured(field: Field, value: Any) -> list[Any]:
    """Returns a latitude and longitude, a packed vector, two bounds, or any number of inputs. Raises ValueError."""
    if field.vector is not None:
        return [field.vector.pack(value)]
    if field.completion is not None:
        return field.completion.parse(value)
    if field.bound is not None:
        return [_parse_range(field.bound, value)]
    point = parse_point(value, ignore_z_value=field.ignore_z_value)
    encode_point(*(point := normalize_point(*point) if field.ignore_malformed else point))
    return [point]


def _adjacent(kind: str, value: Any, step: int) -> Any:
    """Returns the next value of a type in the direction of `step`, which is 1 or -1."""
    if kind == "ip":
        if not 0 <= (address := int(value, 16) + step) < 2**128:
            raise ValueError("no address is beyond the bound")
        return f"{address:032x}"
    if kind == "float":
        bits = struct.unpack("<I", struct.pack("<f", abs(value)))[0] + (1 if value * step >= 0 else -1)
        return math.copysign(struct.unpack("<f", struct.pack("<I", bits))[0], value or step)
    return math.nextafter(value, step * math.inf) if kind == "double" else value + step


def _parse_range(bound: Field, value: Any) -> tuple[Any, Any]:
    if bound.type == "ip" and isinstance(value, str) and "/" in value:
        network = ipaddress.ip_network(value, strict=False)
        return encode_address(network[0]), encode_address(network[-1])
    if not isinstance(value, dict) or value.keys() - {"gt", "gte", "lt", "lte"}:
        raise ValueError("expected an object with [gt], [gte], [lt] or [lte]")
    bounds = list(range_extremes(bound.type))
    for operator, each in value.items():
        if each is None:
            continue
        if bound.type != "date" or not isinstance(each, str):
            converted = bound.convert(each)
        elif each.startswith("now"):  # Each node indexes the document at another time.
            raise ValueError("a bound cannot be relative to [now]")
        else:
            try:
                converted = parse_date_math(each, bound.format, UTC, False, 0)
            except SearchError as error:
                raise ValueError(error.reason) from None
        is_upper = operator[0] == "l"
        bounds[is_upper] = converted if operator[-1] == "e" else _adjacent(bound.type, converted, 1 - 2 * is_upper)
    if bounds[0] > bounds[1]:
        raise ValueError("the lower bound is greater than the upper bound")
    return bounds[0], bounds[1]
