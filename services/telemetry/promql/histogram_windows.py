"""The functions of range vectors, for the windows that contain native histogram samples."""

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import numpy as np

from services.telemetry.histogram import Histogram, add, divide, is_reference, is_reset, multiply
from services.telemetry.promql.execution import Floats, Mask, QueryExecution
from services.telemetry.promql.native_histograms import add_histograms
from services.telemetry.promql.windows import Windows, count_adjacent_pairs, extrapolation_factors

ANY_SAMPLE_FUNCTIONS = frozenset(
    f"{name}_over_time" for name in ("count", "present", "first", "last", "ts_of_first", "ts_of_last")
)
"""The functions that treat histograms like floats. Those in neither this set nor HISTOGRAM_FUNCTIONS ignore them."""


class _Samples(NamedTuple):
    """The samples of a block, by their positions in `windows.values`."""

    execution: QueryExecution
    windows: Windows
    is_histogram: Mask
    histograms: dict[int, Histogram]

    async def compare_neighbors(self, compare: Callable[[Histogram, Histogram], bool], of_floats: Mask) -> Mask:
        """Returns the result of comparing each sample with the next one.

        `compare` decides for two histograms, and `of_floats` has the results for two floats. A change of type is true.
        """
        changes_type = self.is_histogram[1:] != self.is_histogram[:-1]
        mask: Mask = of_floats | changes_type
        for (position, first), (following, second) in pairwise(self.histograms.items()):
            if following == position + 1:
                await self.execution.yield_if_due()
                mask[position] = compare(first, second)
        return mask

    async def find_resets(self) -> Mask:
        """Returns whether a counter reset follows each sample."""
        values = self.windows.values
        return await self.compare_neighbors(is_reset, values[1:] < values[:-1])

    def select_windows(self, is_defined: Mask, samples_max: int | None = None) -> list[tuple[int, int, int]]:
        """Returns the index and the first and last position of each window that has only histograms.

        Only the last `samples_max` samples of a window count. A window with both types is removed from `is_defined`.
        """
        first = self.windows.first
        last = self.windows.last
        if samples_max is not None:
            first = last - samples_max + 1
        histograms_before = np.append(0, self.is_histogram.cumsum())
        histogram_counts = histograms_before[last + 1] - histograms_before[first]
        has_only_histograms = histogram_counts > last - first
        is_mixed = (histogram_counts > 0) & ~has_only_histograms
        if is_mixed.any():
            is_defined &= ~is_mixed
            self.execution.add_warning("encountered a mix of histograms and floats in a range")
        indexes = np.flatnonzero(has_only_histograms)
        return list(zip(indexes.tolist(), first[indexes].tolist(), last[indexes].tolist(), strict=True))


async def _extrapolate(
    samples: _Samples, results: Floats, is_defined: Mask, *, is_counter: bool, per_second: bool
) -> None:
    """Computes `rate`, `increase` and `delta`."""
    execution = samples.execution
    windows = samples.windows
    resets = np.empty(0, np.intp)
    if is_counter:
        resets = np.flatnonzero(await samples.find_resets())
    first_resets = resets.searchsorted(windows.first).tolist()
    end_resets = resets.searchsorted(windows.last).tolist()
    first_counts = np.zeros(len(results))
    count_changes = np.zeros(len(results))
    changes = {}
    for index, first, last in samples.select_windows(is_defined):
        await execution.yield_if_due()
        before_resets = resets[first_resets[index] : end_resets[index]].tolist()
        change = await _window_change(samples, first, last, before_resets)
        first_counts[index] = samples.histograms[first].count
        count_changes[index] = change.count
        changes[index] = execution.hold_histogram(change)
    factors = extrapolation_factors(windows, first_counts, count_changes, is_counter=is_counter, per_second=per_second)
    for index, number in changes.items():
        await execution.yield_if_due()
        change = execution.release_histogram(number)
        results[index] = execution.refer_to(multiply(change, float(factors[index])))


async def _window_change(samples: _Samples, first: int, last: int, before_resets: list[int]) -> Histogram:
    """Returns the last sample minus the first, plus the samples at the positions `before_resets`."""
    histograms = samples.histograms
    # A first sample that a reset follows cancels out, and must not lower the resolution of the result.
    first_cancels_out = before_resets[:1] == [first]
    if first_cancels_out:
        before_resets = before_resets[1:]
    total = histograms[last]
    if before_resets:
        terms = [histograms[position] for position in before_resets]
        total = await add_histograms(samples.execution, [total, *terms], is_mean=False)
    if first_cancels_out:
        return total
    return add([total], histograms[first])


async def _last_change(samples: _Samples, results: Floats, is_defined: Mask, *, is_rate: bool) -> None:
    """Computes `irate` and `idelta`."""
    times_ms = samples.windows.times_ms
    for index, first, last in samples.select_windows(is_defined, samples_max=2):
        await samples.execution.yield_if_due()
        previous = samples.histograms[first]
        current = samples.histograms[last]
        has_reset = is_rate and is_reset(previous, current)
        change = current if has_reset else add([current], previous)
        if is_rate:
            interval_s = float(times_ms[last] - times_ms[first]) / 1e3
            change = divide(change, interval_s)
        results[index] = samples.execution.refer_to(change)


async def _add_over_time(samples: _Samples, results: Floats, is_defined: Mask, *, is_mean: bool) -> None:
    for index, first, last in samples.select_windows(is_defined):
        terms = [samples.histograms[position] for position in range(first, last + 1)]
        total = await add_histograms(samples.execution, terms, is_mean=is_mean)
        results[index] = samples.execution.refer_to(total)


async def _resets(samples: _Samples, results: Floats, _: Mask) -> None:
    results[:] = count_adjacent_pairs(samples.windows, await samples.find_resets())


async def _changes(samples: _Samples, results: Floats, _: Mask) -> None:
    values = samples.windows.values
    is_nan = np.isnan(samples.windows.values)
    of_floats = (values[1:] != values[:-1]) & ~(is_nan[1:] & is_nan[:-1])
    is_changed = await samples.compare_neighbors(lambda first, second: first != second, of_floats)
    results[:] = count_adjacent_pairs(samples.windows, is_changed)


_Function: TypeAlias = Callable[[_Samples, Floats, Mask], Awaitable[None]]
HISTOGRAM_FUNCTIONS: dict[str, _Function] = {
    "rate": partial(_extrapolate, is_counter=True, per_second=True),
    "increase": partial(_extrapolate, is_counter=True, per_second=False),
    "delta": partial(_extrapolate, is_counter=False, per_second=False),
    "irate": partial(_last_change, is_rate=True),
    "idelta": partial(_last_change, is_rate=False),
    "sum_over_time": partial(_add_over_time, is_mean=False),
    "avg_over_time": partial(_add_over_time, is_mean=True),
    "resets": _resets,
    "changes": _changes,
}


async def compute_histogram_windows(execution: QueryExecution, name: str, windows: Windows, results: Floats) -> Mask:
    """Replaces the `results` of the windows that contain histograms. Returns a mask of the windows with a result."""
    is_defined = np.ones(len(results), np.bool_)
    is_histogram = is_reference(windows.values)
    if is_histogram.any():
        positions = np.flatnonzero(is_histogram).tolist()
        histograms = execution.histograms_at(windows.values[is_histogram])
        samples = _Samples(execution, windows, is_histogram, dict(zip(positions, histograms, strict=True)))
        await HISTOGRAM_FUNCTIONS[name](samples, results, is_defined)
    return is_defined
