"""Continues an OTLP stream that an older release stored without its attribute `job`, or another reserved one.

The previous series is recognized by having no owner: a stream that really lacks the attribute claims its series.
Without a stale marker on the previous series, instant queries would count the stream twice for the lookback period.
"""

import asyncio
from collections.abc import Sequence

import numpy as np

from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.series import STALE_BITS, Labels
from services.telemetry.tsdb.otlp_labels import without_renamed_labels
from services.telemetry.tsdb.otlp_streams import StreamPoints
from services.telemetry.tsdb.reader import SeriesReader
from services.telemetry.tsdb.runs import STALE, TIME_MS_MAX
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.writer import SampleBatch

SAMPLES_PER_STEP = 2048


async def continue_previous_series(
    state: TsdbState, reader: SeriesReader, batch: SampleBatch, groups: Sequence[StreamPoints], now_ms: int
) -> list[tuple[Labels, int, float]]:
    """Returns stale markers for the live series that new series of `groups` replace, and adds the running total of
    each to its successor's first delta.
    """
    successors = await _find_successors(state, batch, groups)
    markers = []
    async for run in reader.read_series(np.fromiter(successors, np.int64), now_ms - LOOKBACK_MS, TIME_MS_MAX):
        offsets = run.offsets
        times_ms = run.times_ms
        for row in np.flatnonzero(np.diff(offsets)).tolist():
            series_id = int(run.ids[row])
            last = offsets[row + 1] - 1
            labels, position = successors[series_id]
            # The marker precedes the new sample, so that it cannot displace a sample of a stream that still uses it.
            marker_ms = int(batch.times_ms[position]) - 1
            if run.bits[last] != STALE_BITS and times_ms[last] < marker_ms:
                markers.append((labels, marker_ms, STALE))
                if batch.is_increment is not None and batch.is_increment[position]:
                    batch.values[position] += state.totals.get(series_id, (0, 0.0))[1]
    return markers


async def _find_successors(
    state: TsdbState, batch: SampleBatch, groups: Sequence[StreamPoints]
) -> dict[int, tuple[Labels, int]]:
    """Returns the labels of each replaced series and the position of its successor's first sample, by series ID."""
    ids = state.series.ids
    successors = dict[int, tuple[Labels, int]]()
    samples = ((group, position) for group in groups for position in group.positions)
    for count, (group, position) in enumerate(samples, 1):
        if count % SAMPLES_PER_STEP == 0:
            await asyncio.sleep(0)
        if batch.labels[position] in ids or without_renamed_labels(group.series[0]) in state.owners:
            continue
        previous = without_renamed_labels(batch.labels[position])
        series_id = ids.get(previous, 0)
        if series_id not in state.active:
            continue
        earlier = successors.get(series_id)
        if earlier is None or batch.times_ms[position] < batch.times_ms[earlier[1]]:
            successors[series_id] = previous, position
    if not successors:
        return successors
    # During an upgrade no series has an owner, but the request itself can show that one is still in use.
    for start in range(0, len(batch.labels), SAMPLES_PER_STEP):
        for labels in batch.labels[start : start + SAMPLES_PER_STEP]:
            successors.pop(ids.get(labels, 0), None)
        await asyncio.sleep(0)
    return successors
