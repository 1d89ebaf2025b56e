"""Retry policies: whether and when to retry a failed call, and how much load retries may add. No I/O and no clock.

| after a failed attempt | result |
|---|---|
| it was the last of `attempts_max` | the call fails |
| the deadline comes before the backoff ends | the call fails |
| the budget is empty | the call fails, and `budget.exhausted` counts it |
| otherwise | a token is taken, and the call is retried after a backoff |

The caller must decide whether a call is *safe* to retry: it was definitely not executed, or it is idempotent.
"""

from dataclasses import dataclass
from math import inf
from typing import Literal

from runtime import Randomness

_EXPONENT_MAX = 64
"""The maximum exponent of the backoff factor, which keeps the delay finite during long outages."""


BackoffGrowth = Literal["constant", "linear", "exponential", "decorrelated"]


@dataclass(frozen=True, slots=True)
class Backoff:
    """Backoff with jitter, so that clients that failed together do not retry together (Brooker, "Exponential Backoff
    And Jitter", AWS Architecture Blog 2015).

    | `growth` | maximum delay |
    |---|---|
    | `constant` | `base_delay_s` |
    | `linear` | `base_delay_s` per consecutive failure |
    | `exponential` | `factor` times the previous maximum |
    | `decorrelated` | three times the previous actual delay; the delay is at least `base_delay_s` |
    """

    base_delay_s: float
    """The upper bound of the first delay in seconds; with `decorrelated`, the lower bound of all delays."""
    delay_s_max: float
    factor: float = 2.0
    jitter: float = 0.5
    """The random fraction of a delay: 0 for none, 0.5 for "equal jitter", 1 for "full jitter". `decorrelated` ignores
    it.
    """
    growth: BackoffGrowth = "exponential"

    def delay_s(self, failures: int, random: Randomness, previous_delay_s: float = 0.0) -> float:
        """Returns the delay after a failure that followed `failures` consecutive earlier ones.

        `previous_delay_s` is the previous delay, which only `decorrelated` uses.
        """
        if self.growth == "decorrelated":
            spread_s = 3.0 * max(previous_delay_s, self.base_delay_s) - self.base_delay_s
            return min(self.delay_s_max, self.base_delay_s + spread_s * random.random())
        full_s = self.base_delay_s
        if self.growth == "linear":
            full_s *= failures + 1
        elif self.growth == "exponential":
            full_s *= self.factor ** min(failures, _EXPONENT_MAX)
        return min(self.delay_s_max, full_s) * (1.0 - self.jitter * random.random())


class RetryBudget:
    """Limits the load that retries add to a failing service. O(1), without a clock.

    It is a token bucket: each call adds a fraction of a token, and each retry takes one. This allows `ratio` retries
    per call in the long run, and `reserve` in a burst. It is Finagle's RetryBudget without the time window; the reserve
    serves processes that make few calls.
    """

    def __init__(self, ratio: float = 0.2, reserve: float = 20.0) -> None:
        """Creates a budget. Raises ValueError unless 0 <= ratio <= 1 and reserve >= 1."""
        if not 0.0 <= ratio <= 1.0 or reserve < 1.0:
            raise ValueError("a retry budget needs a ratio of 0..1 and a reserve of 1 or more")
        self._ratio = ratio
        self._reserve = reserve
        self.tokens = reserve
        self.exhausted = 0

    def record_call(self) -> None:
        if self.tokens < self._reserve:
            self.tokens = min(self._reserve, self.tokens + self._ratio)

    def try_withdraw(self, overdraft: float = 0.0) -> bool:
        """Takes a retry token, and returns whether one was available. `overdraft` allows a token debt."""
        if self.tokens + overdraft < 1.0:
            self.exhausted += 1
            return False
        self.tokens -= 1.0
        return True


class RetryPolicy:
    """The retry policy for one service. Callers must report each call with `budget.record_call`."""

    def __init__(
        self, random: Randomness, budget: RetryBudget, *, attempts_max: int = 3, backoff: Backoff | None = None
    ) -> None:
        """Creates a policy. Without `backoff`, retries are immediate, which suits retries on another endpoint."""
        self.budget = budget
        self._random = random
        self._attempts_max = attempts_max
        self._backoff = backoff

    def retry_delay_s(
        self, attempts: int, remaining_s: float | None = None, previous_delay_s: float = 0.0
    ) -> float | None:
        """Returns the delay before retrying a call that has failed `attempts` times, or None to give up.

        `remaining_s` is the time until the call's deadline, or None if it has none.
        `previous_delay_s` is the call's previous delay.
        """
        if attempts >= self._attempts_max:
            return None
        delay_s = 0.0 if self._backoff is None else self._backoff.delay_s(attempts - 1, self._random, previous_delay_s)
        if remaining_s is None:
            remaining_s = inf
        if delay_s >= remaining_s:
            return None
        if not self.budget.try_withdraw():
            return None
        return delay_s
