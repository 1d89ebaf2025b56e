"""Reads the options that several kinds of aggregations have."""

import re
from typing import Any

from services.search.aggregations.kinds import Order
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping import dates
from services.search.options import Options, as_list

KEYS_MAX = 8
"""The limit on the sources of a bucket's key and on the keys of an order. Each takes an array over all entries."""
CALENDAR = {
    "second": "s", "minute": "m", "hour": "h", "day": "d", "week": "w", "month": "M", "quarter": "q", "year": "y",
    "1s": "s", "1m": "m", "1h": "h", "1d": "d", "1w": "w", "1M": "M", "1q": "q", "1y": "y",
}  # fmt: skip
"""The unit of each calendar interval."""
_FINITE = (-1e308, 1e308)
_DEFAULT_PERCENTS = [1, 5, 25, 50, 75, 95, 99]
_ORDER_ALIASES = {"_term": "_key", "_time": "_key"}


def illegal(reason: str) -> SearchError:
    """Returns the error for an invalid option."""
    return SearchError(ILLEGAL_ARGUMENT, reason)


def reject_script(name: str, options: Options) -> None:
    """Raises SearchError if an aggregation has a script."""
    if "script" in options.unread:
        # Jaeger repeats its request without the script if the reason contains "cannot execute".
        raise illegal(f"cannot execute the [script] of the aggregation [{name}]: Painless is not supported")


def ignore(options: Options, *keys: str) -> None:
    """Accepts options that have no effect."""
    for key in keys:
        options.get(key)


def duration_ms(text: str) -> int:
    """Parses a duration such as `90m`."""
    if not (match := re.fullmatch(r"([+-]?\d{1,9})(ms|s|m|h|d)", text)):
        raise illegal(f"failed to parse the interval [{text}]")
    return int(match[1]) * dates.UNIT_MS[match[2]]


def any_number(options: Options, key: str, default: float) -> float:
    """Reads any finite number, so that the caller can report its range in OpenSearch's words."""
    try:
        return options.number(key, default, *_FINITE)
    except SearchError:
        raise SearchError("x_content_parse_exception", f"[{options.name}] failed to parse field [{key}]") from None


def non_negative(name: str, options: Options, key: str, default: float) -> float:
    """Reads a number of the aggregation `name` that must not be negative."""
    value = any_number(options, key, default)
    if value < 0:
        raise illegal(f"[{key}] must be greater than or equal to 0. Found [{value}] in [{name}]")
    return value


def is_descending(options: Options, key: str) -> bool:
    """Reads a direction, which ascends by default."""
    return options.choice(key, ("asc", "desc"), "asc") == "desc"


def percentile_options(options: Options, key: str) -> dict[str, Any]:
    """Reads the list of `percents`, or of the `values` whose ranks are requested."""
    limits: tuple[float, float]
    if key == "percents":
        given = as_list(options.get(key, _DEFAULT_PERCENTS))
        limits = (0, 100)
    else:
        given = as_list(options.get(key))
        limits = _FINITE
    if options.name != "percentiles" and (not given or None in given):
        raise illegal(f"[{key}] must have at least one number, and no null")
    numbers = {Options(options.name, {key: value}).number(key, 0.0, *limits) for value in until_deadline(given)}
    return {"percents": sorted(numbers), "keyed": options.flag("keyed", True)}


def order_option(options: Options, default: tuple[str, bool]) -> Order:
    """Reads an `order`, which is one object or a list of them."""
    given = options.get("order")
    if given == []:
        return [("_key", False)]
    order: Order = []
    for body in as_list(given)[:KEYS_MAX]:
        directions = Options("order", body)
        for path in list(directions.unread):
            if len(order) == KEYS_MAX:
                raise unsupported(f"an [order] with more than {KEYS_MAX} keys")
            order.append((_ORDER_ALIASES.get(path, path), is_descending(directions, path)))
    return order or [default]


def shard_size_option(options: Options, size: int) -> int:
    """Reads the number of buckets that each shard returns. The default is that of OpenSearch."""
    default = int(size * 1.5 + 10)
    return max(size, options.integer("shard_size", default, lowest=-1))


def size_options(options: Options, min_doc_count: int = 1) -> dict[str, Any]:
    """Reads the options that limit the buckets of an aggregation on terms."""
    size = options.integer("size", 10, lowest=1)
    compiled = {
        "size": size,
        "shard_size": shard_size_option(options, size),
        "min_doc_count": options.integer("min_doc_count", min_doc_count),
    }
    shard_min_doc_count = min(options.integer("shard_min_doc_count", 0), compiled["min_doc_count"])
    if shard_min_doc_count:
        compiled["shard_min_doc_count"] = shard_min_doc_count
    if options.flag("show_term_doc_count_error"):
        compiled["shows_errors"] = True
    ignore(options, "execution_hint", "collect_mode")
    return compiled


def terms_options(options: Options) -> dict[str, Any]:
    """Reads the sizes and the order of `terms` and `multi_terms`."""
    compiled = size_options(options)
    compiled["order"] = order_option(options, default=("_count", True))
    return compiled
