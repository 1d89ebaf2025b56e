"""Finds the samples in each window of a range vector, and computes the functions of range vectors."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias

import numpy as np

from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import (
    SLICE_SAMPLES,
    Floats,
    Integers,
    Mask,
    QueryExecution,
    slices_by_sample_count,
)
from services.telemetry.promql.segments import STATISTICS, Segments
from services.telemetry.series import SeriesBlock


class Windows(NamedTuple):
    """Non-empty windows over the samples of a block. Window `i` has the samples `first[i]` to `last[i]` inclusive."""

    times_ms: Integers
    values: Floats
    first: Integers
    last: Integers
    ends_ms: Integers
    """The end of each window, after `offset` and `@` are applied."""
    range_ms: int
    steps: Integers
    """The index of the query evaluation step to which each window belongs."""
    step_times_ms: Integers
    parameters: Sequence[Floats]
    """The function's scalar arguments at each step."""


def find_windows(block: SeriesBlock, ends_ms: Integers, range_ms: int) -> tuple[Integers, Integers]:
    """Returns the start and stop sample indexes of the window `(end - range_ms, end]` for each series and end."""
    # One search serves all series, because each series gets its own interval of keys.
    origin_ms = int(block.times_ms.min()) - 1
    span_ms = int(block.times_ms.max()) - origin_ms
    bases = np.arange(len(block.labels)) * (span_ms + 1)
    keys = bases.repeat(np.diff(block.offsets)) + (block.times_ms - origin_ms)
    start_keys = bases[:, None] + (ends_ms - range_ms - origin_ms).clip(0, span_ms)
    end_keys = bases[:, None] + (ends_ms - origin_ms).clip(0, span_ms)
    return keys.searchsorted(start_keys, "right"), keys.searchsorted(end_keys, "right")


async def _reduce_windows(
    execution: QueryExecution,
    values: Floats,
    first: Integers,
    counts: Integers,
    compute: Callable[[Segments, Integers, slice], Floats],
) -> Floats:
    """Returns one result per window.

    `compute` receives a batch of windows as `Segments`, the index in `values` of each element, and the batch's slice of
    the windows.
    """
    results = np.empty(len(first))
    offsets = np.append(0, counts.cumsum())
    for part in slices_by_sample_count(offsets, SLICE_SAMPLES):
        await execution.yield_if_due()
        positions = np.arange(offsets[part.start], offsets[part.stop])
        indexes = positions + (first[part] - offsets[part]).repeat(counts[part])
        results[part] = compute(Segments(values[indexes], counts[part]), indexes, part)
    return results


async def _compute_window_statistic(
    statistic: Callable[[Segments], Floats], execution: QueryExecution, windows: Windows
) -> Floats:
    counts = windows.last - windows.first + 1
    return await _reduce_windows(
        execution, windows.values, windows.first, counts, lambda segments, *_: statistic(segments)
    )


async def _quantile(execution: QueryExecution, windows: Windows) -> Floats:
    def compute(segments: Segments, _: Integers, part: slice) -> Floats:
        (quantiles,) = windows.parameters
        return segments.quantile(quantiles[windows.steps[part]])

    return await _reduce_windows(execution, windows.values, windows.first, windows.last - windows.first + 1, compute)


async def _linear_regression(execution: QueryExecution, windows: Windows, *, predicts: bool) -> Floats:
    """Returns each window's least-squares slope or, with `predicts`, the value that `predict_linear` returns."""

    def compute(segments: Segments, indexes: Integers, part: slice) -> Floats:
        steps = windows.steps[part]
        evaluation_times_ms = windows.step_times_ms[steps].repeat(segments.counts)
        times = segments.with_values((windows.times_ms[indexes] - evaluation_times_ms) / 1e3)
        deviations = times.deviations_from_mean()
        covariance = np.add.reduceat(deviations * segments.deviations_from_mean(), segments.starts)
        slope: Floats = covariance / np.add.reduceat(deviations**2, segments.starts)
        if not predicts:
            return slope
        ahead_s = windows.parameters[0][steps]
        prediction: Floats = segments.mean() + slope * (ahead_s - times.mean())
        return prediction

    return await _reduce_windows(execution, windows.values, windows.first, windows.last - windows.first + 1, compute)


