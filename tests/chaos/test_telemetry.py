"""Operates real telemetry processes under the traffic of `orrery chaos`, whose audit reads every record back."""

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
from tests.chaos.test_backup import command
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, port_offsets
from tests.unit.free_ports import free_block

pytestmark = [pytest.mark.timeout(300), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]
SEAL_OFTEN = ("--set", "telemetry.tsdb.seal_interval_s=1")


def new_run(folder: Path, histories: Path) -> ChaosRun:
    directory = ClusterDirectory(str(folder))
    site = local_cluster_access(directory, directory.require_state(), "operated")
    return ChaosRun(directory, site, ["telemetry"], histories, print)


def test_records_survive_a_crash_member_replacement_and_restore(tmp_path: Path) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    backups = str(tmp_path / "backups")
    with closing(OrreryCluster(old, services="telemetry", options=SEAL_OFTEN)) as cluster:
        run = new_run(old, tmp_path)
        (traffic,) = run.traffic

        def use_cluster(folder: Path) -> None:
            nodes = cluster_nodes(ClusterDirectory(str(folder)).require_state())
            traffic.site.addresses["telemetry"][:] = client_addresses(nodes)["telemetry"]

        async def crash_and_replace_member() -> None:
            await run.inject_and_heal("kill-all", FAULTS["kill-all"], [f"telemetry-{n}" for n in (1, 2, 3)], 0)
            await asyncio.to_thread(cluster.command, "add", "telemetry")
            await asyncio.to_thread(cluster.command, "remove", "telemetry-1")
            use_cluster(old)

        asyncio.run(run.run_under_traffic(crash_and_replace_member))
        cluster.command("backup", backups)
    command("restore", backups, "--data-dir", str(new), "--port-base", str(free_block(port_offsets("telemetry"))))
    try:
        command("up", "--detach", "--data-dir", str(new))
        use_cluster(new)
        asyncio.run(traffic.audit())
    finally:
        command("down", "--data-dir", str(new))
    outcome = run.check_histories()
    assert outcome.verdict == "yes", outcome


def test_a_secure_cluster_with_the_small_profile_keeps_records_across_a_crash(tmp_path: Path) -> None:
    options = ("--secure", "--profile", "small")
    with closing(OrreryCluster(tmp_path / "cluster", services="telemetry", options=options)):
        run = new_run(tmp_path / "cluster", tmp_path)
        asyncio.run(run.run_under_traffic(lambda: run.inject_and_heal("kill", FAULTS["kill"], ["telemetry-1"], 0)))
    outcome = run.check_histories()
    assert outcome.verdict == "yes", outcome
