"""Distributed rate limits, which several processes enforce together without coordinating on each call.

Each caller has one logical bucket that all processes fill. It holds `burst` calls and leaks `quota / window_s` per
second. About twice a second, each process publishes two numbers per heavy caller and reads those of the others:

| number | meaning |
|---|---|
| `filled` | the calls in the bucket that this process admitted |
| `wanted` | this process's demand in calls per second, including rejected calls |

From these, the process computes its lease until the next report:

| leased resource | if there is enough for all | otherwise |
|---|---|---|
| bucket capacity | all free capacity | a share proportional to `wanted` |
| leak rate | all except the others' demand | a share proportional to `wanted` |

- The shares sum to the total, so in the long run exactly the limit is admitted, however demand shifts.
- The error is the usage not yet reported. A caller that starts on all processes at once gets a burst from each. That
  overfills the bucket, so they reject calls until it has drained.
- A process that receives no reports keeps its lease. The lease of a process that stops reporting goes to the others.
- A caller that uses less than a tenth of its limit on each process is limited only locally.
- No clocks are compared: processes report amounts and rates, never times.

Exchanging demand follows Raghavan et al., "Cloud Control with Distributed Rate Limiting", SIGCOMM 2007, section 3.
`filled` makes the sum exact. Rationale: `docs/decisions/0050-shared-limits.md`.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from heapq import nlargest
from typing import Generic, NamedTuple, TypeVar

from net.resilience.rate_limits import KEYS_MAX, ROUNDING_S, KeyT, RateLimiter, RateLimitVerdict, TokenBucketLimiter

REPORT_THRESHOLD = 0.1
"""The fraction of its rate limit above which a caller's usage is reported to the other processes."""
REPORT_THRESHOLD_MIN = 0.01
"""The fraction of its rate limit above which a caller's usage is reported if other processes report it too."""
SHARED_CALLERS_MAX = 2000
"""The maximum number of callers whose usage a process reports to the others; it limits the rest locally."""
FAST_SMOOTHING = 0.5
"""The weight of the latest period in a caller's moving average of demand, after a significant change."""
SLOW_SMOOTHING = 0.1
"""The last period's weight in the demand average after a small change. Low, as leases outlast kv outages."""
NOISE_SHARE = 0.4
"""The largest change in demand, as a fraction of the demand, that is treated as noise and smoothed slowly."""
PROPAGATION_S = 1.0
"""Seconds until all processes know about an admitted call: two report periods."""
RATE_SHARE_MIN = 0.01
"""Minimum fraction of a shared leaky bucket's rate that each process gets, so no caller waits forever."""
_ROUNDING = 1e-6


class UsageReport(NamedTuple):
    """One process's report of a caller's rate-limit usage and demand."""

    filled: float
    """The calls in the bucket that the process admitted."""
    wanted: float
    """The process's demand in calls per second, including rejected calls."""
    window: int = 0
    """The number of the fixed rate-limit window in which the usage `filled` was measured, or 0 if none."""


NO_USAGE = UsageReport(0.0, 0.0)


class CallerUsage:
    """One caller's usage of a shared rate limit, in this process and in the other processes."""

    def __init__(self, filled: float) -> None:
        self.filled = filled
        self.wanted = 0.0
        self.calls_since_report = 1
        self.others = NO_USAGE
        """The sum of the other processes' reports, or the object NO_USAGE if none of them reports this caller."""
        self.reported_demand = self.previous_reported_demand = 0.0
        """The caller's demand in this process's latest usage report, and in the report before it."""

    @property
    def safe_quota_fraction(self) -> float:
        """The fraction of the caller's quota that this process can safely use, whichever of its recent demand reports
        the other processes have seen. The fractions of all processes sum to at most 1.
        """
        local_demand = min(self.reported_demand, self.previous_reported_demand)
        return local_demand / (local_demand + self.others.wanted) if local_demand else 0.0

    def update_demand(self, since_s: float) -> None:
        change = self.calls_since_report / since_s - self.wanted
        is_noise = abs(change) < NOISE_SHARE * self.wanted
        smoothing = SLOW_SMOOTHING if is_noise else FAST_SMOOTHING
        self.wanted += change * smoothing
        self.calls_since_report = 0


UsageT = TypeVar("UsageT", bound=CallerUsage)


