"""Parsing of the values that can be objects or arrays: points, vectors, ranges and completion inputs."""

import ipaddress
import math
from datetime import UTC
from typing import Any

from services.search.errors import SearchError
from services.search.mapping.dates import parse_date_math
from services.search.mapping.fields import (
    RANGES_MAX,
    Field,
    encode_address,
    float32_bits,
    float32_from_bits,
    range_extremes,
)
from services.search.mapping.geo import check_point, is_coordinate_array, normalize_point, parse_point

_ADDRESS_COUNT = 2**128


def is_one_value(field: Field, array: list[Any]) -> bool:
    """Returns whether an array is a single value of a field."""
    if field.type == "geo_point":
        return is_coordinate_array(array)
    return field.type == "knn_vector"


def check_value_count(field: Field, count: int) -> None:
    """Raises ValueError if a document cannot have `count` values in a field."""
    if field.vector is not None and count > 1:
        raise ValueError("a document can have at most 1 values in this field")
    if field.bound is not None and count > RANGES_MAX:
        raise ValueError(f"a document can have at most {RANGES_MAX} values in this field")


def parse_structured(field: Field, value: Any) -> list[Any]:
    """Returns a latitude and longitude, a packed vector, two bounds, or any number of inputs. Raises ValueError."""
    if field.vector is not None:
        return [field.vector.pack(value)]
    if field.completion is not None:
        return field.completion.parse(value)
    if field.bound is not None:
        return [_parse_range(field.bound, value)]
    point = parse_point(value, ignore_z_value=field.ignore_z_value)
    if field.ignore_malformed:
        point = normalize_point(*point)
    check_point(*point)
    return [point]


def _parse_range(bound: Field, value: Any) -> tuple[Any, Any]:
    """Returns the inclusive lower and upper bound of a range. `bound` is the field that converts one bound."""
    if bound.type == "ip" and isinstance(value, str) and "/" in value:
        network = ipaddress.ip_network(value, strict=False)
        return encode_address(network[0]), encode_address(network[-1])
    if not isinstance(value, dict) or value.keys() - {"gt", "gte", "lt", "lte"}:
        raise ValueError("expected an object with [gt], [gte], [lt] or [lte]")
    lower, upper = range_extremes(bound.type)
    for operator, operand in value.items():
        if operand is None:
            continue
        converted = _convert_bound(bound, operand)
        match operator:
            case "gte":
                lower = converted
            case "gt":
                lower = _adjacent(bound.type, converted, 1)
            case "lte":
                upper = converted
            case "lt":
                upper = _adjacent(bound.type, converted, -1)
    if lower > upper:
        raise ValueError("the lower bound is greater than the upper bound")
    return lower, upper


def _convert_bound(bound: Field, value: Any) -> Any:
    if bound.type != "date" or not isinstance(value, str):
        return bound.convert(value)
    if value.startswith("now"):  # Each node indexes the document at another time.
        raise ValueError("a bound cannot be relative to [now]")
    try:
        return parse_date_math(value, bound.format, UTC, round_up=False, now_ms=0)
    except SearchError as error:
        raise ValueError(error.reason) from None


def _adjacent(field_type: str, value: Any, step: int) -> Any:
    """Returns the next value of a type in the direction of `step`, which is 1 or -1."""
    match field_type:
        case "ip":
            address = int(value, 16) + step
            if not 0 <= address < _ADDRESS_COUNT:
                raise ValueError("no address is beyond the bound")
            return f"{address:032x}"
        case "float":
            # The bits of a float's magnitude are ordered like the magnitude itself.
            is_away_from_zero = value * step >= 0
            bits = float32_bits(abs(value))
            bits += 1 if is_away_from_zero else -1
            sign = step if value == 0 else value
            return math.copysign(float32_from_bits(bits), sign)
        case "double":
            return math.nextafter(value, step * math.inf)
    return value + step
