"""Continues an OTLP stream whose series gains labels, as after an upgrade or when a second stream gets its name.

Without a stale marker on the previous series, instant queries would count the stream twice for the lookback period.
"""

import asyncio

import numpy as np

from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.series import STALE_BITS, Labels
from services.telemetry.tsdb.otlp_labels import previous_label_sets
from services.telemetry.tsdb.reader import SeriesReader
from services.telemetry.tsdb.runs import STALE, TIME_MS_MAX
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.writer import SampleBatch

SAMPLES_PER_STEP = 2048


async def continue_previous_series(
    state: TsdbState, reader: SeriesReader, batch: SampleBatch, now_ms: int
) -> list[tuple[Labels, int, float]]:
    """Returns stale markers for the live series that new series of `batch` replace, and adds the running total of each
    to its successor's first delta.
    """
    successors = await _find_successors(state, batch)
    markers = []
    async for run in reader.read_series(np.fromiter(successors, np.int64), now_ms - LOOKBACK_MS, TIME_MS_MAX):
        offsets, times_ms = run.offsets, run.times_ms
        for row in np.flatnonzero(np.diff(offsets)).tolist():
            series_id, last = int(run.ids[row]), offsets[row + 1] - 1
            labels, position = successors[series_id]
            # The marker precedes the new sample, so that it cannot displace a sample of a stream that still uses it.
            marker_ms = int(batch.times_ms[position]) - 1
            if run.bits[last] != STALE_BITS and times_ms[last] < marker_ms:
                markers.append((labels, marker_ms, STALE))
                if batch.is_increment is not None and batch.is_increment[position]:
                    batch.values[position] += state.totals.get(series_id, (0, 0.0))[1]
    return markers


async def _find_successors(state: TsdbState, batch: SampleBatch) -> dict[int, tuple[Labels, int]]:
    """Returns the labels of each replaced series and the position of its successor's first sample, by series ID."""
    ids, found = state.series.ids, dict[int, tuple[Labels, int]]()
    continued = set[int]()
    for position, labels in enumerate(batch.labels):
        if position % SAMPLES_PER_STEP == SAMPLES_PER_STEP - 1:
            await asyncio.sleep(0)
        if own_id := ids.get(labels):
            continued.add(own_id)
            continue
        for previous in previous_label_sets(labels):
            if (series_id := ids.get(previous, 0)) in state.active:
                if series_id not in found or batch.times_ms[position] < batch.times_ms[found[series_id][1]]:
                    found[series_id] = previous, position
                break
    return {series_id: each for series_id, each in found.items() if series_id not in continued}
