"""A rate limit shared by several processes, under shifting demand, process failures and kv outages.

`SEEDS=200` runs more seeds than the default.
"""

import os
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from net.resilience import (
    FixedWindowLimiter,
    SharedTokenBucketLimiter,
    SharedWindowLimiter,
    SlidingWindowLimiter,
    UsageReport,
)
from tests.unit.net.resilience.shared_processes import SharedLimitSimulation

SEEDS = range(int(os.environ.get("SEEDS", "3")))
MINUTE_S = 60.0

Demand = Callable[[int, float], float]
Condition = Callable[[int, float], bool]
always: Condition = lambda process, now_s: True  # noqa: E731


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wanted", "is_up", "reaches_kv"),
    [
        pytest.param(lambda process, now_s: 100, always, always, id="all want the same"),
        pytest.param(lambda process, now_s: (200, 10)[process], always, always, id="one wants more"),
        pytest.param(lambda process, now_s: 50, always, always, id="they want just what there is"),
        pytest.param(lambda process, now_s: 200 * (int(now_s / 10) % 2 == process), always, always, id="demand moves"),
        pytest.param(lambda process, now_s: 200, lambda process, now_s: not process or now_s < 20, always, id="dies"),
        pytest.param(
            lambda process, now_s: 200, lambda process, now_s: not process or not 20 < now_s < 22, always, id="restarts"
        ),
        pytest.param(lambda process, now_s: 200, always, lambda process, now_s: not 10 < now_s < 50, id="kv is away"),
    ],
)
def test_shared_rate_holds_within_five_percent(wanted: Demand, is_up: Condition, reaches_kv: Condition) -> None:
    for seed in SEEDS:
        count = (
            SharedLimitSimulation(seed, wanted, is_up=is_up, reaches_kv=reaches_kv).run(MINUTE_S).count(0.0, MINUTE_S)
        )
        assert 5_700 <= count <= 6_300, f"seed {seed}: {count}"


def test_kv_outage_during_demand_change_never_over_admits() -> None:
    """The processes' leases are then based on inconsistent demand. They may under-admit, but never over-admit."""
    for seed in SEEDS:
        shared = SharedLimitSimulation(
            seed,
            lambda process, now_s: 200 if not 9 < now_s < 12 else (60, 30)[process],
            reaches_kv=lambda process, now_s: not 10 < now_s < 50,
        )
        assert 80 * 30 <= shared.run(45.0).count(15.0, 45.0) <= 101 * 30


def test_long_run_rate_equals_limit() -> None:
    for seed in SEEDS:
        shared = SharedLimitSimulation(seed, lambda process, now_s: 100 + 50 * process, processes=3).run(70.0)
        assert 5_970 <= shared.count(10.0, 70.0) <= 6_030


def test_low_limit_holds_when_caller_switches_process() -> None:
    """The limit is five per minute, and the caller switches processes every 15 seconds."""
    for seed in SEEDS:
        shared = SharedLimitSimulation(
            seed,
            lambda process, now_s: 0.5 * (int(now_s / 15) % 2 == process),
            make=lambda: SharedTokenBucketLimiter(5, 60.0, 5),
        )
        assert 50 <= shared.run(600.0).count(0.0, 600.0) <= 55


@pytest.mark.slow
@pytest.mark.parametrize("kind", [FixedWindowLimiter, SlidingWindowLimiter])
@pytest.mark.parametrize(
    ("wanted", "reaches_kv"),
    [
        pytest.param(lambda process, now_s: (200, 20)[process], always, id="one wants more"),
        pytest.param(lambda process, now_s: 200 * (int(now_s / 10) % 2 == process), always, id="demand moves"),
        pytest.param(lambda process, now_s: 200, lambda process, now_s: not 10 < now_s < 50, id="kv is away"),
    ],
)
def test_window_limits_are_shared(
    kind: type[FixedWindowLimiter[str] | SlidingWindowLimiter[str]], wanted: Demand, reaches_kv: Condition
) -> None:
    """The limit is 1,000 per ten seconds. One process would admit 6,000 to 7,000 per minute, depending on window
    alignment, and two independent processes up to twice that.
    """
    for seed in SEEDS:
        shared = SharedLimitSimulation(
            seed,
            wanted,
            make=lambda: SharedWindowLimiter(kind(1000, 10.0)),
            are_clocks_set=kind is FixedWindowLimiter,
            reaches_kv=reaches_kv,
        )
        assert 5_600 <= shared.run(MINUTE_S).count(0.0, MINUTE_S) <= 7_000, seed


