"""The functions and operators on native histogram samples in instant vectors."""

import math
from collections.abc import Callable, Sequence

import numpy as np

from services.telemetry.histogram import Histogram, add, divide, is_reference, multiply, to_numbers
from services.telemetry.promql.execution import Floats, Mask, QueryExecution, Table, row_slices
from services.telemetry.promql.segments import GroupedSamples

TERMS_PER_STEP = 64
"""The number of histograms that are added without yielding to the event loop."""


def _mean(histogram: Histogram) -> float:
    return float(np.divide(histogram.sum, histogram.count))


def _variance(histogram: Histogram) -> float:
    """Estimates the variance, with each observation at the geometric mean of its bucket's bounds."""
    lower, upper, counts = histogram.buckets()
    contains_zero = (lower <= 0) & (upper >= 0)
    middles = np.where(contains_zero, 0.0, np.sign(upper) * np.sqrt(lower * upper))
    squared_deviations = (middles - _mean(histogram)) ** 2
    return float((counts * squared_deviations).sum() / histogram.count)


HISTOGRAM_STATISTICS: dict[str, Callable[[Histogram], float]] = {
    "histogram_count": lambda histogram: histogram.count,
    "histogram_sum": lambda histogram: histogram.sum,
    "histogram_avg": _mean,
    "histogram_stdvar": _variance,
    "histogram_stddev": lambda histogram: float(np.sqrt(_variance(histogram))),
}


def _interpolated_buckets(histogram: Histogram) -> tuple[Floats, Floats, Floats]:
    """Returns the buckets. The zero bucket ends at 0 if all other buckets are on one side of it."""
    lower, upper, counts = histogram.buckets()
    keys = histogram.keys
    if histogram.zero_count and len(keys):
        if keys[0] > 0:
            lower[0] = 0
        elif keys[-1] < 0:
            upper[-1] = 0
    return lower, upper, counts


def estimate_quantile(histogram: Histogram, quantile: float) -> float:
    """Estimates a quantile. The interpolation is linear in the zero bucket, and exponential in the others."""
    if quantile < 0 or quantile > 1:
        return math.copysign(math.inf, quantile)
    lowers, uppers, counts = _interpolated_buckets(histogram)
    if not histogram.count or math.isnan(quantile) or not len(counts):
        return math.nan
    # Observations of NaN are in no bucket, and rank above all others. Otherwise the search starts at the nearer end.
    is_reversed = quantile >= 0.5 and not math.isnan(histogram.sum)
    rank = quantile * histogram.count
    if is_reversed:
        rank = (1 - quantile) * histogram.count
        lowers = lowers[::-1]
        uppers = uppers[::-1]
        counts = counts[::-1]
    totals = counts.cumsum()
    is_reached = totals >= rank
    if not is_reached.any():
        return math.nan if math.isnan(histogram.sum) else float(uppers[-1])
    bucket = is_reached.argmax()
    lower = lowers[bucket]
    upper = uppers[bucket]
    excess = (min(totals[bucket], histogram.count) - rank) / counts[bucket]
    share = excess if is_reversed else 1 - excess
    if lower <= 0 <= upper:
        return float(lower + (upper - lower) * share)
    start, end = np.log2(np.abs([lower, upper]))
    return math.copysign(np.exp2(start + (end - start) * share), upper)


def estimate_fraction(histogram: Histogram, low: float, high: float) -> float:
    """Estimates the fraction of the observations between two values, interpolating as `estimate_quantile` does."""
    if not histogram.count or math.isnan(low) or math.isnan(high):
        return math.nan
    if low >= high:
        return 0.0
    lower, upper, counts = _interpolated_buckets(histogram)
    total = float(counts.sum()) if math.isnan(histogram.sum) else histogram.count

    def rank(value: float) -> float:
        bucket = int(((upper <= value) & (lower < value)).sum())
        if bucket == len(counts):
            return total
        share = 0.0
        if lower[bucket] < value:
            points = np.array([lower[bucket], value, upper[bucket]])
            is_zero_bucket = lower[bucket] <= 0 <= upper[bucket]
            if not is_zero_bucket:
                points = np.log2(np.abs(points))
            start, middle, end = points
            share = (middle - start) / (end - start)
        return min(total, float(counts[:bucket].sum() + counts[bucket] * share))

    return (rank(high) - rank(low)) / histogram.count


