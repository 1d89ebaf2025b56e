"""The hedge delay for arbitrary latencies, and its effect on tail latency."""

import random
from math import log

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.resilience import HedgeDelay, RetryBudget
from net.resilience.hedging import LOG_DELAY_STEP


@given(st.lists(st.floats(0.002, 10.0), min_size=1, max_size=500), st.sampled_from([0.01, 0.05, 0.2]))
def test_share_of_calls_exceeding_delay_is_bounded(latencies_s: list[float], share: float) -> None:
    """Increases can exceed decreases only by the steps between the minimum delay and the maximum latency."""
    delay = HedgeDelay(share, delay_s=0.1, delay_s_min=0.001)
    slower = 0
    for latency_s in latencies_s:
        slower += latency_s > delay.delay_s
        delay.record_latency(latency_s)
        assert 0.001 <= delay.delay_s <= 10.6
    assert slower <= share * len(latencies_s) + log(10.6 / 0.001) / LOG_DELAY_STEP


@pytest.mark.parametrize("share", [0.05, 0.5])
def test_delay_converges_to_quantile(share: float) -> None:
    delay = HedgeDelay(share)
    source = random.Random(1)
    seen = []
    for number in range(40_000):
        delay.record_latency(source.expovariate(100.0))
        if number > 10_000:
            seen.append(delay.delay_s)
    assert sum(seen) / len(seen) == pytest.approx(log(1 / share) / 100, rel=0.05)


def test_hedging_cuts_tail_latency_with_little_extra_load() -> None:
    """One response in twenty takes a hundred times as long."""
    hedge = HedgeDelay(0.06)
    budget = RetryBudget()
    source = random.Random(1)

    def answer_s() -> float:
        return 1.0 if source.random() < 0.05 else 0.01

    latencies_s = []
    again = 0
    for _ in range(10_000):
        budget.record_call()
        latency_s = answer_s()
        if latency_s > hedge.delay_s and budget.try_withdraw():
            again += 1
            latency_s = min(latency_s, hedge.delay_s + answer_s())
        hedge.record_latency(latency_s)
        latencies_s.append(latency_s)
    latencies_s.sort()
    # Without hedging, p99 would be a full second.
    assert latencies_s[9_900] < 0.2
    assert again < 0.1 * len(latencies_s)
