"""Replaces a scheduler member and restores a backup under chaos traffic: `make scheduler-operations`."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from orrery.chaos.plan import FAULTS
from orrery.chaos.run import local_cluster_access
from orrery.chaos.runner import ChaosRun
from plugin.chaos.traffic import client_addresses
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from plugin.service_api import request_blocking
from tests.chaos.test_backup import command
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

pytestmark = [pytest.mark.timeout(400), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]


def test_a_secure_cluster_survives_a_crash_member_replacement_and_restore(tmp_path: Path) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    backups = str(tmp_path / "backups")
    with closing(OrreryCluster(old, services="scheduler", options=("--secure", "--users"))) as cluster:
        directory = ClusterDirectory(str(old))
        site = local_cluster_access(directory, directory.require_state(), "operated")
        run = ChaosRun(directory, site, ["scheduler"], tmp_path, print)
        cluster.command("scheduler", "add", "kept", "at 2190-01-01", "--queue", "jobs")

        async def crash_and_replace_member() -> None:
            await run.inject_and_heal("kill-all", FAULTS["kill-all"], [f"scheduler-{n}" for n in (1, 2, 3)], 0)
            await asyncio.to_thread(cluster.command, "add", "scheduler")
            await asyncio.to_thread(cluster.command, "remove", "scheduler-1")
            site.addresses["scheduler"][:] = client_addresses(cluster_nodes(directory.require_state()))["scheduler"]

        asyncio.run(run.run_under_traffic(crash_and_replace_member))
        cluster.command("backup", backups)
    outcome = run.check_histories()
    assert outcome.verdict == "yes", outcome
    command("restore", backups, "--data-dir", str(new))
    try:
        command("up", "--detach", "--data-dir", str(new))
        kept = request_blocking("scheduler", str(new), "/v1/scheduler/schedules/kept")
    finally:
        command("down", "--data-dir", str(new))
    assert kept["next_run_time"] == "2190-01-01T00:00:00Z"
