"""Mutation tests: scenarios and seeds that fail when a safeguard of the registry is disabled."""

from lab.sim.scenario_config import MutationTest

PROOFS = (MutationTest("tombstones", "registry", 24), MutationTest("verifying", "registry", 75))
