"""Mutation tests for the checkers: some seed fails with a safeguard disabled, and passes with it enabled.

Method: see services.kv.simulation.targeted_faults, services.lock.simulation.faults and
services.registry.simulation.scenarios. test_scenarios.py covers the first seeds with all safeguards enabled. The seeds
here come from each service's `proofs.py`; `orrery sim safeguards` finds new ones after a code change has altered the
runs.
"""

import pytest

from lab.sim.safeguards import DETECTING_CHECKERS, find_seed_catching_mutation
from lab.sim.scenario_config import MutationTest
from lab.sim.scenarios import load_mutation_tests
from tests.scenarios.test_scenarios import SEEDS

SEEDS_TO_TRY = 12
"""Number of seeds to try, starting at the known one, because unrelated changes can alter every run."""


@pytest.mark.rotating
@pytest.mark.parametrize("proof", load_mutation_tests(), ids=lambda proof: f"{proof.safeguard}-{proof.scenario}")
def test_seed_fails_only_with_safeguard_disabled(proof: MutationTest) -> None:
    found = find_seed_catching_mutation(proof, range(proof.seed, proof.seed + SEEDS_TO_TRY), proven=SEEDS)
    assert found.checker in DETECTING_CHECKERS, "no seed shows it"
    assert found.passes
