import pytest

from net.resilience import LoadShedder

LATE_S_MAX = 0.1


def simulate(calls_per_s: float, seconds: int) -> tuple[LoadShedder, float, float]:
    """Simulates a process that serves 1000 or rejects 5000 calls/s, and samples its queue four times per second.
    Returns the shedder, and the mean queue delay and throughput of the second half of the run.
    """
    shedder = LoadShedder(LATE_S_MAX)
    late_s = 0.0
    late_sum_s = 0.0
    done = 0
    for sample in range(seconds * 4):
        refused = sum(shedder.should_reject() for _ in range(int(calls_per_s / 4)))
        passed = int(calls_per_s / 4) - refused
        late_s = max(0.0, late_s + passed / 1000 + refused / 5000 - 0.25)
        shedder.observe_delay(late_s)
        if sample >= seconds * 2:
            late_sum_s += late_s
            done += passed
    return shedder, late_sum_s / (seconds * 2), done / (seconds / 2)


@pytest.mark.parametrize("calls_per_s", [1100, 1500, 3000])
def test_shedding_keeps_goodput_high_under_overload(calls_per_s: int) -> None:
    shedder, late_s, done_per_s = simulate(calls_per_s, 400)
    assert late_s < 5 * LATE_S_MAX  # Without shedding, it reaches up to 400 s.
    possible = (5000 - calls_per_s) / 4  # The capacity that remains after rejecting the other calls.
    assert 0.85 * possible < done_per_s <= 1.01 * possible
    assert shedder.rejected > 0


def test_nothing_is_shed_below_capacity() -> None:
    shedder, late_s, done_per_s = simulate(990, 100)
    assert (shedder.rejected, shedder.share, late_s, done_per_s) == (0, 0.0, 0.0, 988)


def test_short_burst_does_not_trigger_shedding() -> None:
    shedder = LoadShedder(LATE_S_MAX)
    for late_s in (3.0, 2.0, 1.0, 0.0) * 20:
        shedder.observe_delay(late_s)
    assert shedder.share == 0.0
    for late_s in (0.9, 0.6, 0.9, 0.9):
        shedder.observe_delay(late_s)
    assert shedder.share == pytest.approx(0.16)
    assert sum(shedder.should_reject() for _ in range(1000)) in (159, 160)
