"""Per-key rate limiters, for keys such as addresses or API keys. Each algorithm is a class with the same interface.

| class | a caller may send | use |
|---|---|---|
| `TokenBucketLimiter` | `burst` at once, then `quota` per window, evenly | the default: stores one number per caller |
| the same, `is_paced` | the same, but calls are delayed to an even rate | servers that cannot absorb bursts |
| `FixedWindowLimiter` | `quota` per window, and twice that around a boundary | quotas that reset at midnight |
| `SlidingWindowLimiter` | about `quota` per `window_s`, without a burst at a boundary | rolling quotas |
| `SharedTokenBucketLimiter`, `SharedWindowLimiter` | the same, summed over all processes | several gateways |

A token bucket, a leaky bucket as a meter and the generic cell rate algorithm (GCRA; ITU-T I.371, annex A) are
equivalent. `TokenBucketLimiter` uses GCRA: each call advances its caller's *due time* by one interval, `window_s /
quota`, and is rejected if that would be more than `burst` intervals from now. With `is_paced` it is a leaky bucket as a
queue: a call is delayed until the previous due time.
"""

from collections.abc import Hashable
from math import trunc
from typing import NamedTuple, Protocol, TypeVar

from structures.recent_map import ExpiringMap

KeyT = TypeVar("KeyT", bound=Hashable)
KeyT_contra = TypeVar("KeyT_contra", bound=Hashable, contravariant=True)
_NS = 1_000_000_000
_new_tuple = tuple.__new__
"""Creates a named tuple in half the time of its own constructor, which is a Python function."""
KEYS_MAX = 1 << 16
"""Maximum tracked keys. Beyond it, the least recently used keys are reset."""
ROUNDING_S = 1e-6
"""The margin in seconds added to each wait time, so that rounding errors do not reject a punctual retry."""


class RateLimitVerdict(NamedTuple):
    """A rate limiter's decision for a call, and the caller's remaining quota."""

    is_admitted: bool
    """Whether the call is admitted. Rejected calls do not count against the rate limit."""
    wait_s: float
    """The pacing delay of an admitted call, or the time until a rejected call would be admitted."""
    remaining: int
    """Remaining calls allowed now: `r` of the RateLimit header (draft-ietf-httpapi-ratelimit-headers)."""
    reset_s: float
    """The seconds until the full quota is available again, sent as `t` in the RateLimit header."""

    def __bool__(self) -> bool:
        """Returns `is_admitted`. A tuple would always be true, so `if try_acquire(...)` would admit every call."""
        return self.is_admitted


class RateLimiter(Protocol[KeyT_contra]):
    """A per-key rate limiter, O(1) per call."""

    def try_acquire(self, key: KeyT_contra, now_s: float) -> RateLimitVerdict:
        """Admits and counts a call for `key`, or rejects it. `now_s` must always come from the same clock."""