class SharedLimiter(RateLimiter[KeyT], ABC, Generic[KeyT, UsageT]):
    """One process's side of a distributed rate limit, O(1) per call. Periodically call `build_report` and then
    `apply_peer_reports`, or only `build_report` while the other processes' reports are unavailable.
    """

    is_by_calendar = False
    """Whether the limiter requires Unix time so that all processes agree. If false, any clock works."""

    def __init__(self, quota: int, rate: float) -> None:
        """Creates a limiter. `quota` is a caller's maximum burst, and `rate` the tokens refilled per second."""
        self._quota = quota
        self._rate = rate
        self._shares: dict[KeyT, UsageT] = {}
        self._calls: dict[KeyT, int] = {}
        """The call counts of callers without a quota share, which are reset after one full quota refill period."""
        self._counted_from_s = 0.0
        self._reported_s: float | None = None
        """The time of the last call of `build_report`, or None before the first."""
        self._has_peer_reports = False
        """Whether reports from other processes have been received since the last own report."""

    @abstractmethod
    def _try_acquire(self, key: KeyT, share: UsageT | None, now_s: float) -> RateLimitVerdict: ...

    @abstractmethod
    def _start_shared_limiting(self, key: KeyT, now_s: float) -> UsageT: ...

    @abstractmethod
    def _stop_shared_limiting(self, key: KeyT, share: UsageT, now_s: float) -> None: ...

    @abstractmethod
    def _update_usage(self, key: KeyT, share: UsageT, now_s: float, since_s: float) -> None:
        """Updates `share.filled`, the part of a caller's rate-limit usage that this process has admitted."""

    @abstractmethod
    def _compute_quota_share(self, key: KeyT, share: UsageT, now_s: float, since_s: float) -> None:
        """Computes this process's share of a caller's limit from peer reports. Its own report is `since_s` old."""

    @abstractmethod
    def _fall_back_to_safe_share(self, share: UsageT) -> None:
        """Limits a caller to this process's safe share of the quota, because no peer reports have arrived."""

    def _window_number(self, now_s: float) -> int:
        """Returns the number of the current fixed window, or 0 if the limit does not use fixed windows."""
        return 0

    def try_acquire(self, key: KeyT, now_s: float) -> RateLimitVerdict:
        share = self._shares.get(key)
        if share is not None:
            share.calls_since_report += 1
            return self._try_acquire(key, share, now_s)
        calls = self._calls[key] = self._calls.get(key, 0) + 1
        verdict = self._try_acquire(key, None, now_s)
        if calls >= REPORT_THRESHOLD * self._quota and len(self._shares) < SHARED_CALLERS_MAX:
            self._shares[key] = self._start_shared_limiting(key, now_s)
        return verdict

    def build_report(self, now_s: float, told_max: int = 1000) -> dict[KeyT, UsageReport]:
        """Returns this process's usage report for at most `told_max` callers, those closest to their limits."""
        since_s = now_s - self._reported_s if self._reported_s is not None else 0.0
        self._reported_s = now_s
        if since_s <= 0.0:
            return {}  # There are no rates yet.
        refill_period_s = self._quota / self._rate
        if now_s - self._counted_from_s >= refill_period_s or len(self._calls) > KEYS_MAX:
            self._calls = {}
            self._counted_from_s = now_s
        reports: dict[KeyT, UsageReport] = {}
        window = self._window_number(now_s)
        has_peer_reports, self._has_peer_reports = self._has_peer_reports, False
        for key, share in tuple(self._shares.items()):
            share.update_demand(since_s)
            self._update_usage(key, share, now_s, since_s)
            is_alone = share.others is NO_USAGE
            if not has_peer_reports and not is_alone:
                self._fall_back_to_safe_share(share)
            report = UsageReport(share.filled, share.wanted, window)
            threshold = REPORT_THRESHOLD if is_alone else REPORT_THRESHOLD_MIN
            if self._utilization(report) >= threshold:
                reports[key] = report
            elif is_alone:
                self._stop_shared_limiting(key, share, now_s)
                del self._shares[key]
                self._calls.pop(key, None)
        if len(reports) > told_max:
            return dict(nlargest(told_max, reports.items(), key=lambda item: self._utilization(item[1])))
        return reports

    def apply_peer_reports(self, now_s: float, told: Iterable[Mapping[KeyT, UsageReport]]) -> None:
        """Applies `told`, the latest usage reports of each other process. A process without one counts as gone."""
        self._has_peer_reports = True
        others: dict[KeyT, UsageReport] = {}
        window = self._window_number(now_s)
        for reports in told:
            for key, report in reports.items():
                total = others.get(key, NO_USAGE)
                filled = report.filled if report.window == window else 0.0
                others[key] = UsageReport(total.filled + filled, total.wanted + report.wanted, window)
        for key in others.keys() - self._shares.keys():
            self._shares[key] = self._start_shared_limiting(key, now_s)
        since_s = now_s - self._reported_s if self._reported_s is not None else 0.0
        for key, share in self._shares.items():
            share.previous_reported_demand = share.reported_demand
            share.reported_demand = share.wanted
            was_shared = share.others is not NO_USAGE
            share.others = others.get(key, NO_USAGE)
            if was_shared or share.others is not NO_USAGE:
                self._compute_quota_share(key, share, now_s, since_s)

    def _utilization(self, report: UsageReport) -> float:
        return max(report.filled / self._quota, report.wanted / self._rate)

    def _share_of_free_capacity(self, share: UsageT, free: float) -> float:
        """Returns this process's share of the free capacity: proportional to demand, or 1 if there is enough for all. A
        process without demand also gets 1, or a caller that moves to it would be rejected.
        """
        total_demand = share.wanted + share.others.wanted
        is_scarce = total_demand * PROPAGATION_S > free
        return share.wanted / total_demand if share.wanted and is_scarce else 1.0


