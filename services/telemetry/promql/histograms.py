"""Quantiles and fractions of histograms. The buckets of a classic histogram are series with an `le` label."""

import math
from collections.abc import Callable
from functools import lru_cache, partial

import numpy as np

from services.telemetry.histogram import is_reference
from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import Floats, Integers, QueryExecution, Table, row_slices
from services.telemetry.promql.labels import check_label_name
from services.telemetry.promql.literals import format_value, quote
from services.telemetry.promql.native_histograms import (
    estimate_fraction,
    estimate_quantile,
    map_histograms,
    remove_histograms,
)
from services.telemetry.promql.segments import (
    Segments,
    group_samples,
    replace_out_of_range_quantiles,
    warn_if_quantile_out_of_range,
)
from services.telemetry.promql.tables import (
    assign_groups,
    concatenate,
    count_group_samples,
    label_value,
    merge_equal_rows,
    relabel,
    take_rows,
    with_label,
    without_metric_name,
)
from services.telemetry.series import NAME_LABEL, Labels

COUNT_TOLERANCE = 1e-12
"""The relative difference between adjacent bucket counts below which it is treated as a rounding error."""


async def histogram_quantile(execution: QueryExecution, table: Table, quantiles: Floats) -> Table:
    """Estimates a quantile of each histogram by interpolation within a bucket."""
    warn_if_quantile_out_of_range(execution, quantiles)

    def compute(buckets: Segments, bounds: Floats, steps: Integers) -> Floats:
        counts = _make_monotonic(execution, buckets)
        first = buckets.starts
        last = buckets.starts + buckets.counts - 1
        rank = quantiles[steps] * counts[last]
        buckets_below_rank = buckets.count_true(~(counts >= buckets.broadcast_to_elements(rank)))
        bucket = np.minimum(first + buckets_below_rank, last)
        lower_bound = np.where(bucket > first, bounds[bucket - 1], 0.0)
        count_below = np.where(bucket > first, counts[bucket - 1], 0.0)
        share = (rank - count_below) / (counts[bucket] - count_below)
        interpolated = lower_bound + (bounds[bucket] - lower_bound) * share

        is_undefined = (bounds[last] != np.inf) | (first == last) | (counts[last] == 0)
        has_no_upper_bound = bucket == last
        has_no_lower_bound = (bucket == first) & (bounds[first] <= 0)
        results = np.select(
            [is_undefined, has_no_upper_bound, has_no_lower_bound], [np.nan, lower_bound, bounds[first]], interpolated
        )
        return replace_out_of_range_quantiles(quantiles[steps], results)

    return await _evaluate_histograms(execution, table, compute, estimate_quantile, quantiles)


async def histogram_quantiles(execution: QueryExecution, table: Table, name: str, quantiles: list[Floats]) -> Table:
    """Estimates several quantiles of each histogram, and stores each result's quantile in its label `name`."""
    check_label_name(name, "invalid label name {}")
    existing_values = await execution.map(lambda labels: label_value(labels, name), table.labels)
    if any(existing_values):
        raise QueryError("execution", f"label {quote(name)} already exists in the input of histogram_quantiles()")
    parts = []
    for quantile in quantiles:
        if len(np.unique(quantile)) > 1:
            raise QueryError(
                "execution", "quantiles that change between steps are not supported in histogram_quantiles()"
            )
        text = format_value(float(quantile[0]))
        if text.lstrip("-").isdigit():
            text += ".0"
        part = await histogram_quantile(execution, table, quantile)
        parts.append(await relabel(execution, part, partial(with_label, name=name, value=text)))
    results = await concatenate(execution, parts, table.values.shape[1])
    return await merge_equal_rows(execution, results)


async def histogram_fraction(execution: QueryExecution, table: Table, lower: Floats, upper: Floats) -> Table:
    """Estimates the fraction of the observations of each histogram that are between two values."""

    def compute(buckets: Segments, bounds: Floats, steps: Integers) -> Floats:
        counts = buckets.values
        first = buckets.starts
        last = buckets.starts + buckets.counts - 1

        def rank(limit: Floats) -> Floats:
            """Estimates the number of observations up to `limit` in each histogram."""
            buckets_below_limit = buckets.count_true(bounds <= buckets.broadcast_to_elements(limit))
            bucket = np.minimum(first + buckets_below_limit, last)
            first_lower_bound = np.where(bounds[first] > 0, 0.0, -np.inf)
            lower_bound = np.where(bucket > first, bounds[bucket - 1], first_lower_bound)
            count_below = np.where(bucket > first, counts[bucket - 1], 0.0)
            bucket_count = counts[bucket] - count_below
            interpolated = count_below + bucket_count * (limit - lower_bound) / (bounds[bucket] - lower_bound)
            cases = [limit == np.inf, lower_bound >= limit, lower_bound == -np.inf]
            estimates = np.select(cases, [counts[last], count_below, counts[bucket]], interpolated)
            ranks: Floats = np.minimum(estimates, counts[last])
            return ranks

        low = lower[steps]
        high = upper[steps]
        undefined = (bounds[last] != np.inf) | (counts[last] == 0) | np.isnan(low) | np.isnan(high)
        return np.select([undefined, low >= high], [np.nan, 0.0], (rank(high) - rank(low)) / counts[last])

    return await _evaluate_histograms(execution, table, compute, estimate_fraction, lower, upper)


