"""Runs: immutable sorted samples of several series. The head consists of runs, and a page decodes to one.

Values are stored as the bits of their float64, because stale markers are NaNs that must keep their payload.
"""

from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from services.telemetry.series import STALE_BITS

Column: TypeAlias = NDArray[np.int64]

TIME_BITS = 42
TIME_MS_MAX = (1 << TIME_BITS) - 1
"""The latest Unix time in milliseconds that can be stored, in the year 2109. The earliest is 0."""
EMPTY: Column = np.empty(0, np.int64)
STALE = float(np.int64(STALE_BITS).view(np.float64))
"""The NaN that marks a series as stale. Copying preserves its bit pattern, but arithmetic does not."""


class Run(NamedTuple):
    """Samples sorted by series and time, with at most one for each series and time."""

    ids: Column
    """The series ID of each row. The IDs may be in any order, and a row may have no samples."""
    keys: Column
    """The ascending sort key of each sample: `row << TIME_BITS | time_ms`."""
    bits: Column

    @property
    def times_ms(self) -> Column:
        return self.keys & TIME_MS_MAX

    @property
    def offsets(self) -> Column:
        """The position of each row's first sample, followed by the number of samples."""
        return np.searchsorted(self.keys, np.arange(len(self.ids) + 1) << TIME_BITS)

    def columns(self) -> tuple[Column, Column, Column]:
        """Returns the series ID, time and value bits of each sample."""
        return self.ids[self.keys >> TIME_BITS], self.times_ms, self.bits

    def select_samples(self, ids: Column, start_ms: int, end_ms: int) -> "Run":
        """Returns the samples of the series `ids` from `start_ms` to `end_ms` inclusive. `self.ids` must be sorted."""
        rows = np.searchsorted(self.ids, ids)
        (found,) = np.nonzero(self.ids.take(rows, mode="clip") == ids)
        prefixes = rows[found] << TIME_BITS
        starts = np.searchsorted(self.keys, prefixes | start_ms)
        counts = np.searchsorted(self.keys, prefixes | end_ms, "right") - starts
        positions = expand_ranges(starts, counts)
        shifts = np.repeat((found << TIME_BITS) - prefixes, counts)
        return Run(ids, self.keys[positions] + shifts, self.bits[positions])


def expand_ranges(starts: Column, counts: Column) -> Column:
    """Returns the concatenation of `range(start, start + count)` for each start and count."""
    positions: Column = np.repeat(starts - (np.cumsum(counts) - counts), counts)
    positions += np.arange(len(positions))
    return positions


def sort_samples(ids: Column, times_ms: Column, bits: Column) -> Run:
    """Sorts samples into a `Run` by series ID and time. Keeps the first of samples with equal series and time."""
    unique, rows = np.unique(ids, return_inverse=True)
    return _build_sorted_run(unique, rows << TIME_BITS | times_ms, bits)


def merge_runs(ids: Column, runs: Sequence[Run]) -> Run:
    """Merges sample runs whose rows are all the series `ids`. For duplicate samples, the earlier run wins."""
    runs = [run for run in runs if len(run.keys)]
    if len(runs) <= 1:
        return runs[0] if runs else Run(ids, EMPTY, EMPTY)
    return _build_sorted_run(
        ids, np.concatenate([run.keys for run in runs]), np.concatenate([run.bits for run in runs])
    )


def _build_sorted_run(ids: Column, keys: Column, bits: Column) -> Run:
    order = np.argsort(keys, kind="stable")
    keys = keys[order]
    is_first = np.ones(len(keys), bool)
    is_first[1:] = keys[1:] != keys[:-1]
    if not is_first.all():
        keys = keys[is_first]
        order = order[is_first]
    return Run(ids, keys, bits[order])