class _BucketLease(CallerUsage):
    """The part of a caller's distributed token bucket that this process may use until the next report."""

    def __init__(self, used: float, rate: float, now_s: float) -> None:
        super().__init__(used)
        self.used = used
        """The fill level of the local rate-limit bucket in calls, including capacity leased by other processes."""
        self.at_s = now_s
        self.rate = rate
        """This process's share of the leak rate, in calls per second."""
        self.admitted = 0
        """The number of calls that this process has admitted since its last usage report."""

    def leak(self, now_s: float) -> float:
        self.used = max(0.0, self.used - self.rate * (now_s - self.at_s))
        self.at_s = now_s
        return self.used


class SharedTokenBucketLimiter(SharedLimiter[KeyT, _BucketLease]):
    """Token buckets that several processes share."""

    def __init__(self, quota: int, window_s: float, burst: int, *, is_paced: bool = False) -> None:
        """Creates a limiter of `quota` calls per `window_s` seconds. Raises ValueError for invalid arguments."""
        self._local = TokenBucketLimiter[KeyT](quota, window_s, burst, is_paced=is_paced)
        super().__init__(burst, quota / window_s)
        self._is_paced = is_paced

    def _try_acquire(self, key: KeyT, share: _BucketLease | None, now_s: float) -> RateLimitVerdict:
        if share is None:
            return self._local.try_acquire(key, now_s)
        used = share.leak(now_s)
        left = self._quota - used - 1.0
        if left < -_ROUNDING:
            return RateLimitVerdict(False, -left / self._rate + ROUNDING_S, 0, used / self._rate)
        share.used = used + 1.0
        share.admitted += 1
        wait_s = max(0.0, used - share.others.filled) / share.rate if self._is_paced else 0.0
        return RateLimitVerdict(True, wait_s, int(left + _ROUNDING), share.used / self._rate)

    def _start_shared_limiting(self, key: KeyT, now_s: float) -> _BucketLease:
        return _BucketLease(self._local.used_burst_tokens(key, now_s), self._rate, now_s)

    def _stop_shared_limiting(self, key: KeyT, share: _BucketLease, now_s: float) -> None:
        self._local.set_used_tokens(key, now_s, share.used)

    def _update_usage(self, key: KeyT, share: _BucketLease, now_s: float, since_s: float) -> None:
        share.leak(now_s)
        if share.others is NO_USAGE:
            share.filled = share.used
        else:
            # The bucket leaks proportionally: each process keeps the same fraction of its calls.
            local_calls = share.filled + share.admitted
            # Assume that the other processes have used their part of the leak rate since their reports.
            unreported_calls = (self._rate - share.rate) * since_s
            total_calls = local_calls + share.others.filled + unreported_calls
            if total_calls:
                leaked_fraction = self._rate * since_s / total_calls
                share.filled = local_calls * max(0.0, 1.0 - leaked_fraction)
            else:
                share.filled = 0.0
        share.admitted = 0

    def _compute_quota_share(self, key: KeyT, share: _BucketLease, now_s: float, since_s: float) -> None:
        share.leak(now_s)
        total_demand = share.wanted + share.others.wanted
        if total_demand > self._rate:
            leased_rate = self._rate * share.wanted / total_demand
        else:
            leased_rate = self._rate - share.others.wanted
        share.rate = max(leased_rate, RATE_SHARE_MIN * self._rate)
        free = self._quota - share.filled - share.others.filled
        leased_capacity = free * self._share_of_free_capacity(share, free)
        # Calls admitted since the report are not in `filled` yet.
        growth_since_report = share.admitted - share.rate * since_s
        share.used = max(0.0, self._quota - leased_capacity + growth_since_report)

    def _fall_back_to_safe_share(self, share: _BucketLease) -> None:
        share.rate = self._rate * max(share.safe_quota_fraction, RATE_SHARE_MIN)
