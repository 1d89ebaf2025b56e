"""Statistics of many short sequences at once. Aggregations and the `_over_time` functions share them."""

import math
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from services.telemetry.promql.execution import SLICE_SAMPLES, Floats, Integers, Mask, QueryExecution, Table
from services.telemetry.promql.literals import format_value

CANCELLATION_MAX = 1e4
"""The cancellation ratio (sum of magnitudes / result) above which a sum is recomputed exactly."""


class Segments:
    """Non-empty sequences of values, stored one after another in one array."""

    def __init__(self, values: Floats, counts: Integers) -> None:
        self.values = values
        self.counts = counts
        self.starts = counts.cumsum() - counts

    def with_values(self, values: Floats) -> "Segments":
        """Returns segments of the same lengths with other values."""
        return Segments(values, self.counts)

    def broadcast_to_elements(self, per_segment: Floats) -> Floats:
        """Repeats the value of each segment for each of its elements."""
        return per_segment.repeat(self.counts)

    def count_true(self, mask: Mask) -> Integers:
        return np.add.reduceat(mask, self.starts, dtype=np.int64)

    def sum(self) -> Floats:
        """Returns each segment's sum. As in Prometheus, large terms that cancel do not hide small ones."""
        sums = np.add.reduceat(self.values, self.starts)
        if (self.values < 0).any():
            magnitudes = np.add.reduceat(np.abs(self.values), self.starts)
            inexact = (magnitudes > np.abs(sums) * CANCELLATION_MAX) & (magnitudes < 1e308) & (self.counts > 2)
            if inexact.any():
                values = self.values.tolist()
                bounds = zip(self.starts[inexact].tolist(), self.counts[inexact].tolist(), strict=True)
                sums[inexact] = [math.fsum(values[start : start + count]) for start, count in bounds]
        return sums

    def mean(self) -> Floats:
        """Returns the mean of each segment. The result is correct even if the segment's sum overflows."""
        means = self.sum() / self.counts
        finite = np.isfinite(means)
        if not finite.all():
            scaled = self.with_values(self.values / self.counts.repeat(self.counts))
            return np.where(finite, means, scaled.sum())
        return means

    def deviations_from_mean(self) -> Floats:
        """Returns the difference of each element from the mean of its segment, exactly 0 if the segment is constant."""
        shifted = self.values - self.broadcast_to_elements(self.values[self.starts])
        return shifted - self.broadcast_to_elements(np.add.reduceat(shifted, self.starts) / self.counts)

    def variance(self) -> Floats:
        """Returns the population variance of each segment."""
        return np.add.reduceat(self.deviations_from_mean() ** 2, self.starts) / self.counts

    def argsort(self) -> Integers:
        """Returns the indexes that sort each segment in ascending order, with NaN last."""
        segment_numbers = np.arange(len(self.counts)).repeat(self.counts)
        return np.lexsort((self.values, segment_numbers))

    def quantile(self, quantiles: Floats) -> Floats:
        """Returns one interpolated quantile of each segment. NaN counts as the smallest value."""
        # NaN always sorts last, so it ranks as the smallest value only in descending order.
        negated = -self.values
        descending = -negated[self.with_values(negated).argsort()]
        rank = np.nan_to_num(quantiles.clip(0, 1)) * (self.counts - 1)
        lower = rank.astype(np.int64)
        upper = np.minimum(lower + 1, self.counts - 1)
        weight = rank - lower
        last = self.starts + self.counts - 1
        interpolated = descending[last - lower] * (1 - weight) + descending[last - upper] * weight
        return replace_out_of_range_quantiles(quantiles, interpolated)


STATISTICS: dict[str, Callable[[Segments], Floats]] = {
    "sum": Segments.sum,
    "avg": Segments.mean,
    "min": lambda segments: np.fmin.reduceat(segments.values, segments.starts),
    "max": lambda segments: np.fmax.reduceat(segments.values, segments.starts),
    "stdvar": Segments.variance,
    "stddev": lambda segments: np.sqrt(segments.variance()),
}


def replace_out_of_range_quantiles(quantiles: Floats, results: Floats) -> Floats:
    """Replaces the result with -Inf for a quantile below 0, +Inf for one above 1, and NaN for NaN."""
    return np.select([quantiles < 0, quantiles > 1, np.isnan(quantiles)], [-np.inf, np.inf, np.nan], results)


def warn_if_quantile_out_of_range(execution: QueryExecution, quantiles: Floats) -> None:
    """Adds a warning if a quantile is outside [0, 1]."""
    invalid = quantiles[~((quantiles >= 0) & (quantiles <= 1))]
    if len(invalid):
        execution.add_warning(f"quantile value should be between 0 and 1, got {format_value(float(invalid[0]))}")


class GroupedSamples(NamedTuple):
    """Samples from part of a table, split into one segment per aggregation group and evaluation step."""

    segments: Segments
    groups: Integers
    """The index of the aggregation group to which each segment belongs."""
    steps: Integers
    """The index of the query's evaluation step that each segment belongs to."""
    rows: Integers
    """The row numbers of this slice's series in the sample table, sorted by aggregation group."""
    present: Mask
    """A mask of the samples that exist, with one row per step and one column per element of `rows`."""

    def sample_rows(self) -> Integers:
        """Returns, for each grouped sample, the index of the table row that it came from."""
        return np.broadcast_to(self.rows, self.present.shape)[self.present]

    def store(self, table: Table, values: Floats) -> None:
        """Writes `values`, one per (group, step) pair that has samples, to a table with one row per group."""
        table.values[self.groups, self.steps] = values
        table.present[self.groups, self.steps] = True


def group_samples(table: Table, numbers: Integers, order: Integers) -> Iterator[GroupedSamples]:
    """Yields samples by aggregation group and step. `numbers` is each row's group; `order` sorts rows by group."""
    if not len(order):
        return
    sorted_groups = numbers[order]
    group_starts = np.flatnonzero(np.diff(sorted_groups, prepend=-1))
    offsets = np.append(group_starts, len(order))
    steps = table.values.shape[1]
    # Each slice has the whole groups from `first` to before `end`.
    first = 0
    while first < len(group_starts):
        # Few rows and many steps per slice make the copy from the row-major table cheap.
        offset_max = offsets[first] + SLICE_SAMPLES // steps
        end = int(offsets.searchsorted(offset_max, "right")) - 1
        end = max(first + 1, end)
        rows = order[offsets[first] : offsets[end]]
        starts = offsets[first:end] - offsets[first]
        groups = sorted_groups[offsets[first:end]]
        width = max(1, SLICE_SAMPLES // len(rows))
        for step in range(0, steps, width):
            columns = slice(step, step + width)
            present = table.present[rows, columns].T
            counts = np.add.reduceat(present, starts, axis=1, dtype=np.int64)
            step_indexes, group_indexes = counts.nonzero()
            values = table.values[rows, columns].T[present]
            segments = Segments(values, counts[step_indexes, group_indexes])
            yield GroupedSamples(segments, groups[group_indexes], step_indexes + step, rows, present)
        first = end
