"""For each safeguard, the simulation scenario and seed that fail when the safeguard is disabled."""

from lab.sim.scenario_config import MutationTest

PROOFS = (
    MutationTest("commit_before_ack", "telemetry-catch-up", 1),
    MutationTest("metrics_read_barrier", "telemetry-catch-up", 1),
    MutationTest("stale_read_warning", "telemetry", 19),
    MutationTest("block_fencing", "telemetry-sealing", 1),
    MutationTest("resume_frozen_head", "telemetry-sealing", 1),
    MutationTest("keep_unsealed_batches", "telemetry-sealing", 1),
    MutationTest("idempotent_deltas", "telemetry-catch-up", 1),
    MutationTest("rebuild_head", "telemetry-catch-up", 10),
    MutationTest("series_epoch", "telemetry-retention", 1),
)
