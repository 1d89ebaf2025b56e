"""Computes the results of metric aggregations from the partial results of the shards.

The `values` of a partial result depend on the kind:

- statistics: the sum, the lowest and the highest value, and for `extended_stats` the sum of the squares;
- `cardinality` and distributions: pairs of a distinct value and its frequency;
- `weighted_avg`: the sum of the products, and the sum of the weights;
- `geo_centroid`: the sum of the latitudes, and the sum of the longitudes;
- `geo_bounds`: the lowest and the highest of the latitudes, of the western longitudes, and of the eastern longitudes.
"""

import math
from bisect import bisect_left, bisect_right
from itertools import accumulate, chain
from operator import itemgetter
from typing import Any

from services.search.aggregations.formats import double_text, with_texts
from services.search.aggregations.paths import BOUND_NAMES
from services.search.plan import Aggregation, Partial

SUM = 0
LOWEST = 1
HIGHEST = 2
SQUARES = 3
"""The positions in the values of statistics."""
_PRODUCT_SUM = 0
_WEIGHT_SUM = 1
"""The positions in the values of `weighted_avg`."""
_LATITUDE_SUM = 0
_LONGITUDE_SUM = 1
"""The positions in the values of `geo_centroid`."""
_VALUE = itemgetter(0)
_FREQUENCY = itemgetter(1)