class TokenBucketLimiter(RateLimiter[KeyT]):
    """Per-key token buckets, or leaky buckets with `is_paced`.

    Times are stored as integer nanoseconds, because accumulated floating-point errors would occasionally lose a call.
    """

    def __init__(
        self, quota: int, window_s: float, burst: int, *, is_paced: bool = False, keys_max: int = KEYS_MAX
    ) -> None:
        """Creates a limiter. Raises ValueError for non-positive arguments or a rate above one call per nanosecond."""
        _validate_arguments(quota, window_s, burst, keys_max)
        self._interval_ns = round(window_s * _NS / quota)
        self._tolerance_ns = (burst - 1) * self._interval_ns
        """The maximum time by which the due time of an admitted call may lie in the future."""
        self._is_paced = is_paced
        # A due time in the past is equivalent to no entry.
        self._due_ns: ExpiringMap[KeyT, int] = ExpiringMap(burst * self._interval_ns / _NS, keys_max)

    def try_acquire(self, key: KeyT, now_s: float) -> RateLimitVerdict:
        now_ns = trunc(now_s * 1e9)
        interval_ns = self._interval_ns
        due_ns = self._due_ns.get(key) or 0
        used_ns = due_ns - now_ns if due_ns > now_ns else 0
        left_ns = self._tolerance_ns - used_ns
        if left_ns < 0:
            return RateLimitVerdict(False, -left_ns / _NS + ROUNDING_S, 0, used_ns / _NS)
        wait_s = used_ns / _NS if self._is_paced else 0.0
        used_ns += interval_ns
        self._due_ns.put(key, now_ns + used_ns, now_s)
        return _new_tuple(RateLimitVerdict, (True, wait_s, left_ns // interval_ns, used_ns / _NS))

    def used_burst_tokens(self, key: KeyT, now_s: float) -> float:
        """Returns the number of tokens that are missing from a key's bucket, as a possibly fractional value."""
        return max(0, (self._due_ns.get(key) or 0) - int(now_s * _NS)) / self._interval_ns

    def set_used_tokens(self, key: KeyT, now_s: float, calls: float) -> None:
        """Sets a key's bucket to be `calls` tokens short of full."""
        self._due_ns.put(key, int(now_s * _NS) + int(calls * self._interval_ns), now_s)


class FixedWindowLimiter(RateLimiter[KeyT]):
    """Counts calls in windows aligned to multiples of `window_s`. With Unix time, a one-day window starts at midnight
    UTC.
    """

    def __init__(self, quota: int, window_s: float, *, keys_max: int = KEYS_MAX) -> None:
        """Creates a limiter. Raises ValueError for non-positive arguments."""
        _validate_arguments(quota, window_s, quota, keys_max)
        self.quota = quota
        self.window_s = window_s
        self._counts: ExpiringMap[KeyT, tuple[float, int]] = ExpiringMap(window_s, keys_max)
        """Each key's latest window number, and its calls in that window."""

    def count(self, key: KeyT, now_s: float) -> int:
        """Returns the key's calls in the current window."""
        window, count = self._counts.get(key) or (0.0, 0)
        return count if window == now_s // self.window_s else 0

    def try_acquire(self, key: KeyT, now_s: float, taken: float = 0.0) -> RateLimitVerdict:
        """Admits or rejects a call. `taken` is the quota that other processes have used or reserved."""
        reset_s = self.window_s - now_s % self.window_s
        count = self.count(key, now_s)
        left = self.quota - taken - count - 1
        if left < 0:
            return RateLimitVerdict(False, reset_s + ROUNDING_S, 0, reset_s)
        self._counts.put(key, (now_s // self.window_s, count + 1), now_s)
        return RateLimitVerdict(True, 0.0, int(left), reset_s)


class SlidingWindowLimiter(RateLimiter[KeyT]):
    """Estimates the calls in the last `window_s`: those of the current fixed window, plus the overlapping fraction of
    the previous one.

    This needs two counters per key. An exact count would need the time of every call. The estimate assumes evenly
    spread calls: after a burst at the end of a window, up to twice the quota can be admitted within `window_s`.
    """

    def __init__(self, quota: int, window_s: float, *, keys_max: int = KEYS_MAX) -> None:
        """Creates a limiter. Raises ValueError for non-positive arguments."""
        _validate_arguments(quota, window_s, quota, keys_max)
        self.quota = quota
        self.window_s = window_s
        self._counts: ExpiringMap[KeyT, tuple[float, int, int]] = ExpiringMap(2 * window_s, keys_max)
        """Each key's latest window number, its calls in that window, and its calls in the window before."""

    def count(self, key: KeyT, now_s: float) -> float:
        """Returns the estimated number of calls for the key in the last `window_s` seconds."""
        count, previous_count = self._window_counts(key, now_s // self.window_s)
        return count + previous_count * (1.0 - now_s % self.window_s / self.window_s)

    def try_acquire(self, key: KeyT, now_s: float, taken: float = 0.0) -> RateLimitVerdict:
        """Admits or rejects a call. `taken` is the quota that other processes have used or reserved."""
        window_s = self.window_s
        window, age_s = divmod(now_s, window_s)
        count, previous_count = self._window_counts(key, window)
        available = self.quota - taken - 1 - count
        left = available - previous_count * (1.0 - age_s / window_s)
        if left >= 0:
            self._counts.put(key, (window, count + 1, previous_count), now_s)
            return RateLimitVerdict(True, 0.0, int(left), 2 * window_s - age_s)
        # Calls of the current window stay in the estimate until the next window ends.
        reset_s = (2 if count else 1) * window_s - age_s
        # The time at which a call fits, in windows since the start of the current one.
        if available >= 0:  # Enough of the previous window must slide out.
            retry_at_windows = 1.0 - available / previous_count
        elif count:  # Part of the current window must slide out too.
            calls_allowed = max(0.0, available + count)
            retry_at_windows = 2.0 - calls_allowed / count
        else:  # `taken` alone exhausts the quota.
            retry_at_windows = 1.0
        return RateLimitVerdict(False, window_s * retry_at_windows - age_s + ROUNDING_S, 0, reset_s)

    def _window_counts(self, key: KeyT, window: float) -> tuple[int, int]:
        """Returns the call counts of the current and the previous fixed window."""
        stored_window, count, previous_count = self._counts.get(key) or (window, 0, 0)
        if stored_window == window:
            return count, previous_count
        if stored_window == window - 1:
            return 0, count
        return 0, 0


def _validate_arguments(quota: int, window_s: float, burst: int, keys_max: int) -> None:
    if min(quota, burst, keys_max) < 1 or window_s * _NS < quota:
        raise ValueError("a rate limit needs a positive quota, burst and window")
