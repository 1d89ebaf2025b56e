"""The text of keys and values in the results of aggregations."""

import math
from decimal import Decimal
from typing import Any

from services.search.aggregations.kinds import DATES, is_float
from services.search.engine.deadline import check_deadline
from services.search.errors import SearchError
from services.search.mapping.dates import format_date, time_zone
from services.search.mapping.fields import display_value
from services.search.mapping.number_format import format_number
from services.search.plan import Aggregation


def double_text(number: float) -> str:
    """Returns a number as Java prints a double, which clients find in keys such as `*-1.0E7`."""
    if not number or 1e-3 <= abs(number) < 1e7:
        return str(float(number))
    mantissa, _, exponent = f"{Decimal(repr(float(number))).normalize():e}".partition("e")
    return f"{mantissa}{'' if '.' in mantissa else '.0'}E{int(exponent)}"


def formatted(aggregation: Aggregation, value: float | None) -> str | None:
    """Returns a number in the format of an aggregation. Returns None if there is no format, or no such date."""
    options = aggregation.options
    if value is None or not math.isfinite(value):
        return None
    check_deadline()
    if aggregation.type in DATES or aggregation.kind.endswith("date_histogram"):
        try:
            return format_date(int(value), options["format"], time_zone(options.get("zone", "")))
        except SearchError:
            if aggregation.kind.endswith("histogram"):
                raise
            return None
    if aggregation.type == "boolean":
        return "true" if value else "false"
    return format_number(value, options["number_format"]) if "number_format" in options else None


def with_texts(aggregation: Aggregation, values: dict[str, Any]) -> dict[str, Any]:
    """Adds `NAME_as_string` for each of the values, if the aggregation has a format."""
    if aggregation.type in DATES or aggregation.type == "boolean" or "number_format" in aggregation.options:
        for name, value in list(values.items()):
            if isinstance(value, dict):
                values[f"{name}_as_string"] = {key: formatted(aggregation, each) for key, each in value.items()}
            elif name != "count" and (text := formatted(aggregation, value)) is not None:
                values[f"{name}_as_string"] = text
    return values


def key_fields(aggregation: Aggregation, key: Any) -> dict[str, Any]:
    """Returns the `key` and `key_as_string` of a bucket."""
    if aggregation.kind == "multi_terms":
        parts = [key_fields(source, part) for source, part in zip(aggregation.sources, key, strict=True)]
        shown = [
            bool(part["key"]) if source.type == "boolean" else part.get("key_as_string", part["key"])
            for source, part in zip(aggregation.sources, parts, strict=True)
        ]
        return {"key": shown, "key_as_string": "|".join(map(key_text, parts))}
    if type(key) is str:
        return {"key": display_value("ip", key) if aggregation.type == "ip" else key}
    if aggregation.kind != "date_histogram" and is_float(aggregation):
        key = float(key)
    text = formatted(aggregation, key)
    return {"key": key} if text is None else {"key_as_string": text, "key": key}


def key_text(bucket: dict[str, Any]) -> str:
    """Returns the key of a bucket as a string."""
    key = bucket.get("key_as_string", bucket.get("key", ""))
    return double_text(key) if type(key) is float else str(key)
