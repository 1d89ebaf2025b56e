"""Counts the samples that were dropped because their series already had another value at their time."""

import numpy as np

from runtime.pacing import CooperativeYielder
from services.telemetry.histogram import is_reference, to_numbers
from services.telemetry.series import STALE_BITS
from services.telemetry.tsdb.reader import SeriesReader
from services.telemetry.tsdb.runs import TIME_BITS, TIME_MS_MAX
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.writer import PART_SAMPLES_MAX, SampleBatch, look_up_series_ids

_HISTOGRAM_COST_US = 100


async def count_conflicts(state: TsdbState, reader: SeriesReader, batch: SampleBatch, oldest_ms: int) -> int:
    """Compares a written batch with the store. It skips deltas, stale markers and times before `oldest_ms`."""
    bits = batch.values.view(np.int64)
    is_checked = (bits != STALE_BITS) & (batch.times_ms >= oldest_ms) & (batch.times_ms <= TIME_MS_MAX)
    if batch.is_increment is not None:
        is_checked &= ~batch.is_increment
    checked = np.flatnonzero(is_checked)
    count = 0
    pacer = CooperativeYielder()
    for start in range(0, len(checked), PART_SAMPLES_MAX):
        part = checked[start : start + PART_SAMPLES_MAX]
        ids = look_up_series_ids(state, [batch.labels[position] for position in part.tolist()])
        times_ms = batch.times_ms[part]
        async for run in reader.read_series(ids, int(times_ms.min()), int(times_ms.max())):
            if not len(run.keys):
                continue
            is_in_run = np.isin(ids, run.ids)
            positions = part[is_in_run]
            order = np.argsort(run.ids)
            rows = order[np.searchsorted(run.ids, ids[is_in_run], sorter=order)]
            keys = rows << TIME_BITS | times_ms[is_in_run]
            nearest = np.searchsorted(run.keys, keys).clip(max=len(run.keys) - 1)
            differs = (run.keys[nearest] == keys) & (run.bits[nearest] != bits[positions])
            count += int(differs.sum())
            if not batch.histograms:
                continue
            # The bits of a histogram are a reference, so they differ even if its content is the same.
            stored = run.bits[nearest].view(np.float64)
            differs &= is_reference(stored)
            pairs = zip(to_numbers(stored[differs]).tolist(), positions[differs].tolist(), strict=True)
            for number, position in sorted(pairs):
                await pacer.record_work(_HISTOGRAM_COST_US)
                # The texts are compared, because a sum can be NaN.
                if repr(reader.read_histogram(number)) == repr(batch.histograms.get(position, ())):
                    count -= 1
    return count
