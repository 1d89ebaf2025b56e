"""The circuit breaker against a model that records every call, over random histories."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from net.resilience import Breaker, BreakerOptions, BreakerState

OPTIONS = BreakerOptions(
    consecutive_failures=5, failure_share=0.5, calls_min=8, window_s=8.0, open_s=4.0, probes=2
)  # fmt: skip


def state(breaker: Breaker) -> BreakerState:
    """Returns the state through a function, to prevent type checkers from narrowing the attribute."""
    return breaker.state


def fail(breaker: Breaker, times: int, now_s: float) -> None:
    for _ in range(times):
        breaker.record_outcome(breaker.admit(now_s), now_s, is_failure=True)


def test_breaker_opens_probes_and_closes() -> None:
    breaker = Breaker(OPTIONS, 0.0)
    fail(breaker, 5, 1.0)
    assert state(breaker) is BreakerState.OPEN
    assert breaker.open_until_s == 5.0
    assert not breaker.admit(4.9)
    first = breaker.admit(5.0)
    second = breaker.admit(5.0)
    assert first
    assert second
    assert not breaker.admit(5.0)
    assert breaker.rejected == 2
    breaker.record_outcome(first, 5.1, is_failure=False)
    assert state(breaker) is BreakerState.HALF_OPEN
    breaker.record_outcome(second, 5.2, is_failure=False)
    assert state(breaker) is BreakerState.CLOSED


def test_stale_failure_does_not_reopen_half_open_breaker() -> None:
    breaker = Breaker(OPTIONS, 0.0)
    slow = breaker.admit(0.0)
    fail(breaker, 5, 1.0)
    probe = breaker.admit(6.0)
    breaker.record_outcome(slow, 6.1, is_failure=True)
    assert state(breaker) is BreakerState.HALF_OPEN
    breaker.record_outcome(probe, 6.2, is_failure=True)
    assert state(breaker) is BreakerState.OPEN
    assert breaker.open_until_s == 10.2


def test_failure_rate_needs_minimum_calls() -> None:
    breaker = Breaker(OPTIONS, 0.0)
    for number in range(7):
        breaker.record_outcome(breaker.admit(1.0), 1.0, is_failure=number % 4 > 0)
    assert state(breaker) is BreakerState.CLOSED
    breaker.record_outcome(breaker.admit(1.0), 1.0, is_failure=True)
    assert state(breaker) is BreakerState.OPEN


class BreakerModel(RuleBasedStateMachine):
    """Times are eighths of a second, which floats hold exactly."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self.breaker = Breaker(OPTIONS, 0.0)
        self.state = BreakerState.CLOSED
        self.began_s = 0.0
        """The time at which the model entered its current state."""
        self.outcomes: list[tuple[float, bool]] = []
        """Time and failure flag of each call that ended in the current state."""
        self.current: list[int] = []
        """Outstanding permits issued in the current state."""
        self.stale: list[int] = []

    def enter_state(self, state: BreakerState) -> None:
        self.began_s = self.now_s
        self.state = state
        self.outcomes = []
        self.stale += self.current
        self.current = []

    @rule(eighths=st.integers(0, 80))
    def advance_time(self, eighths: int) -> None:
        self.now_s += eighths / 8

    @rule()
    def start_call(self) -> None:
        if self.state is BreakerState.OPEN and self.now_s >= self.began_s + OPTIONS.open_s:
            self.enter_state(BreakerState.HALF_OPEN)
        is_admitted = self.state is BreakerState.CLOSED or (
            self.state is BreakerState.HALF_OPEN and len(self.current) + len(self.outcomes) < OPTIONS.probes
        )
        permit = self.breaker.admit(self.now_s)
        assert bool(permit) == is_admitted
        if permit:
            self.current.append(permit)

    @precondition(lambda self: self.current)
    @rule(is_failure=st.sampled_from([True, True, False, None]), times=st.integers(1, 4))
    def finish_call(self, is_failure: bool | None, times: int) -> None:
        for _ in range(times if self.state is BreakerState.CLOSED else 1):
            self.breaker.record_outcome(self.current[-1], self.now_s, is_failure=is_failure)
            if is_failure is not None:
                self.outcomes.append((self.now_s, is_failure))
            if self.state is BreakerState.HALF_OPEN:
                self.current.pop()
                if is_failure:
                    self.enter_state(BreakerState.OPEN)
                elif len(self.outcomes) == OPTIONS.probes:
                    self.enter_state(BreakerState.CLOSED)
            elif is_failure and self.should_open():
                self.enter_state(BreakerState.OPEN)
                return

    @precondition(lambda self: self.stale)
    @rule(is_failure=st.booleans())
    def finish_stale_call(self, is_failure: bool) -> None:
        self.breaker.record_outcome(self.stale.pop(), self.now_s, is_failure=is_failure)

    def should_open(self) -> bool:
        last = [is_failure for _, is_failure in self.outcomes[-OPTIONS.consecutive_failures :]]
        if len(last) == OPTIONS.consecutive_failures and all(last):
            return True
        stretch, into = divmod(self.now_s - self.began_s, OPTIONS.window_s)
        weights = {stretch: 1.0, stretch - 1: 1.0 - into / OPTIONS.window_s}
        calls = failures = 0.0
        for at_s, is_failure in self.outcomes:
            weight = weights.get((at_s - self.began_s) // OPTIONS.window_s, 0.0)
            calls += weight
            failures += weight * is_failure
        return calls >= OPTIONS.calls_min and failures >= OPTIONS.failure_share * calls

    @invariant()
    def matches_model(self) -> None:
        assert self.breaker.state is self.state


BreakerModel.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestBreakerModel = BreakerModel.TestCase
