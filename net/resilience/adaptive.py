"""An adaptive concurrency limit. Calls beyond a service's capacity queue there, which raises their latency.

| after each `SAMPLES` calls | the limit |
|---|---|
| latency is within `TOLERANCE` of the no-load latency | grows by its square root, if it was reached |
| latency is higher | shrinks proportionally, by at most half, and grows by its square root |
| `PROBE_S` have passed since the last probe | is halved for `SAMPLES` calls, to measure the no-load latency |

The gradient comes from Netflix's concurrency-limits, and the periodic probe from Envoy's "Adaptive Concurrency". An
all-time minimum latency would stay wrong forever once the service changes.
"""

from math import inf, sqrt
from statistics import median

SAMPLES = 50
TOLERANCE = 1.3
PROBE_S = 30.0
LIMIT_MIN = 4


class AdaptiveLimit:
    """An adaptive concurrency limit, amortized O(1) per call. Times are seconds on the same monotonic clock."""

    def __init__(self, limit_max: int) -> None:
        self._limit_max = limit_max
        self.limit = min(limit_max, SAMPLES)
        self._limit_before_probe = 0.0
        """The concurrency limit to restore after probing the no-load latency, or 0 if no probe is running."""
        self._no_load_latency_s = inf
        self._latencies_s: list[float] = []
        self._sample_start_s = -inf
        """The time at which the current latency sample began. Calls that started earlier are ignored."""
        self._is_reached = False
        self._probe_s = -inf

    def record_call(self, began_s: float, now_s: float, running: int) -> None:
        """Records a completed call. `running` is the number of calls in flight, including this one."""
        if began_s < self._sample_start_s:
            return
        self._latencies_s.append(now_s - began_s)
        self._is_reached |= running >= self.limit
        if len(self._latencies_s) >= SAMPLES:
            self._adjust_limit(median(self._latencies_s), now_s)
            self._latencies_s.clear()
            self._sample_start_s = now_s
            self._is_reached = False

    def _adjust_limit(self, took_s: float, now_s: float) -> None:
        limit = float(self.limit)
        if self._limit_before_probe:
            self._no_load_latency_s = took_s
            limit = self._limit_before_probe
            self._limit_before_probe = 0.0
        elif now_s >= self._probe_s:
            self._limit_before_probe, limit = limit, limit / 2
            self._probe_s = now_s + PROBE_S
        else:
            gradient = min(1.0, max(0.5, TOLERANCE * self._no_load_latency_s / took_s)) if took_s else 1.0
            if self._is_reached or gradient < 1.0:
                limit = gradient * limit + sqrt(limit)
        self.limit = int(min(self._limit_max, max(LIMIT_MIN, limit)))
