"""A circuit breaker: calls to a failing service are rejected immediately, until a few probes succeed.

| state | admitted calls | event | next state |
|---|---|---|---|
| closed | all | too many failures, consecutive or as a share of the window | open |
| open | none | the first call after `open_s` arrives | half-open |
| half-open | up to `probes` | a probe fails | open |
| half-open | up to `probes` | all probes succeed | closed |

The states follow Nygard, "Release It!", section "Circuit Breaker". As in sony/gobreaker, the outcome of a call admitted
in an earlier state is ignored, so that an old, slow failure does not end the probing.

The sliding window consists of the current `window_s` interval and the overlapping part of the previous one, whose calls
are assumed to be evenly spread. It needs only four counters.

The breaker protects an entire service. `OutlierDetector` ejects individual failing endpoints.
"""

from enum import StrEnum
from typing import Annotated

import msgspec
from msgspec import Meta


class BreakerOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The thresholds and timing of a circuit breaker."""

    consecutive_failures: Annotated[int, Meta(ge=0)] = 20
    """Consecutive failures that open the breaker; 0 disables this trigger."""
    failure_share: Annotated[float, Meta(gt=0)] = 0.5
    """Fraction of failed calls that opens the breaker; a value above 1 disables this trigger."""
    calls_min: Annotated[int, Meta(ge=1)] = 50
    """The minimum number of calls in `window_s` before `failure_share` can open the breaker."""
    window_s: Annotated[float, Meta(gt=0)] = 10.0
    """The length in seconds of the window over which the failure rate is compared with `failure_share`."""
    open_s: Annotated[float, Meta(gt=0)] = 5.0
    """Seconds for which an open breaker rejects all calls."""
    probes: Annotated[int, Meta(ge=1)] = 3
    """The number of trial calls that must succeed in the half-open state before the breaker closes."""


class BreakerState(StrEnum):
    """The state of a circuit breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half_open"


class Breaker:
    """A circuit breaker with O(1) cost per call. All times are in seconds on the same monotonic clock."""

    def __init__(self, options: BreakerOptions, now_s: float) -> None:
        self._options = options
        self._state_change_count = 0
        """The number of state changes. An admitted call receives the current value as its permit."""
        self.open_until_s = now_s
        """Time at which the first probe is allowed, for Retry-After. It is in the past while half-open."""
        self.rejected = 0
        self._enter_state(BreakerState.CLOSED, now_s)

    def _enter_state(self, state: BreakerState, now_s: float) -> None:
        self.state = state
        self._state_change_count += 1
        self._probes_available = self._options.probes
        self._successes_needed = self._options.probes
        self._consecutive_failures = 0
        self._calls = self._failures = 0
        self._previous_calls = self._previous_failures = 0
        self._window_began_s = now_s
        if state is BreakerState.OPEN:
            self.open_until_s = now_s + self._options.open_s

    def admit(self, now_s: float) -> int:
        """Returns a permit that must always be passed to `record_outcome`, or 0 if the call is rejected."""
        if self.state is BreakerState.CLOSED:
            return self._state_change_count
        if self.state is BreakerState.OPEN and now_s >= self.open_until_s:
            self._enter_state(BreakerState.HALF_OPEN, now_s)
        if self.state is BreakerState.OPEN or self._probes_available == 0:
            self.rejected += 1
            return 0
        self._probes_available -= 1
        return self._state_change_count

    def record_outcome(self, permit: int, now_s: float, *, is_failure: bool | None) -> None:
        """Records the outcome of an admitted call. `is_failure` is None if the caller cancelled it.

        To make slow calls open the breaker, report them as failures.
        """
        if permit != self._state_change_count:
            return
        if self.state is BreakerState.HALF_OPEN:
            if is_failure is None:
                self._probes_available += 1
            elif is_failure:
                self._enter_state(BreakerState.OPEN, now_s)
            else:
                self._successes_needed -= 1
                if self._successes_needed == 0:
                    self._enter_state(BreakerState.CLOSED, now_s)
        elif is_failure is not None:
            self._slide_window(now_s)
            self._calls += 1
            if not is_failure:
                self._consecutive_failures = 0
                return
            self._failures += 1
            self._consecutive_failures += 1
            if self._should_open(now_s):
                self._enter_state(BreakerState.OPEN, now_s)

    def _should_open(self, now_s: float) -> bool:
        options = self._options
        if 0 < options.consecutive_failures <= self._consecutive_failures:
            return True
        # The share of the previous interval that still lies in the sliding window.
        overlap = 1.0 - (now_s - self._window_began_s) / options.window_s
        calls = self._calls + overlap * self._previous_calls
        failures = self._failures + overlap * self._previous_failures
        return calls >= options.calls_min and failures >= options.failure_share * calls

    def _slide_window(self, now_s: float) -> None:
        window_s = self._options.window_s
        age_s = now_s - self._window_began_s
        if age_s < window_s:
            return
        if age_s < 2 * window_s:
            self._previous_calls = self._calls
            self._previous_failures = self._failures
        else:
            self._previous_calls = 0
            self._previous_failures = 0
        self._calls = 0
        self._failures = 0
        self._window_began_s = now_s - age_s % window_s