@lru_cache(maxsize=256)
def _parse_bound(text: str) -> float:
    """Returns the value of an `le` label, or NaN if the label is malformed."""
    # Python's `float` also accepts other scripts' digits, surrounding spaces and underscores.
    if not text.isascii() or text != text.strip() or "_" in text:
        return math.nan
    try:
        return float(text)
    except ValueError:
        return math.nan


async def _evaluate_histograms(
    execution: QueryExecution,
    table: Table,
    compute: Callable[[Segments, Floats, Integers], Floats],
    estimate: Callable[..., float],
    *parameters: Floats,
) -> Table:
    """Applies `compute` to the classic histograms, and `estimate` to the native ones. `table` is not changed."""
    if not execution.histograms:
        results = await _evaluate_classic_histograms(execution, table, compute)
        return await relabel(execution, results, without_metric_name)
    has_floats = np.zeros(len(table.labels), np.bool_)
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        has_floats[rows] = (table.present[rows] & ~is_reference(table.values[rows])).any(axis=1)
    classic = await take_rows(execution, table, np.flatnonzero(has_floats))
    await remove_histograms(execution, classic)
    parts = [
        await _evaluate_classic_histograms(execution, classic, compute),
        await map_histograms(execution, table, estimate, *parameters),
    ]
    results = await concatenate(execution, parts, table.values.shape[1])
    await _remove_ambiguous_samples(execution, results)
    return await relabel(execution, results, without_metric_name)


async def _remove_ambiguous_samples(execution: QueryExecution, results: Table) -> None:
    """Removes the results at each step at which a classic and a native histogram have the same labels."""
    groups: dict[Labels, int] = {}
    row_groups = await assign_groups(execution, results.labels, lambda labels: labels, groups)
    counts = await count_group_samples(execution, results.present, row_groups, len(groups))
    for rows in row_slices(*results.values.shape):
        await execution.yield_if_due()
        is_ambiguous = counts[row_groups[rows]] > 1
        results.present[rows] &= ~is_ambiguous
        ambiguous_rows = np.flatnonzero(is_ambiguous.any(axis=1))
        if len(ambiguous_rows):
            name = quote(label_value(results.labels[rows.start + ambiguous_rows[0]], NAME_LABEL))
            execution.add_warning(f"vector contains a mix of classic and native histograms for metric name {name}")


async def _evaluate_classic_histograms(
    execution: QueryExecution, table: Table, compute: Callable[[Segments, Floats, Integers], Floats]
) -> Table:
    """Evaluates a histogram function. Calls `compute` with the bucket counts, the upper bound of each bucket and the
    query step of each histogram, and returns the results as a table.
    """

    def bound_of(labels: Labels) -> float:
        text = label_value(labels, "le")
        bound = _parse_bound(text)
        if math.isnan(bound):
            name = label_value(labels, NAME_LABEL)
            suffix = f" for metric name {quote(name)}" if name else ""
            execution.add_warning(f'bucket label "le" is missing or has a malformed value of {quote(text)}{suffix}')
        return bound

    def without_bound(labels: Labels) -> Labels:
        return tuple([pair for pair in labels if pair[0] != "le"])

    bounds = np.array(await execution.map(bound_of, table.labels), np.float64)
    groups: dict[Labels, int] = {}
    row_groups = await assign_groups(execution, table.labels, without_bound, groups)
    order = np.lexsort((bounds, row_groups))
    valid_order = order[~np.isnan(bounds[order])]
    result = execution.allocate_table(list(groups), table.values.shape[1])
    for part in group_samples(table, row_groups, valid_order):
        await execution.yield_if_due()
        if len(part.steps):
            buckets, bucket_bounds = _merge_equal_buckets(part.segments, bounds[part.sample_rows()])
            part.store(result, compute(buckets, bucket_bounds, part.steps))
    return result


def _merge_equal_buckets(buckets: Segments, bounds: Floats) -> tuple[Segments, Floats]:
    """Adds up the buckets of a histogram that have the same bound, such as `le="1"` and `le="1.0"`."""
    is_new = np.append(True, bounds[1:] != bounds[:-1])
    is_new[buckets.starts] = True
    if is_new.all():
        return buckets, bounds
    merged_counts = np.add.reduceat(buckets.values, np.flatnonzero(is_new))
    return Segments(merged_counts, buckets.count_true(is_new)), bounds[is_new]


def _make_monotonic(execution: QueryExecution, buckets: Segments) -> Floats:
    """Returns cumulative bucket counts made non-decreasing, with rounding-level differences removed."""
    counts = buckets.values
    growth = np.diff(counts, prepend=0.0)
    is_suspect = (growth != 0) & (growth < 2 * COUNT_TOLERANCE * np.abs(counts))
    is_suspect[buckets.starts] = False
    affected = buckets.count_true(is_suspect) > 0
    if not affected.any():
        return counts
    fixed = counts.tolist()
    decreases = False
    for start, size in zip(buckets.starts[affected].tolist(), buckets.counts[affected].tolist(), strict=True):
        for index in range(start + 1, start + size):
            previous = fixed[index - 1]
            count = fixed[index]
            if abs(count - previous) < COUNT_TOLERANCE * (abs(count) + abs(previous)):
                fixed[index] = previous
            elif count < previous:
                fixed[index] = previous
                decreases = True
    if decreases:
        execution.add_info_annotation(
            "input to histogram_quantile needed to be fixed for monotonicity "
            "(see https://prometheus.io/docs/prometheus/latest/querying/functions/#histogram_quantile)"
        )
    return np.array(fixed)