async def map_histograms(
    execution: QueryExecution, table: Table, function: Callable[..., float], *parameters: Floats
) -> Table:
    """Returns a new table with only the value `function(histogram, *parameters)` for each histogram sample."""
    result = execution.allocate_table([*table.labels], table.values.shape[1])
    if not execution.histograms:
        return result
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        mask = table.present[rows] & is_reference(table.values[rows])
        result.present[rows] = mask
        _, steps = mask.nonzero()
        arguments = [parameter[steps].tolist() for parameter in parameters]
        histograms = execution.histograms_at(table.values[rows][mask])
        values = []
        for histogram, *scalars in zip(histograms, *arguments, strict=True):
            await execution.yield_if_due()
            values.append(function(histogram, *scalars))
        result.values[rows][mask] = values
    return result


async def remove_histograms(execution: QueryExecution, table: Table, aggregation: str = "") -> None:
    """Removes the histogram samples from the operand of a function, or of an aggregation, that takes only floats."""
    if not execution.histograms:
        return
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        mask = table.present[rows] & is_reference(table.values[rows])
        if not mask.any():
            continue
        table.present[rows] &= ~mask
        if aggregation:
            execution.add_info_annotation(f"ignored histogram in {aggregation} aggregation")


async def add_histograms(execution: QueryExecution, histograms: Sequence[Histogram], *, is_mean: bool) -> Histogram:
    """Returns the sum or the mean of at least one histogram."""
    total: list[Histogram] = []
    for start in range(0, len(histograms), TERMS_PER_STEP):
        await execution.yield_if_due()
        total = [add([*total, *histograms[start : start + TERMS_PER_STEP]])]
    return divide(total[0], len(histograms)) if is_mean else total[0]


async def aggregate_histograms(
    execution: QueryExecution, part: GroupedSamples, result: Table, *, is_mean: bool
) -> None:
    """Stores the sum or mean of each group of histograms in `result`, and removes the groups that also have floats."""
    segments = part.segments
    counts = segments.count_true(is_reference(segments.values))
    for index in np.flatnonzero(counts).tolist():
        cell = (part.groups[index], part.steps[index])
        start = segments.starts[index]
        if counts[index] < segments.counts[index]:
            result.present[cell] = False
            execution.add_warning("encountered a mix of histograms and floats for aggregation")
        else:
            histograms = execution.histograms_at(segments.values[start : start + counts[index]])
            total = await add_histograms(execution, histograms, is_mean=is_mean)
            result.values[cell] = execution.refer_to(total)


async def combine_histograms(
    execution: QueryExecution, operator: str, left: Floats, right: Floats, present: Mask
) -> tuple[Mask, Floats]:
    """Applies an operator where an operand is a histogram. Returns a mask of these samples and their results, which
    are 0 or 1 for a comparison. It removes a sample from `present` if the operator is not defined for its operands.
    """
    left, right = np.broadcast_arrays(left, right)
    mask = present & (is_reference(left) | is_reference(right))
    is_defined = []
    results = []
    for first, second in zip(_operands(execution, left[mask]), _operands(execution, right[mask]), strict=True):
        await execution.yield_if_due()
        result = _apply_operator(operator, first, second)
        is_defined.append(result is not None)
        if result is None:
            expression = f"{_sample_type(first)} {operator} {_sample_type(second)}"
            execution.add_info_annotation(
                f'incompatible sample types encountered for binary operator "{operator}": {expression}'
            )
            results.append(0.0)
        elif isinstance(result, Histogram):
            results.append(execution.refer_to(result))
        else:
            results.append(float(result))
    present[mask] = is_defined
    return mask, np.array(results, np.float64)


def _sample_type(sample: Histogram | float) -> str:
    return "histogram" if isinstance(sample, Histogram) else "float"


def _operands(execution: QueryExecution, values: Floats) -> list[Histogram | float]:
    items = zip(values.tolist(), is_reference(values).tolist(), to_numbers(values).tolist(), strict=True)
    return [execution.histograms[number] if is_histogram else value for value, is_histogram, number in items]


def _apply_operator(operator: str, left: Histogram | float, right: Histogram | float) -> Histogram | bool | None:
    match left, operator, right:
        case Histogram() as first, "+", Histogram() as second:
            return add([first, second])
        case Histogram() as first, "-", Histogram() as second:
            return add([first], second)
        case Histogram(), "==", Histogram():
            return left == right
        case Histogram(), "!=", Histogram():
            return left != right
        case (Histogram() as histogram, "*", float() as factor) | (float() as factor, "*", Histogram() as histogram):
            return multiply(histogram, factor)
        case Histogram() as histogram, "/", float() as divisor:
            return divide(histogram, divisor)
    return None