def _median_deviation(segments: Segments) -> Floats:
    """Returns the median absolute deviations, or NaN for a segment that contains NaN."""
    half = np.full(len(segments.counts), 0.5)
    medians = segments.broadcast_to_elements(segments.quantile(half))
    deviations = segments.with_values(np.abs(segments.values - medians))
    has_nan = segments.count_true(np.isnan(segments.values)) > 0
    return np.where(has_nan, np.nan, deviations.quantile(half))


async def _time_of_extreme(statistic: str, execution: QueryExecution, windows: Windows) -> Floats:
    """Returns, for each window, the time in seconds of its last minimum or maximum sample."""

    def compute(segments: Segments, indexes: Integers, _: slice) -> Floats:
        extremes = segments.broadcast_to_elements(STATISTICS[statistic](segments))
        is_extreme = (segments.values == extremes) | np.isnan(extremes)
        candidates = np.where(is_extreme, indexes, 0)
        last_extremes = np.maximum.reduceat(candidates, segments.starts)
        return windows.times_ms[last_extremes] / 1e3

    return await _reduce_windows(execution, windows.values, windows.first, windows.last - windows.first + 1, compute)


async def _double_exponential_smoothing(execution: QueryExecution, windows: Windows) -> Floats:
    """Returns the final smoothed value of each window, computed with Holt's linear method."""
    smoothing, trending = (parameter[windows.steps] for parameter in windows.parameters)
    for name, factors in (
        ("smoothing factor. Expected: 0 < sf", smoothing),
        ("trend factor. Expected: 0 < tf", trending),
    ):
        invalid = factors[(factors <= 0) | (factors >= 1)]
        if len(invalid):
            raise QueryError("execution", f"invalid {name} < 1, got: {invalid[0]:f}")
    results = np.empty(len(windows.first))
    for index, (first, last) in enumerate(zip(windows.first.tolist(), windows.last.tolist(), strict=True)):
        level_weight = float(smoothing[index])
        trend_weight = float(trending[index])
        level = float(windows.values[first])
        trend = float(windows.values[first + 1] - windows.values[first])
        for start in range(first + 1, last + 1, SLICE_SAMPLES):
            await execution.yield_if_due()
            for value in windows.values[start : min(start + SLICE_SAMPLES, last + 1)].tolist():
                previous = level
                level = level_weight * value + (1 - level_weight) * (level + trend)
                trend = trend_weight * (level - previous) + (1 - trend_weight) * trend
        results[index] = level
    return results


async def _reset_corrections(execution: QueryExecution, windows: Windows) -> Floats:
    """Returns, for each window, the sum of the counter values that immediately precede a reset.

    Windows are summed separately, so that one very large or infinite value cannot corrupt other windows and series.
    """
    resets = np.flatnonzero(windows.values[1:] < windows.values[:-1])
    first = resets.searchsorted(windows.first)
    counts = resets.searchsorted(windows.last) - first
    corrections = np.zeros(len(first))
    affected = counts > 0
    if affected.any():
        corrections[affected] = await _reduce_windows(
            execution, windows.values[resets], first[affected], counts[affected], lambda segments, *_: segments.sum()
        )
    return corrections


async def _extrapolate(execution: QueryExecution, windows: Windows, *, is_counter: bool, per_second: bool) -> Floats:
    first_values = windows.values[windows.first]
    change = windows.values[windows.last] - first_values
    if is_counter:
        change += await _reset_corrections(execution, windows)
    return change * extrapolation_factors(windows, first_values, change, is_counter=is_counter, per_second=per_second)


def extrapolation_factors(
    windows: Windows, first_values: Floats, change: Floats, *, is_counter: bool, per_second: bool
) -> Floats:
    """Returns the factor that extrapolates the change in each window to its boundaries, by Prometheus's rules."""
    first_ms = windows.times_ms[windows.first]
    last_ms = windows.times_ms[windows.last]
    sampled_s = (last_ms - first_ms) / 1e3
    interval_s = sampled_s / (windows.last - windows.first)
    # A gap of more than 1.1 intervals means that the series starts or ends inside the window.
    before_s = (first_ms - windows.ends_ms + windows.range_ms) / 1e3
    after_s = (windows.ends_ms - last_ms) / 1e3
    before_s = np.where(before_s >= interval_s * 1.1, interval_s / 2, before_s)
    after_s = np.where(after_s >= interval_s * 1.1, interval_s / 2, after_s)
    if is_counter:
        # A counter is not extrapolated below zero.
        to_zero_s = sampled_s * (first_values / change)
        starts_near_zero = (change > 0) & (first_values >= 0) & (to_zero_s < before_s)
        before_s = np.where(starts_near_zero, to_zero_s, before_s)
    factors: Floats = (sampled_s + before_s + after_s) / sampled_s
    return factors / (windows.range_ms / 1e3) if per_second else factors


