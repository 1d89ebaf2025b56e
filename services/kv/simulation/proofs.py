"""Mutation tests: for each safeguard, a scenario and seed that fail when it is disabled."""

from lab.sim.scenario_config import MutationTest

PROOFS = (
    MutationTest("vote_once_per_term", "kv-double-vote", 1),
    MutationTest("log_freshness", "kv-stale-candidate", 3),
    MutationTest("persist_before_reply", "kv-darkness", 1),
    MutationTest("commit_own_term_only", "kv-figure-8", 3),
    MutationTest("check_previous_entry", "kv-long-tail", 1),
    MutationTest("confirm_reads", "kv-deposed", 29),
    MutationTest("reads_wait_for_own_term", "kv-last-word", 9),
    MutationTest("recover_before_voting", "kv-wiped-voter", 1),
    MutationTest("session_dedupe", "kv-isolate-leader", 1),
    MutationTest("lease_guard", "kv-leases", 1),
    MutationTest("lease_clock", "kv-lease-clocks", 8),
)
