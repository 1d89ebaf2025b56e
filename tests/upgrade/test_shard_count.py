"""A node rejects a shard count other than the one with which release 0.4 wrote its data directory."""

import os
import shutil
import subprocess
from contextlib import closing

import pytest

from plugin.local.state import ClusterDirectory
from tests.conformance.backup.commands import orrery
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.4"

pytestmark = pytest.mark.timeout(600)  # The test may have to build the release.


def assert_rejected(directory, service, number, count):
    command = (ORRERY, "serve", service, "--config", directory.config_path(f"{service}-{number}"))
    environment = os.environ | {f"ORRERY_{service.upper()}__SHARDS": str(count)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0
    assert f"it is {count}, but the data directory was used with 5" in done.stdout + done.stderr


@pytest.mark.parametrize("is_recovered", [False, True])
def test_a_node_exits_with_another_shard_count(tmp_path, is_recovered):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    directory = ClusterDirectory(str(tmp_path))
    options = ("--set", "objects.shards=5", "--set", "broker.shards=5")
    with closing(
        OrreryCluster(tmp_path, services="objects,broker", options=options, orrery=make_release(RELEASE).orrery)
    ):
        pass
    for service in ("objects", "broker"):
        for count in (3, 6):
            assert_rejected(directory, service, 1, count)
    # The surplus groups of a member that was started alone with a higher count have never had a leader.
    command = (make_release(RELEASE).orrery, "serve", "broker", "--config", directory.config_path("broker-2"))
    with subprocess.Popen(command, env=os.environ | {"ORRERY_BROKER__SHARDS": "7"}) as alone:
        try:
            # A shard's directory is created before its group.
            wait_for("group 7 is stored", (directory.data_path("broker-2") / "shards/8").exists, 60)
        finally:
            alone.kill()
    for count in (6, 7):
        assert_rejected(directory, "broker", 2, count)
    try:
        if is_recovered:
            for lost in ("broker-1", "broker-3"):
                shutil.rmtree(directory.data_path(lost))
            orrery("recover", "broker-2", "--yes", "--data-dir", tmp_path)
        else:
            orrery("up", "--detach", "--data-dir", tmp_path)
    finally:
        orrery("down", "--data-dir", tmp_path)
    assert (directory.data_path("broker-1") / "fixed-settings.json").read_text() == '{"broker.shards":5}'
