"""The text of names, keys and values in the results of aggregations."""

import math
from decimal import Decimal
from typing import Any

from services.search.aggregations.grids import cell_key
from services.search.aggregations.kinds import DATES, is_float
from services.search.engine import field_kinds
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
    shortest = Decimal(repr(float(number))).normalize()
    mantissa, _, exponent = f"{shortest:e}".partition("e")
    if "." not in mantissa:
        mantissa += ".0"
    return f"{mantissa}E{int(exponent)}"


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
    if "number_format" in options:
        return format_number(value, options["number_format"])
    return None


def with_texts(aggregation: Aggregation, values: dict[str, Any]) -> dict[str, Any]:
    """Adds `NAME_as_string` for each of the values, if the aggregation has a format. Returns `values`."""
    has_format = aggregation.type in DATES or aggregation.type == "boolean" or "number_format" in aggregation.options
    if not has_format:
        return values
    for name, value in list(values.items()):
        if name == "count":
            continue
        if isinstance(value, dict):
            values[f"{name}_as_string"] = {key: formatted(aggregation, number) for key, number in value.items()}
        elif (text := formatted(aggregation, value)) is not None:
            values[f"{name}_as_string"] = text
    return values


def key_fields(aggregation: Aggregation, key: Any) -> dict[str, Any]:
    """Returns the `key` and `key_as_string` of a bucket."""
    if aggregation.kind == "multi_terms":
        return _multi_terms_fields(aggregation, key)
    if type(key) is str:
        return {"key": display_value("ip", key) if aggregation.type == "ip" else key}
    if aggregation.kind != "date_histogram" and is_float(aggregation):
        key = float(key)
    text = formatted(aggregation, key)
    return {"key": key} if text is None else {"key_as_string": text, "key": key}


def _multi_terms_fields(aggregation: Aggregation, key: Any) -> dict[str, Any]:
    values = []
    texts = []
    for source, part in zip(aggregation.sources, key, strict=True):
        fields = key_fields(source, part)
        if source.type == "boolean":
            values.append(bool(fields["key"]))
        else:
            values.append(fields.get("key_as_string", fields["key"]))
        texts.append(key_text(fields))
    return {"key": values, "key_as_string": "|".join(texts)}


def source_key(source: Aggregation, value: Any) -> Any:
    """Returns the part of a composite key that one source contributes."""
    if value is None:
        return None
    if source.kind == "geotile_grid":
        return cell_key(source, value)
    if source.options["formatted"] and type(value) is not str:
        text = formatted(source, value)
        if text is not None:
            return text
    if source.type in ("ip", "boolean"):
        return display_value(source.type, value)
    return value


def range_fields(aggregation: Aggregation, lower: Any, upper: Any, key: str) -> dict[str, Any]:
    """Returns the key and the bounds of a range's bucket. An empty `key` is replaced by one such as `*-10.0`."""
    fields: dict[str, Any] = {}
    if aggregation.kind == "geo_distance":
        fields["from"] = 0.0
        if lower == 0:
            lower = None
    texts = []
    for name, bound in (("from", lower), ("to", upper)):
        if bound is None:
            texts.append("*")
        elif aggregation.kind == "ip_range":
            fields[name] = display_value("ip", bound)
            texts.append(fields[name])
        else:
            fields[name] = float(bound)
            text = formatted(aggregation, bound)
            if text is not None:
                fields[f"{name}_as_string"] = text
            texts.append(text or double_text(bound))
    return {"key": key or "-".join(texts), **fields}


def typed_name(aggregation: Aggregation) -> str:
    """Returns the name of an aggregation with the prefix that `typed_keys` requests."""
    return f"{_type_name(aggregation)}#{aggregation.name}"


def _type_name(aggregation: Aggregation) -> str:
    match aggregation.kind:
        case "terms":
            return f"{_term_type(aggregation)}terms"
        case "rare_terms":
            return f"{_term_type(aggregation)}rareterms"
        case "significant_terms" | "significant_text":
            return f"sig{_term_type(aggregation)}terms"
        case "percentiles" | "percentile_ranks":
            method = aggregation.options.get("method", "tdigest")
            return f"{method}_{aggregation.kind}"
        case "min_bucket" | "max_bucket":
            return "bucket_metric_value"
        case "avg_bucket" | "sum_bucket" | "cumulative_sum" | "serial_diff" | "moving_avg" | "moving_fn":
            return "simple_value"
    return aggregation.kind


def _term_type(aggregation: Aggregation) -> str:
    """Returns OpenSearch's letter for terms that are doubles, longs or strings."""
    if is_float(aggregation):
        return "d"
    return "l" if field_kinds.is_integer(aggregation.key) else "s"


def key_text(bucket: dict[str, Any]) -> str:
    """Returns the key of a bucket as a string."""
    key = bucket.get("key_as_string", bucket.get("key", ""))
    return double_text(key) if type(key) is float else str(key)
