"""Downsampling: keeps the samples that determine the shape of a series in each five-minute window.

These are the first, last, minimum and maximum sample (M4: Jugel et al., VLDB 2014), the samples around a stale marker,
and those around a reset of a counter. The result consists of real samples, so queries read it like raw data, and
`increase`, `min_over_time` and `max_over_time` see the same values over whole windows. Storing aggregates instead would
require every query to choose one.
"""

from collections.abc import Callable, Sequence

import numpy as np
from numpy.typing import NDArray

from runtime.pacing import CooperativeYielder
from services.telemetry.histogram import Histogram, is_reference, is_reset, to_numbers
from services.telemetry.series import STALE_BITS
from services.telemetry.tsdb.runs import TIME_BITS, Run

WINDOW_MS = 300_000
_COUNTER_SUFFIXES = ("_total", "_count", "_sum", "_bucket")
_COMPARISON_US = 100
"""The estimated time to read a histogram and compare it with its predecessor."""


async def find_histogram_resets(run: Run, read_histogram: Callable[[int], Histogram | None]) -> NDArray[np.bool_]:
    """Returns whether a native histogram is reset, begins or ends between each sample and the next one."""
    rows = run.keys >> TIME_BITS
    values = run.bits.view(np.float64)
    is_histogram = is_reference(values)
    numbers = to_numbers(values)
    resets: NDArray[np.bool_] = is_histogram[1:] != is_histogram[:-1]
    (pairs,) = np.nonzero(is_histogram[1:] & is_histogram[:-1] & (rows[1:] == rows[:-1]))
    latest: dict[int, tuple[int, Histogram | None]] = {}
    yielder = CooperativeYielder()
    # A record holds histograms of many series. In the order of their numbers, each is usually decompressed once.
    for position in pairs[numbers[pairs + 1].argsort()]:
        latest_position, previous = latest.get(rows[position], (-1, None))
        if latest_position != position:
            previous = read_histogram(int(numbers[position]))
        current = read_histogram(int(numbers[position + 1]))
        latest[rows[position]] = position + 1, current
        resets[position] = previous is not None and current is not None and is_reset(previous, current)
        await yielder.record_work(_COMPARISON_US)
    return resets


def downsample(run: Run, names: Sequence[str], histogram_resets: NDArray[np.bool_]) -> Run:
    """Keeps the boundary, minimum and maximum samples of each time window. `names` has each row's metric name."""
    if not len(run.keys):
        return run
    rows = run.keys >> TIME_BITS
    values = run.bits.view(np.float64)
    windows = run.keys - run.times_ms % WINDOW_MS
    is_counter = np.array([name.endswith(_COUNTER_SUFFIXES) for name in names])[rows[1:]]
    is_stale = run.bits == STALE_BITS
    is_window_start = np.append(True, windows[1:] != windows[:-1])
    resets = histogram_resets | is_counter & (values[1:] < values[:-1])
    is_boundary = is_window_start[1:] | is_stale[1:] | is_stale[:-1] | resets
    keep = np.append(True, is_boundary) | np.append(is_boundary, True)

    (starts,) = np.nonzero(is_window_start)
    numbers = np.cumsum(is_window_start) - 1
    # A signaling NaN, such as the stale marker, would propagate through fmin and fmax.
    values = np.where(np.isnan(values), np.nan, values)
    for extreme in (np.fmin, np.fmax):
        is_extreme = values == extreme.reduceat(values, starts)[numbers]
        (positions,) = np.nonzero(is_extreme & ~np.logical_or.reduceat(is_extreme & keep, starts)[numbers])
        keep[positions[np.unique(numbers[positions], return_index=True)[1]]] = True
    return Run(run.ids, run.keys[keep], run.bits[keep])