def _irate(windows: Windows) -> Floats:
    last = windows.values[windows.last]
    previous = windows.values[windows.last - 1]
    interval_s = (windows.times_ms[windows.last] - windows.times_ms[windows.last - 1]) / 1e3
    return np.where(last < previous, last, last - previous) / interval_s


def count_adjacent_pairs(windows: Windows, selected: Mask) -> Floats:
    """Counts, for each window, the pairs of adjacent samples that the mask `selected` marks."""
    totals = np.append(0.0, selected.cumsum())
    counts: Floats = totals[windows.last] - totals[windows.first]
    return counts


def _changes(windows: Windows) -> Floats:
    is_nan = np.isnan(windows.values)
    differs = windows.values[1:] != windows.values[:-1]
    are_both_nan = is_nan[1:] & is_nan[:-1]
    return count_adjacent_pairs(windows, differs & ~are_both_nan)


def _resets(windows: Windows) -> Floats:
    return count_adjacent_pairs(windows, windows.values[1:] < windows.values[:-1])


def _idelta(windows: Windows) -> Floats:
    return windows.values[windows.last] - windows.values[windows.last - 1]


Compute: TypeAlias = Callable[[QueryExecution, Windows], Awaitable[Floats]]


def _as_async_window_function(function: Callable[[Windows], Floats]) -> Compute:
    """Wraps `function`, which must take constant time per window, as a coroutine that never yields."""

    async def compute(_: QueryExecution, windows: Windows) -> Floats:
        return function(windows)

    return compute


class WindowFunction(NamedTuple):
    """A function that computes one value from each window that has at least `samples_min` samples."""

    compute: Compute
    samples_min: int = 1
    keeps_name: bool = False


WINDOW_FUNCTIONS = {
    **{
        f"{name}_over_time": WindowFunction(partial(_compute_window_statistic, statistic))
        for name, statistic in STATISTICS.items()
    },
    "quantile_over_time": WindowFunction(_quantile),
    "mad_over_time": WindowFunction(partial(_compute_window_statistic, _median_deviation)),
    "ts_of_min_over_time": WindowFunction(partial(_time_of_extreme, "min")),
    "ts_of_max_over_time": WindowFunction(partial(_time_of_extreme, "max")),
    "ts_of_first_over_time": WindowFunction(
        _as_async_window_function(lambda windows: windows.times_ms[windows.first] / 1e3)
    ),
    "ts_of_last_over_time": WindowFunction(
        _as_async_window_function(lambda windows: windows.times_ms[windows.last] / 1e3)
    ),
    "double_exponential_smoothing": WindowFunction(_double_exponential_smoothing, samples_min=2),
    "count_over_time": WindowFunction(
        _as_async_window_function(lambda windows: (windows.last - windows.first + 1).astype(np.float64))
    ),
    "present_over_time": WindowFunction(_as_async_window_function(lambda windows: np.ones(len(windows.first)))),
    "first_over_time": WindowFunction(
        _as_async_window_function(lambda windows: windows.values[windows.first]), keeps_name=True
    ),
    "last_over_time": WindowFunction(
        _as_async_window_function(lambda windows: windows.values[windows.last]), keeps_name=True
    ),
    "rate": WindowFunction(partial(_extrapolate, is_counter=True, per_second=True), samples_min=2),
    "increase": WindowFunction(partial(_extrapolate, is_counter=True, per_second=False), samples_min=2),
    "delta": WindowFunction(partial(_extrapolate, is_counter=False, per_second=False), samples_min=2),
    "irate": WindowFunction(_as_async_window_function(_irate), samples_min=2),
    "idelta": WindowFunction(_as_async_window_function(_idelta), samples_min=2),
    "deriv": WindowFunction(partial(_linear_regression, predicts=False), samples_min=2),
    "predict_linear": WindowFunction(partial(_linear_regression, predicts=True), samples_min=2),
    "changes": WindowFunction(_as_async_window_function(_changes)),
    "resets": WindowFunction(_as_async_window_function(_resets)),
}
