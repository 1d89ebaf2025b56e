"""Computes the results of metric aggregations from the partial results of the shards."""

import math
from bisect import bisect_left, bisect_right
from itertools import accumulate
from operator import itemgetter
from typing import Any

from services.search.aggregations.formats import double_text, with_texts
from services.search.aggregations.kinds import DISTRIBUTIONS
from services.search.aggregations.paths import BOUND_NAMES
from services.search.plan import Aggregation, Partial


class _Distribution:
    """Values with their frequencies."""

    def __init__(self, pairs: list[Any]) -> None:
        self.pairs = sorted(pairs, key=itemgetter(0))
        self._ends = [0, *accumulate(map(itemgetter(1), self.pairs))]

    def percentile(self, percent: float) -> float:
        """Returns the lowest value up to which more than `percent` of the values lie, or else the highest."""
        position = min(percent / 100 * self._ends[-1], self._ends[-1] - 1)
        return float(self.pairs[bisect_right(self._ends, position) - 1][0])

    def rank(self, value: float) -> float:
        """Returns the percentage of lower values. An equal value counts half."""
        lower, upper = (search(self.pairs, value, key=itemgetter(0)) for search in (bisect_left, bisect_right))
        return float(50 * (self._ends[lower] + self._ends[upper]) / self._ends[-1])


def percentiles_result(aggregation: Aggregation, values: list[float | None]) -> dict[str, Any]:
    """Returns the result that has one value for each of the option `percents`."""
    pairs = zip(aggregation.options["percents"], values, strict=True)
    if aggregation.options.get("keyed", True):
        return {"values": with_texts(aggregation, {double_text(key): value for key, value in pairs})}
    return {"values": [{"key": key, **with_texts(aggregation, {"value": value})} for key, value in pairs]}


def _distribution(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    values = _Distribution([pair for each in partials for pair in each.values])
    if aggregation.kind == "median_absolute_deviation":
        if not values.pairs:
            return {"value": None}
        median = values.percentile(50)
        deviations = _Distribution([(abs(value - median), count) for value, count in values.pairs])
        return with_texts(aggregation, {"value": deviations.percentile(50)})
    compute = values.percentile if aggregation.kind == "percentiles" else values.rank
    return percentiles_result(
        aggregation, [compute(each) if values.pairs else None for each in aggregation.options["percents"]]
    )


def statistics(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    """Reduces partial results whose values are a sum, a minimum, a maximum and optionally a sum of squares."""
    count = 0
    total = 0.0
    lowest = None
    highest = None
    for each in partials:
        if each.count:
            count = count + each.count
            total = total + each.values[0]
            lowest = each.values[1] if lowest is None else min(lowest, each.values[1])
            highest = each.values[2] if highest is None else max(highest, each.values[2])
    result = {"count": count, "min": lowest, "max": highest, "avg": total / count if count else None, "sum": total}
    if (kind := aggregation.kind.removesuffix("_bucket")) == "extended_stats":
        squares = sum(each.values[3] for each in partials if each.count)
        result |= _deviations(count, total, squares, aggregation.options["sigma"])
    elif kind != "stats":
        return with_texts(aggregation, {"value": result[kind]})
    return with_texts(aggregation, result) if count else result


def _deviations(count: int, total: float, squares: float, sigma: float) -> dict[str, Any]:
    result: dict[str, Any] = {"sum_of_squares": squares if count else None}
    bounds: dict[str, Any] = dict.fromkeys(BOUND_NAMES)
    for suffix, divisor in (("", count), ("_population", count), ("_sampling", count - 1)):
        variance = max(0.0, (squares - total * total / count) / divisor) if divisor > 0 else None
        deviation = None if variance is None else math.sqrt(variance)
        result[f"variance{suffix}"] = variance
        result[f"std_deviation{suffix}"] = deviation
        if deviation is not None:
            bounds[f"upper{suffix}"] = total / count + sigma * deviation
            bounds[f"lower{suffix}"] = total / count - sigma * deviation
    return result | {"std_deviation_bounds": bounds}


def _geo_bounds(aggregation: Aggregation, rows: list[list[float]]) -> dict[str, Any]:
    """Each row has the lowest and highest latitude, negative longitude and other longitude."""
    south, north, west_low, west_high, east_low, east_high = (
        (max if at % 2 else min)(column) for at, column in enumerate(zip(*rows, strict=True))
    )
    left = min(west_low, east_low)
    right = max(west_high, east_high)
    if aggregation.options["wraps"] and 360 - east_low + west_high < right - left and left < 0 <= right:
        left = east_low
        right = west_high
    return {"bounds": {"top_left": {"lat": north, "lon": left}, "bottom_right": {"lat": south, "lon": right}}}


def reduce_metric(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    """Returns the result of any metric except `top_hits`."""
    match aggregation.kind:
        case "value_count":
            return {"value": sum(each.count for each in partials)}
        case "cardinality":
            if len(partials) == 1:
                return {"value": len(partials[0].values)}
            return {"value": len(set().union(*(map(itemgetter(0), each.values) for each in partials)))}
        case "weighted_avg":
            total, weight = (sum(each.values[at] for each in partials) for at in (0, 1))
            return with_texts(aggregation, {"value": total / weight if weight else None})
        case "geo_bounds":
            return _geo_bounds(aggregation, rows) if (rows := [each.values for each in partials if each.count]) else {}
        case "geo_centroid":
            if not (count := sum(each.count for each in partials)):
                return {"count": 0}
            latitude, longitude = (sum(each.values[at] for each in partials) / count for at in (0, 1))
            return {"location": {"lat": latitude, "lon": longitude}, "count": count}
    return (_distribution if aggregation.kind in DISTRIBUTIONS else statistics)(aggregation, partials)


def metric_value(aggregation: Aggregation, result: dict[str, Any], name: str) -> Any:
    """Returns the value of a metric's result that a path names, or None."""
    if aggregation.kind.startswith("percentile"):
        if isinstance(values := result["values"], dict):
            return values[double_text(float(name))]
        return next(each["value"] for each in values if each["key"] == float(name))
    if name.removeprefix("std_") in BOUND_NAMES:
        return result["std_deviation_bounds"][name.removeprefix("std_")]
    return result.get(name)
