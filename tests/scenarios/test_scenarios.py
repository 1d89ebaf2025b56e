"""Every simulator scenario upholds its guarantees for every seed.

Method: see lab.sim.scenarios. `make sim SEEDS=1..4` selects the seeds. test_safeguards.py verifies that the checkers
detect a disabled safeguard.
"""

import os

import pytest

from lab.sim.scenarios import SCENARIOS
from lab.sim.single_run import run_seed

FIRST, LAST = map(int, os.environ.get("SEEDS", "1..4").split(".."))
SEEDS = range(FIRST, LAST + 1)
MARKS = {"objects-placement": pytest.mark.rotating}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("scenario", [pytest.param(name, marks=MARKS.get(name, ())) for name in SCENARIOS])
def test_scenario_passes_its_checkers(scenario: str, seed: int) -> None:
    result = run_seed(scenario, seed)
    assert result.passed, f"{result.failure}\n{result.replay_command}"
    assert result.outcome.messages > 100
