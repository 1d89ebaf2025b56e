"""Rate limiters, a circuit breaker and a retry policy that use the system's clock and randomness by default.

They perform no I/O and never sleep, so blocking code and asyncio code can both use them. They are not thread-safe.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import TracebackType

import msgspec

from net.resilience.breaker import Breaker, BreakerOptions, BreakerState
from net.resilience.rate_limits import FixedWindowLimiter, RateLimitVerdict, SlidingWindowLimiter, TokenBucketLimiter
from net.resilience.retries import Backoff, RetryBudget
from net.resilience.retries import RetryPolicy as BaseRetryPolicy
from runtime import Randomness
from runtime.real import SystemClock, SystemRandomness

__all__ = [
    "Backoff",
    "BreakerOptions",
    "BreakerState",
    "CircuitBreaker",
    "CircuitOpen",
    "FixedWindowLimiter",
    "RateLimitVerdict",
    "RateLimiter",
    "RetryBudget",
    "RetryPolicy",
    "SlidingWindowLimiter",
    "TokenBucketLimiter",
]
_DEFAULT_BACKOFF = Backoff(0.1, 10.0)

# Builds the type information now: msgspec can crash if two threads do so at once.
msgspec.json.Decoder(BreakerOptions)


class RateLimiter:
    """A per-key rate limiter that applies an algorithm with a clock."""

    def __init__(
        self,
        limits: TokenBucketLimiter[Hashable] | FixedWindowLimiter[Hashable] | SlidingWindowLimiter[Hashable],
        *,
        clock: Callable[[], float] = SystemClock.monotonic_s,
    ) -> None:
        """Pass `clock=time.time` to align fixed windows with UTC."""
        self._limits = limits
        self._clock = clock

    def try_acquire(self, key: Hashable = None) -> RateLimitVerdict:
        """Admits and counts a call, or rejects it. The result is true if the call is admitted."""
        return self._limits.try_acquire(key, self._clock())


class CircuitOpen(Exception):
    """The circuit breaker rejected a call without running it."""


class _Guard(AbstractContextManager[None]):
    """A context manager that is not a decorator. On an async function, a decorator would never see a failure."""

    def __init__(self, context: AbstractContextManager[None]) -> None:
        self._context = context

    def __enter__(self) -> None:
        self._context.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._context.__exit__(kind, error, traceback)


class CircuitBreaker:
    """A circuit breaker that guards blocks of code."""

    def __init__(
        self, options: BreakerOptions | None = None, *, clock: Callable[[], float] = SystemClock.monotonic_s
    ) -> None:
        """Raises ValueError if an option is out of range."""
        try:
            options = msgspec.convert(msgspec.structs.asdict(options or BreakerOptions()), BreakerOptions)
        except msgspec.ValidationError as error:
            raise ValueError(f"invalid circuit breaker options: {error}") from None
        self._breaker = Breaker(options, clock())
        self._clock = clock

    @property
    def state(self) -> BreakerState:
        """The current state. An open breaker becomes half-open at the first call after `open_s`."""
        return self._breaker.state

    def guard(self) -> AbstractContextManager[None]:
        """Runs the block, or raises CircuitOpen. An exception counts as a failure; a cancellation is not counted."""
        return _Guard(self._guard())

    @contextmanager
    def _guard(self) -> Iterator[None]:
        permit = self._breaker.admit(self._clock())
        if not permit:
            raise CircuitOpen("the circuit breaker rejected the call after repeated failures; retry later")
        is_failure = None
        try:
            yield
            is_failure = False
        except Exception:
            is_failure = True
            raise
        finally:
            self._breaker.record_outcome(permit, self._clock(), is_failure=is_failure)


class RetryPolicy(BaseRetryPolicy):
    """A retry policy with exponential backoff by default. Callers must report each call with `budget.record_call`."""

    def __init__(
        self,
        *,
        attempts_max: int = 3,
        backoff: Backoff | None = _DEFAULT_BACKOFF,
        budget: RetryBudget | None = None,
        random: Randomness | None = None,
    ) -> None:
        random = random or SystemRandomness()
        budget = budget or RetryBudget()
        super().__init__(random, budget, attempts_max=attempts_max, backoff=backoff)
