"""Adds the delta points of a series to its running total, each exactly once.

Several senders can share a series, so the time of a delta does not show whether it is a retry. A series therefore
remembers the IDs of its recent deltas.
"""

import msgspec
import numpy as np

from cluster.replica.record_format import decode_record, encode_record
from services.telemetry.histogram import Histogram, add, limit_buckets
from services.telemetry.tsdb.state import HISTOGRAM_TOTAL, RECENT_DELTAS, TOTAL, TsdbState, record_key

RECENT_MS = 300_000
"""The time for which a delta's ID is kept, measured from the newest delta of its series."""
RECENT_DELTAS_MAX = 128


class LateDelta(Exception):
    """A delta is older than the remembered ones, so it cannot be distinguished from a retry."""


class RecentDeltas(msgspec.Struct, array_like=True):
    """The stored record of a series' recent deltas."""

    total_ms: int
    """The time of the running total when the record was written. A delta without an ID makes the record outdated."""
    horizon_ms: int
    """The time after which `deltas` has every delta that was added."""
    deltas: list[tuple[int, int]]
    """The time and ID of each delta, in ascending order."""


def add_delta(
    state: TsdbState, series_id: int, time_ms: int, value: float, delta_id: int, written: dict[int, RecentDeltas]
) -> tuple[int, float] | None:
    """Adds a delta, and returns the time and value of the new total, or None for a retry. Raises LateDelta.

    A delta whose ID is 0 is added only if it is the newest of its series. `written` collects the records that the
    current command has written, by series ID, because `state.get` does not return them.
    """
    last_ms, total = state.totals.get(series_id, (-1, 0.0))
    key = record_key(RECENT_DELTAS, series_id)
    recent = None
    if delta_id:
        recent = written.get(series_id)
        if recent is None:
            stored = state.get(key)
            recent = decode_record(stored, RecentDeltas) if stored else None
    if recent is None or recent.total_ms != last_ms:
        recent = RecentDeltas(last_ms, last_ms, [])
    if (time_ms, delta_id) in recent.deltas or (time_ms == last_ms and not recent.deltas):
        return None
    if time_ms <= recent.horizon_ms:
        raise LateDelta
    # Stored totals never change, so a late delta appears just after the newest total.
    recent.total_ms = max(time_ms, last_ms + 1)
    state.totals[series_id] = (recent.total_ms, total + value)
    state.put(record_key(TOTAL, series_id), encode_record(state.totals[series_id]))
    if delta_id:
        deltas = sorted([*recent.deltas, (time_ms, delta_id)])
        recent.deltas = deltas
        while len(deltas) > RECENT_DELTAS_MAX or deltas[0][0] < deltas[-1][0] - RECENT_MS:
            recent.horizon_ms = deltas.pop(0)[0]
        state.put(key, encode_record(recent))
        written[series_id] = recent
    return state.totals[series_id]


def add_histogram_delta(state: TsdbState, series_id: int, delta: Histogram, written: dict[int, Histogram]) -> Histogram:
    """Adds a histogram that `add_delta` has accepted, and returns the new total. `written` is as in `add_delta`."""
    key = record_key(HISTOGRAM_TOTAL, series_id)
    total = written.get(series_id)
    if total is None:
        stored = state.get(key)
        total = decode_record(stored, Histogram) if stored else None
    if total is None or not total.count:  # SDKs give an empty histogram an arbitrary scale.
        total = delta
    elif delta.count:
        with np.errstate(all="ignore"):
            total = limit_buckets(add([total, delta]))
    written[series_id] = total
    state.put(key, encode_record(total))
    return total
