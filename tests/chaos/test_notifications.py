"""Tests real processes of the notifications service. `tests/sim/` has its backups."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from orrery.chaos.plan import FAULTS
from orrery.chaos.run import local_cluster_access
from orrery.chaos.runner import ChaosRun
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason


@pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")
def test_every_message_arrives_after_all_members_and_the_broker_crash(tmp_path: Path) -> None:
    with closing(OrreryCluster(tmp_path / "cluster", services="notifications", options=("--profile", "small"))):
        directory = ClusterDirectory(str(tmp_path / "cluster"))
        state = directory.require_state()
        assert {"notifications", "broker"} <= {*state.services}
        run = ChaosRun(directory, local_cluster_access(directory, state, "crashed"), ["notifications"], tmp_path, print)
        asyncio.run(
            run.run_under_traffic(lambda: run.inject_and_heal("kill-all", FAULTS["kill-all"], ["notifications-1"], 0))
        )
        outcome = run.check_histories()
    assert outcome.verdict == "yes", outcome
