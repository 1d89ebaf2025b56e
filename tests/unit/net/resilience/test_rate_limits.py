"""Rate limiters against models that record every call."""

from collections.abc import Callable
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.resilience import (
    FixedWindowLimiter,
    RateLimiter,
    SharedTokenBucketLimiter,
    SharedWindowLimiter,
    SlidingWindowLimiter,
    TokenBucketLimiter,
)

QUOTA = 8
BURST = 5
LIMITER_FACTORIES: dict[str, Callable[[int, float], RateLimiter[str]]] = {
    "bucket": lambda quota, window_s: TokenBucketLimiter(quota, window_s, quota),
    "paced": lambda quota, window_s: TokenBucketLimiter(quota, window_s, quota, is_paced=True),
    "fixed window": FixedWindowLimiter,
    "sliding window": SlidingWindowLimiter,
    "shared fixed window": lambda quota, window_s: SharedWindowLimiter(FixedWindowLimiter(quota, window_s)),
    "shared sliding window": lambda quota, window_s: SharedWindowLimiter(SlidingWindowLimiter(quota, window_s)),
    "shared": lambda quota, window_s: SharedTokenBucketLimiter(quota, window_s, quota),
}


@given(
    st.booleans(),
    st.lists(st.tuples(st.sampled_from([0, 0, 1, 2, 5, 16, 64, 200]), st.sampled_from("abc")), max_size=80),
)
def test_token_bucket_matches_model_per_key(is_paced: bool, history: list[tuple[int, str]]) -> None:
    """Compares with buckets of exact fractions. Time advances in steps of 1/64 s, and a token refills in 1/8 s."""
    limits: TokenBucketLimiter[str] = TokenBucketLimiter(QUOTA, 1.0, BURST, is_paced=is_paced)
    used = dict.fromkeys("abc", Fraction(0))
    at = dict.fromkeys("abc", Fraction(0))
    now = Fraction(1_000)
    for step, key in history:
        now += Fraction(step, 64)
        used[key] = max(Fraction(0), used[key] - (now - at[key]) * QUOTA)
        at[key] = now
        verdict = limits.try_acquire(key, float(now))
        assert verdict.is_admitted == (used[key] + 1 <= BURST)
        if verdict.is_admitted:
            assert verdict.wait_s == (used[key] / QUOTA if is_paced else 0)
            used[key] += 1
        else:
            assert verdict.wait_s == pytest.approx(float((used[key] + 1 - BURST) / QUOTA), abs=2e-6)
        assert verdict.remaining == int(BURST - used[key])
        assert verdict.reset_s == float(used[key] / QUOTA)


@given(st.lists(st.sampled_from([0, 0, 1, 3, 10, 32, 64, 100]), max_size=80))
def test_window_limiters_match_model(steps: list[int]) -> None:
    """Time advances in steps of 1/64 s, and a window is 1 s long."""
    fixed: FixedWindowLimiter[str] = FixedWindowLimiter(QUOTA, 1.0)
    sliding: SlidingWindowLimiter[str] = SlidingWindowLimiter(QUOTA, 1.0)
    in_fixed: list[float] = []
    in_sliding: list[float] = []
    now_s = 50.0
    for step in steps:
        now_s += step / 64
        count = sum(int(at_s) == int(now_s) for at_s in in_fixed)
        verdict = fixed.try_acquire("a", now_s)
        assert verdict == (count < QUOTA, verdict.wait_s, max(0, QUOTA - 1 - count), int(now_s) + 1 - now_s)
        if verdict.is_admitted:
            in_fixed.append(now_s)
        present = sum(int(at_s) == int(now_s) for at_s in in_sliding)
        before = sum(int(at_s) == int(now_s) - 1 for at_s in in_sliding)
        slid = present + before * (int(now_s) + 1 - now_s)
        verdict = sliding.try_acquire("a", now_s)
        assert verdict.is_admitted == (slid + 1 <= QUOTA)
        if verdict.is_admitted:
            assert verdict.remaining == int(QUOTA - slid - 1)
            in_sliding.append(now_s)


@pytest.mark.parametrize("kind", LIMITER_FACTORIES)
@given(quota=st.integers(1, 300), window_s=st.floats(0.1, 100.0), now_s=st.floats(0.0, 1e7))
def test_full_quota_is_admitted_and_retry_after_is_accurate(
    kind: str, quota: int, window_s: float, now_s: float
) -> None:
    limits = LIMITER_FACTORIES[kind](quota, window_s)
    # Start in the middle of a window.
    now_s = (now_s // window_s + 0.5) * window_s
    assert all(limits.try_acquire("a", now_s).is_admitted for _ in range(quota))
    refused = limits.try_acquire("a", now_s)
    assert not refused.is_admitted
    assert refused.remaining == 0
    assert 0.0 < refused.wait_s <= 1.5 * window_s + 2e-6
    assert limits.try_acquire("b", now_s).is_admitted
    assert limits.try_acquire("a", now_s + refused.wait_s).is_admitted
    fresh = limits.try_acquire("a", now_s + refused.wait_s + 2 * window_s)
    assert fresh.remaining == quota - 1
    assert fresh.wait_s == 0.0


def test_paced_calls_are_evenly_delayed() -> None:
    limits: TokenBucketLimiter[str] = TokenBucketLimiter(10, 1.0, 4, is_paced=True)
    verdicts = [limits.try_acquire("a", 5.0) for _ in range(5)]
    assert [verdict.is_admitted for verdict in verdicts] == [True] * 4 + [False]
    assert [verdict.wait_s for verdict in verdicts[:4]] == [0.0, 0.1, 0.2, 0.3]


def test_tracked_keys_are_bounded() -> None:
    limits: TokenBucketLimiter[int] = TokenBucketLimiter(1, 60.0, 1, keys_max=10)
    assert all(limits.try_acquire(key, 1.0).is_admitted for key in range(100))
    assert not limits.try_acquire(95, 1.0).is_admitted
    assert limits.try_acquire(1, 1.0).is_admitted


@pytest.mark.parametrize("kind", LIMITER_FACTORIES)
@pytest.mark.parametrize(("quota", "window_s"), [(0, 1.0), (1, 0.0), (10**10, 1.0)])
def test_invalid_parameters_are_rejected(kind: str, quota: int, window_s: float) -> None:
    with pytest.raises(ValueError, match="rate limit"):
        LIMITER_FACTORIES[kind](quota, window_s)
