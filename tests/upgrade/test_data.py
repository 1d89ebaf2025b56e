"""The current code reads the previous release's data and snapshots, with every storage engine."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from orrery.chaos.plan import stop_nodes, wipe_nodes
from tests.conformance.clusters import ORRERY, OrreryCluster
from tests.upgrade.release import Release
from tests.upgrade.rolling_replace import Step, replace_nodes

pytestmark = pytest.mark.timeout(700)


def run_upgrade(release: Release, folder: Path, services: str, options: Sequence[str], steps: Sequence[Step]) -> None:
    cluster = OrreryCluster(folder, services=services, options=options, orrery=release.orrery)
    try:
        outcome = replace_nodes(folder, services.split(","), steps)
        assert outcome.verdict == "yes", outcome
    finally:
        cluster.close()


@pytest.mark.rotating
def test_single_node_upgrade_keeps_data(release: Release, tmp_path: Path) -> None:
    options = ("--profile", "small", "--set", "kv.engine=btree")
    steps = [(ORRERY, ["kv-1"], stop_nodes)]
    run_upgrade(release, tmp_path, "kv,objects", options, steps)


@pytest.mark.rotating
def test_members_rebuild_from_the_other_release(release: Release, tmp_path: Path) -> None:
    """A member that lost its disk recovers all data from members of the other release."""
    steps = [
        (ORRERY, ["kv-1", "broker-1"], wipe_nodes),
        (ORRERY, ["kv-2", "broker-2"], stop_nodes),
        (release.orrery, ["kv-3", "broker-3"], wipe_nodes),
    ]
    run_upgrade(release, tmp_path, "kv,broker", ("--set", "kv.engine=lsm"), steps)