def test_combined_rate_is_limited_when_each_is_below() -> None:
    """The limit is 100 per 100 seconds, and each process gets 0.9 calls/s, so neither would reject any alone."""
    for seed in SEEDS:
        shared = SharedLimitSimulation(
            seed, lambda process, now_s: 0.9, make=lambda: SharedTokenBucketLimiter(100, 100.0, 100)
        ).run(2_000.0)
        assert 1_980 <= shared.count(0.0, 2_000.0) <= 2_130


def test_partitioned_process_keeps_its_share() -> None:
    cut_off = SharedLimitSimulation(
        1, lambda process, now_s: 200, reaches_kv=lambda process, now_s: process == 0 or now_s < 10
    )
    cut_off.run(70.0)
    assert 45 * 50 <= sum(at_s >= 20 and process == 1 for at_s, process in cut_off.admitted) <= 55 * 50
    assert 95 * 50 <= sum(at_s >= 20 and process == 0 for at_s, process in cut_off.admitted) <= 105 * 50


@settings(max_examples=25, deadline=None)
@given(
    st.integers(0, 1000),
    st.integers(2, 4),
    st.lists(st.tuples(*[st.sampled_from([0, 0, 5, 40, 100, 300])] * 4), min_size=1, max_size=10),
)
def test_excess_admissions_are_bounded(seed: int, processes: int, steps: list[tuple[int, ...]]) -> None:
    """Demand changes every two seconds. Each additional process may add its burst, plus what it admits in the second
    before its report arrives. This excess does not accumulate.
    """
    shared = SharedLimitSimulation(
        seed, lambda process, now_s: steps[int(now_s / 2) % len(steps)][process], processes=processes
    )
    shared.run(20.0)
    for window_s in (1.0, 5.0, 20.0):
        assert shared.max_in_window(window_s) <= 100 * window_s + 100 + (processes - 1) * 200


def test_low_usage_keys_are_not_reported() -> None:
    limits: SharedTokenBucketLimiter[str] = SharedTokenBucketLimiter(100, 1.0, 100)
    limits.build_report(0.0)
    for number in range(100):
        limits.try_acquire(f"small {number}", 0.1)
    for _ in range(30):
        limits.try_acquire("large", 0.4)
    assert list(limits.build_report(0.5)) == ["large"]


def test_usage_before_first_report_is_reported() -> None:
    limits: SharedTokenBucketLimiter[str] = SharedTokenBucketLimiter(100, 3600.0, 100)
    for _ in range(30):
        limits.try_acquire("a", 0.0)
    assert limits.build_report(0.1) == {}
    assert limits.build_report(0.6)["a"].filled == pytest.approx(30, abs=0.1)


def test_new_process_sees_usage_of_peers() -> None:
    limits: SharedTokenBucketLimiter[str] = SharedTokenBucketLimiter(5, 60.0, 5)
    limits.build_report(0.0)
    limits.apply_peer_reports(
        0.1, [{"a": UsageReport(2.0, 0.0)}, {"a": UsageReport(1.0, 0.0), "b": UsageReport(5.0, 0.0)}]
    )
    assert [limits.try_acquire("a", 0.2).is_admitted for _ in range(3)] == [True, True, False]
    assert not limits.try_acquire("b", 0.2).is_admitted
    limits.build_report(0.5)
    limits.apply_peer_reports(0.6, [])  # Both peers are gone, so their usage no longer counts.
    assert [limits.try_acquire("a", 0.7).is_admitted for _ in range(4)] == [True, True, True, False]


def test_report_is_limited_to_heaviest_keys() -> None:
    limits: SharedTokenBucketLimiter[int] = SharedTokenBucketLimiter(10, 1.0, 10)
    limits.build_report(0.0)
    for key in range(600):
        for _ in range(9 if key % 2 else 5):
            limits.try_acquire(key, 0.4)
    told = limits.build_report(0.5, 300)
    assert sorted(told) == list(range(1, 600, 2))
