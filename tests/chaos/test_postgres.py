"""Three postgres members lose no acknowledged commit when the primary or kv fails. Prints the failover times."""

import json
import os
import time
from contextlib import closing

import pytest

from tests.chaos.postgres_cluster import PostgresCluster, Writer
from tests.conformance.clusters import NODES, wait_for
from tests.conformance.postgres.test_isolation_example import EXPECTED, run_example

FAILOVER_S_MAX = 30.0 if os.environ.get("STRICT") else 50.0
"""The longest time without commits. STRICT=1 needs an otherwise idle machine.

On busy cores, the fault command alone takes seconds to start, and an election in kv restarts the 20-second lease.
"""
OUTAGE_S = 13.0
"""Longer than Patroni's `retry_timeout`, after which a primary without failsafe mode would step down."""


@pytest.mark.timeout(400)
def test_commits_survive_failures_of_the_primary_and_of_kv(tmp_path):
    with closing(PostgresCluster(tmp_path)) as cluster, Writer(cluster).running() as writer:
        # The example's third part needs replicas, and shares this cluster because another would take long to start.
        assert run_example(json.loads(cluster.command("env", "--json"))) == EXPECTED

        primary = "postgres-1"
        errors = writer.errors
        cluster.kill_processes(*NODES)
        writer.seconds_to_commit(time.monotonic() + OUTAGE_S)
        log = tmp_path / "logs" / f"{primary}.log"
        wait_for("Patroni is in failsafe mode", lambda: "failsafe mode is enabled" in log.read_text(), 60)
        writer.seconds_to_commit(time.monotonic())
        assert writer.errors == errors
        cluster.start(*NODES)

        for fault, repair in (("partition", "heal"), ("pause", "resume"), ("kill", "")):
            assert cluster.wait_for_members() == primary
            started_s = time.monotonic()
            cluster.command(fault, primary)
            failover_s = writer.seconds_to_commit(started_s, except_on=primary)
            print(f"{fault}: writes resumed after {failover_s:.1f} s")
            assert failover_s < FAILOVER_S_MAX, fault
            former, primary = primary, writer.primary
            if repair:
                cluster.command(repair, *([former] if fault == "pause" else []))