def reduce_metric(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    """Returns the result of any metric except `top_hits`."""
    match aggregation.kind:
        case "value_count":
            return {"value": sum(partial.count for partial in partials)}
        case "cardinality":
            return {"value": _cardinality(partials)}
        case "weighted_avg":
            total = _total(partials, _PRODUCT_SUM)
            weight = _total(partials, _WEIGHT_SUM)
            return with_texts(aggregation, {"value": total / weight if weight else None})
        case "geo_bounds":
            return _geo_bounds(aggregation, partials)
        case "geo_centroid":
            return _geo_centroid(partials)
        case "median_absolute_deviation":
            return _median_absolute_deviation(aggregation, partials)
        case "percentiles" | "percentile_ranks":
            return _percentiles(aggregation, partials)
    return statistics(aggregation, partials)


def metric_value(aggregation: Aggregation, result: dict[str, Any], name: str) -> Any:
    """Returns the value of a metric's result that a path names, or None."""
    if aggregation.kind.startswith("percentile"):
        values = result["values"]
        if isinstance(values, dict):
            return values[double_text(float(name))]
        return next(entry["value"] for entry in values if entry["key"] == float(name))
    bound_name = name.removeprefix("std_")
    if bound_name in BOUND_NAMES:
        return result["std_deviation_bounds"][bound_name]
    return result.get(name)


def _total(partials: list[Partial], position: int) -> Any:
    return sum(partial.values[position] for partial in partials)


def _cardinality(partials: list[Partial]) -> int:
    if len(partials) == 1:
        return len(partials[0].values)
    distinct: set[Any] = set()
    for partial in partials:
        distinct.update(map(_VALUE, partial.values))
    return len(distinct)


class _Distribution:
    """Values with their frequencies."""

    def __init__(self, pairs: list[Any]) -> None:
        self.pairs = sorted(pairs, key=_VALUE)
        self._counts_before = [0, *accumulate(map(_FREQUENCY, self.pairs))]
        """The number of values before each pair, followed by the number of all values."""
        self._count = self._counts_before[-1]

    @classmethod
    def of(cls, partials: list[Partial]) -> "_Distribution":
        return cls(list(chain.from_iterable(partial.values for partial in partials)))

    def percentile(self, percent: float) -> float:
        """Returns the lowest value up to which more than `percent` of the values lie, or else the highest."""
        rank = min(percent / 100 * self._count, self._count - 1)
        value, _ = self.pairs[bisect_right(self._counts_before, rank) - 1]
        return float(value)

    def rank(self, value: float) -> float:
        """Returns the percentage of lower values. An equal value counts half."""
        lower_count = self._counts_before[bisect_left(self.pairs, value, key=_VALUE)]
        lower_or_equal_count = self._counts_before[bisect_right(self.pairs, value, key=_VALUE)]
        return float(50 * (lower_count + lower_or_equal_count) / self._count)


def _percentiles(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    distribution = _Distribution.of(partials)
    percents = aggregation.options["percents"]
    if not distribution.pairs:
        return percentiles_result(aggregation, [None] * len(percents))
    compute = distribution.percentile if aggregation.kind == "percentiles" else distribution.rank
    return percentiles_result(aggregation, [compute(percent) for percent in percents])


def percentiles_result(aggregation: Aggregation, values: list[float | None]) -> dict[str, Any]:
    """Returns the result that has one value for each of the option `percents`."""
    pairs = zip(aggregation.options["percents"], values, strict=True)
    if aggregation.options.get("keyed", True):
        return {"values": with_texts(aggregation, {double_text(key): value for key, value in pairs})}
    return {"values": [{"key": key, **with_texts(aggregation, {"value": value})} for key, value in pairs]}


def _median_absolute_deviation(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    distribution = _Distribution.of(partials)
    if not distribution.pairs:
        return {"value": None}
    median = distribution.percentile(50)
    deviations = _Distribution([(abs(value - median), frequency) for value, frequency in distribution.pairs])
    return with_texts(aggregation, {"value": deviations.percentile(50)})


def statistics(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    """Returns the result of an aggregation such as `avg`, `stats` or `extended_stats_bucket`."""
    count = 0
    total = 0.0
    lowest = None
    highest = None
    for partial in partials:
        if partial.count:
            values = partial.values
            count += partial.count
            total += values[SUM]
            lowest = values[LOWEST] if lowest is None else min(lowest, values[LOWEST])
            highest = values[HIGHEST] if highest is None else max(highest, values[HIGHEST])
    mean = total / count if count else None
    result = {"count": count, "min": lowest, "max": highest, "avg": mean, "sum": total}
    kind = aggregation.kind.removesuffix("_bucket")
    if kind not in ("stats", "extended_stats"):
        return with_texts(aggregation, {"value": result[kind]})
    if kind == "extended_stats":
        squares = sum(partial.values[SQUARES] for partial in partials if partial.count)
        result |= _deviations(count, total, squares, aggregation.options["sigma"])
    return with_texts(aggregation, result) if count else result


def _deviations(count: int, total: float, squares: float, sigma: float) -> dict[str, Any]:
    result: dict[str, Any] = {"sum_of_squares": squares if count else None}
    bounds: dict[str, Any] = dict.fromkeys(BOUND_NAMES)
    for suffix, divisor in (("", count), ("_population", count), ("_sampling", count - 1)):
        variance = None
        deviation = None
        if divisor > 0:
            variance = max(0.0, (squares - total * total / count) / divisor)
            deviation = math.sqrt(variance)
            bounds[f"upper{suffix}"] = total / count + sigma * deviation
            bounds[f"lower{suffix}"] = total / count - sigma * deviation
        result[f"variance{suffix}"] = variance
        result[f"std_deviation{suffix}"] = deviation
    result["std_deviation_bounds"] = bounds
    return result


def _geo_centroid(partials: list[Partial]) -> dict[str, Any]:
    count = sum(partial.count for partial in partials)
    if not count:
        return {"count": 0}
    latitude = _total(partials, _LATITUDE_SUM) / count
    longitude = _total(partials, _LONGITUDE_SUM) / count
    return {"location": {"lat": latitude, "lon": longitude}, "count": count}


def _geo_bounds(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    rows = [partial.values for partial in partials if partial.count]
    if not rows:
        return {}
    souths, norths, western_lows, western_highs, eastern_lows, eastern_highs = zip(*rows, strict=True)
    left = min(western_lows + eastern_lows)
    right = max(western_highs + eastern_highs)
    if aggregation.options["wraps"] and left < 0 <= right:
        # A box across the date line can be narrower than one across the prime meridian.
        wrapped_left = min(eastern_lows)
        wrapped_right = max(western_highs)
        if 360 - wrapped_left + wrapped_right < right - left:
            left = wrapped_left
            right = wrapped_right
    top_left = {"lat": max(norths), "lon": left}
    bottom_right = {"lat": min(souths), "lon": right}
    return {"bounds": {"top_left": top_left, "bottom_right": bottom_right}}
