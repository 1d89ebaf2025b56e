"""Tests of the thresholds that trigger a snapshot, without a clock or a disk."""

import pytest

from cluster.raft.driver.snapshot_policy import SnapshotPolicy, SnapshotStats

BOUND = SnapshotPolicy(entries=1000, size_bytes=1_000_000, apply_s=0.5, size_factor=2.0, wait_bytes_max=4_000_000)


@pytest.mark.parametrize(
    ("entries", "size_bytes", "seconds", "due"),
    [
        (999, 999_999, 0.49, False),
        (1000, 30, 0.0, True),
        (1, 1_000_000, 0.0, True),
        (1, 30, 0.5, True),
    ],
)
def test_any_threshold_triggers_snapshot(entries: int, size_bytes: int, seconds: float, due: bool) -> None:
    since = SnapshotStats()
    since.record_applied(entries, size_bytes, seconds)
    assert BOUND.is_due(since, now_s=0.0) is due


def test_applied_entries_accumulate_until_snapshot_starts() -> None:
    since = SnapshotStats()
    for _ in range(10):
        assert not BOUND.is_due(since, now_s=0.0)
        since.record_applied(100, 0, 0.0)
    assert BOUND.is_due(since, now_s=0.0)
    since.reset()
    assert not BOUND.is_due(since, now_s=0.0)


def test_slow_snapshot_does_not_raise_apply_time_threshold() -> None:
    since = SnapshotStats()
    since.record_snapshot(began_s=0.0, now_s=1.0, snapshot_bytes=0)
    since.record_applied(100, 3000, 0.5)
    assert BOUND.is_due(since, now_s=2.0)


def test_next_snapshot_waits_for_previous_snapshot_duration() -> None:
    since = SnapshotStats()
    since.record_snapshot(began_s=100.0, now_s=103.0, snapshot_bytes=0)
    since.record_applied(5000, 0, 0.0)
    assert not BOUND.is_due(since, now_s=105.9)
    assert BOUND.is_due(since, now_s=106.0)


def test_large_log_does_not_wait_for_previous_snapshot_duration() -> None:
    since = SnapshotStats()
    since.record_snapshot(began_s=100.0, now_s=103.0, snapshot_bytes=0)
    since.record_applied(1, 3_999_999, 0.0)
    assert not BOUND.is_due(since, now_s=103.0)
    since.record_applied(1, 1, 0.0)
    assert BOUND.is_due(since, now_s=103.0)


def test_snapshot_waits_for_log_proportional_to_its_size() -> None:
    since = SnapshotStats()
    since.record_snapshot(began_s=0.0, now_s=0.0, snapshot_bytes=10_000)
    since.record_applied(5000, 19_999, 9.0)
    assert not BOUND.is_due(since, now_s=9.0)
    since.record_applied(1, 1, 0.0)
    assert BOUND.is_due(since, now_s=9.0)


def test_size_based_delay_is_capped() -> None:
    since = SnapshotStats()
    since.record_snapshot(began_s=0.0, now_s=0.0, snapshot_bytes=10_000_000)
    since.record_applied(1, 3_999_999, 0.0)
    assert not BOUND.is_due(since, now_s=1.0)
    since.record_applied(1, 1, 0.0)
    assert BOUND.is_due(since, now_s=1.0)
