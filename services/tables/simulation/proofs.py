"""For each safeguard, the simulation scenario and seed that fail when the safeguard is disabled."""

from lab.sim.scenario_config import MutationTest

PROOFS: tuple[MutationTest, ...] = ()
