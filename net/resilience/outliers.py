"""Outlier detection: an endpoint that fails more than the others is ejected for a while. No I/O.

It follows Envoy's "Outlier detection". There are two triggers:

- Consecutive failures, which detect a broken process immediately.
- A success rate that is several standard deviations below the mean of all endpoints with enough calls in an interval.
  This detects a process that fails, for example, every third call.

An ejection lasts for the base time multiplied by the endpoint's ejection count, which decreases by one for each
interval without an ejection. Only a fraction of the endpoints may be ejected at once: if most fail, the fault is
probably elsewhere, and the rest would be overloaded.
"""

from enum import StrEnum
from math import sqrt
from typing import Annotated

import msgspec
from msgspec import Meta


class OutlierOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Outlier detection settings. The defaults suit a few processes in one data center."""

    consecutive_failures: Annotated[int, Meta(ge=0)] = 5
    """Consecutive failures that eject an endpoint; 0 disables this trigger."""
    interval_s: Annotated[float, Meta(gt=0)] = 10.0
    """Interval in seconds at which success rates are compared."""
    base_ejection_s: Annotated[float, Meta(gt=0)] = 5.0
    """Duration in seconds of the first ejection. The second consecutive one lasts twice as long."""
    ejection_s_max: Annotated[float, Meta(gt=0)] = 60.0
    """Maximum duration of an ejection in seconds."""
    ejected_share_max: Annotated[float, Meta(ge=0, le=1)] = 0.5
    """Maximum fraction of endpoints that may be ejected. One of several can always be ejected, but never
    the last one.
    """
    success_rate_endpoints_min: Annotated[int, Meta(ge=0)] = 5
    """Minimum endpoints with enough calls before success rates are compared; 0 disables this trigger."""
    success_rate_calls_min: Annotated[int, Meta(ge=1)] = 100
    """Minimum calls per interval for an endpoint's success rate to be compared."""
    success_rate_deviations: Annotated[float, Meta(gt=0)] = 1.9
    """Standard deviations below the mean success rate at which an endpoint is ejected."""


class EjectionReason(StrEnum):
    """The reason why outlier detection ejected an endpoint."""

    CONSECUTIVE = "consecutive_failures"
    SUCCESS_RATE = "success_rate"


class OutlierRecord:
    """The counters of one endpoint. Callers on the hot path may update them directly, as
    `OutlierDetector.record_success` does.
    """

    def __init__(self) -> None:
        self.consecutive = 0
        """Failures since the last success."""
        self.successes = 0
        """The number of successful calls to the endpoint in the current detection interval."""
        self.failures = 0
        """The number of failed calls to the endpoint in the current detection interval."""
        self.multiplier = 0
        """The ejection time multiplier: the number of ejections, minus one for each interval without an ejection."""
        self.ejected_until_s: float | None = None
        """The time in seconds at which the endpoint's ejection ends, or None if it is not ejected."""


class OutlierDetector:
    """Outlier detection for one service. Times are in seconds of one monotonic clock."""

    def __init__(self, options: OutlierOptions, now_s: float) -> None:
        self._options = options
        self._records: dict[str, OutlierRecord] = {}
        self._interval_ends_s = now_s + options.interval_s
        self.ejected = 0
        self.ejections = dict.fromkeys(EjectionReason, 0)
        self.skipped_ejections = 0
        """The number of ejections skipped because too many endpoints were already ejected."""

    def track(self, address: str) -> OutlierRecord:
        return self._records.setdefault(address, OutlierRecord())

    def untrack(self, address: str) -> None:
        record = self._records.pop(address, None)
        if record is not None and record.ejected_until_s is not None:
            self.ejected -= 1

    def record_success(self, record: OutlierRecord) -> None:
        record.successes += 1
        record.consecutive = 0

    def record_failure(self, record: OutlierRecord, now_s: float) -> bool:
        """Counts a failed call. Returns whether the endpoint was ejected for it."""
        record.failures += 1
        record.consecutive += 1
        limit = self._options.consecutive_failures
        return limit > 0 and record.consecutive >= limit and self._eject(record, EjectionReason.CONSECUTIVE, now_s)

    def end_ejection(self, record: OutlierRecord) -> bool:
        """Ends an ejection, possibly early after a successful health check. Returns whether there was one."""
        if record.ejected_until_s is None:
            return False
        record.ejected_until_s = None
        # Probation: one failure ejects it again, and one success clears it. Envoy resets the count instead.
        record.consecutive = max(0, self._options.consecutive_failures - 1)
        self.ejected -= 1
        return True

    def sweep(self, now_s: float) -> bool:
        """Ends expired ejections, and compares success rates if an interval has ended. Returns whether anything
        changed.
        """
        has_changed = False
        for record in self._records.values():
            if record.ejected_until_s is not None and record.ejected_until_s <= now_s:
                has_changed = self.end_ejection(record)
        if now_s >= self._interval_ends_s:
            self._interval_ends_s = now_s + self._options.interval_s
            has_changed |= self._eject_by_success_rate(now_s)
        return has_changed

    def next_sweep_s(self) -> float:
        records = self._records.values()
        ejection_ends_s = [record.ejected_until_s for record in records if record.ejected_until_s is not None]
        return min([self._interval_ends_s, *ejection_ends_s])

    def _eject_by_success_rate(self, now_s: float) -> bool:
        options = self._options
        rates: list[tuple[float, OutlierRecord]] = []
        has_changed = False
        for record in self._records.values():
            calls = record.successes + record.failures
            if record.ejected_until_s is None:
                if calls >= options.success_rate_calls_min:
                    rates.append((record.successes / calls, record))
                record.multiplier = max(0, record.multiplier - 1)
            record.successes = record.failures = 0
        is_enabled = options.success_rate_endpoints_min > 0
        if is_enabled and len(rates) >= options.success_rate_endpoints_min:
            mean = sum(rate for rate, _ in rates) / len(rates)
            deviation = sqrt(sum((rate - mean) ** 2 for rate, _ in rates) / len(rates))
            # The margin ignores differences that are only rounding errors.
            margin = max(options.success_rate_deviations * deviation, 1e-9)
            # Eject the worst first, because the number of ejections is limited.
            rates.sort(key=lambda pair: pair[0])
            for rate, record in rates:
                if rate < mean - margin:
                    has_changed |= self._eject(record, EjectionReason.SUCCESS_RATE, now_s)
        return has_changed

    def _eject(self, record: OutlierRecord, reason: EjectionReason, now_s: float) -> bool:
        if record.ejected_until_s is not None:
            return False
        total = len(self._records)
        allowed = min(total - 1, max(1, int(total * self._options.ejected_share_max)))
        if self.ejected >= allowed:
            self.skipped_ejections += 1
            return False
        record.multiplier += 1
        duration_s = min(self._options.base_ejection_s * record.multiplier, self._options.ejection_s_max)
        record.ejected_until_s = now_s + duration_s
        self.ejected += 1
        self.ejections[reason] += 1
        return True
