"""A gateway in front of failing servers, with the scenario of `python -m bench.gateway_faults`."""

import pytest

from bench.gateway_faults import FAULTS, UNGUARDED, Phase, measure, summarize


@pytest.fixture(scope="module")
def phases() -> dict[str, Phase]:
    return {phase.fault: phase for phase in summarize(measure(rate=60))}


@pytest.mark.parametrize("fault", FAULTS[:4])
def test_one_failing_server_causes_no_failed_requests(phases: dict[str, Phase], fault: str) -> None:
    phase = phases[fault]
    assert (phase.failed, phase.usable_min, phase.usable_after) == (0, 2, 3)
    assert phase.load <= 1.05
    assert not phase.breaker_opened


def test_breaker_opens_when_all_fail_then_closes(phases: dict[str, Phase]) -> None:
    phase = phases["all reply 503"]
    assert phase.breaker_opened
    assert phase.breaker_closed
    assert phase.load < 0.2
    assert phase.failed == phase.sent
    assert phase.failed_after == 0


def test_retry_budget_limits_load_without_breaker(phases: dict[str, Phase]) -> None:
    phase = phases[UNGUARDED]
    assert 1.1 < phase.load <= 1.2  # There are some retries, but few.
    assert phase.failed_after == 0
