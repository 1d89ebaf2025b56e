"""One simulation per service. `make sim` runs all scenarios, with more seeds."""

import pytest

from lab.sim.single_run import run_seed


@pytest.mark.parametrize("scenario", ["kv", "lock", "registry", "broker-queues", "broker-queue-moves", "objects"])
def test_scenario_passes_its_checkers(scenario: str) -> None:
    result = run_seed(scenario, 7)
    assert result.passed, f"{result.failure}\n{result.replay_command}"
