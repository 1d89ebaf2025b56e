"""Tests that the WAL writes inline only while syncs are fast."""

from storage.wal.sync_policy import (
    FAST_THREADED_SYNC_S_MAX,
    MEAN_S_MAX,
    PAUSE_S_MAX,
    PAUSE_S_MIN,
    STALL_PAUSE_S,
    STALL_S,
    TRIAL_SYNCS,
    SyncPolicy,
)

QUICK_S = MEAN_S_MAX / 4


def report_fast_syncs(pace: SyncPolicy, now_s: float) -> bool:
    """Reports fast syncs on the worker thread, and returns whether `pace` now allows inline writes."""
    for _ in range(TRIAL_SYNCS):
        pace.record_threaded_sync(FAST_THREADED_SYNC_S_MAX / 2, now_s)
    return pace.is_inline


def test_inline_writes_start_after_consecutive_fast_syncs() -> None:
    pace = SyncPolicy()
    for _ in range(TRIAL_SYNCS - 1):
        pace.record_threaded_sync(QUICK_S, 0.0)
    pace.record_threaded_sync(FAST_THREADED_SYNC_S_MAX, 0.0)
    was_quick = pace.is_inline
    assert report_fast_syncs(pace, 0.0)
    assert not was_quick
    for _ in range(1000):
        pace.record_inline_sync(QUICK_S, 1.0)
    assert pace.is_inline
    assert abs(pace.mean_s - QUICK_S) < QUICK_S / 100


def test_each_stall_doubles_inline_pause() -> None:
    pace = SyncPolicy()
    assert report_fast_syncs(pace, 0.0)
    now_s = 10.0
    pause_s = STALL_PAUSE_S
    while pause_s < PAUSE_S_MAX:
        pace.record_inline_sync(STALL_S, now_s)
        assert not report_fast_syncs(pace, now_s + pause_s - 0.01)
        now_s += pause_s
        assert report_fast_syncs(pace, now_s)
        pause_s *= 2


def slow_down(pace: SyncPolicy, now_s: float) -> float:
    """Reports slow syncs until writes move to the worker thread. Returns the seconds until inline writes resume."""
    for _ in range(100):
        pace.record_inline_sync(2 * MEAN_S_MAX, now_s)
        if not pace.is_inline:
            break
    began_s = now_s
    while not report_fast_syncs(pace, now_s):
        now_s += 0.25
    return now_s - began_s


def test_slow_mean_sync_time_backs_off_exponentially() -> None:
    pace = SyncPolicy()
    report_fast_syncs(pace, 0.0)
    now_s = 0.0
    pauses = []
    for _ in range(10):
        pauses.append(slow_down(pace, now_s))
        now_s += pauses[-1]
    assert pauses == [0.25, 0.5, 1, 2, 4, 8, 16, 32, PAUSE_S_MAX, PAUSE_S_MAX]
    assert slow_down(pace, now_s + 2 * PAUSE_S_MAX) == PAUSE_S_MIN, "it was quick for long"


def test_single_slow_sync_is_tolerated() -> None:
    pace = SyncPolicy()
    report_fast_syncs(pace, 0.0)
    pace.record_inline_sync(4 * MEAN_S_MAX, 0.0)
    assert pace.is_inline
