"""Mutation tests: for each safeguard, a scenario and seed that fail when the safeguard is disabled."""

from lab.sim.scenario_config import MutationTest

PROOFS = (
    MutationTest("data_first", "objects-darkness", 1),
    MutationTest("block_checksums", "objects-drives", 19),
    MutationTest("atomic_conditions", "objects-contested", 1),
    MutationTest("read_barrier", "objects", 9),
    MutationTest("emptied_first", "objects-members", 1),
    MutationTest("all_shards", "objects-placement", 1),
    MutationTest("node_margin", "objects-full-drive", 1),
    MutationTest("orphan_age", "objects-contested", 5),
    MutationTest("fenced_moves", "objects-moves", 1),
    MutationTest("delivery_first", "objects-events", 1),
)
