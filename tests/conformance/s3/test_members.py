"""boto3's default retries suffice while object store nodes are added, killed and removed."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.conformance.clients import ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.s3.conftest import env_variables

READ_S_MAX = 180
"""Seconds to read each object from each node. Their number grows with the time that the changes take."""

pytestmark = [pytest.mark.rotating, pytest.mark.timeout(300)]


def test_objects_survive_adding_and_removing_nodes(tmp_path: Path) -> None:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path, services="objects")
    known = env_variables(cluster)
    session = subprocess.Popen(
        python_session("tests.conformance.s3.members_session"),
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=known,
    )
    try:
        assert session.stdout is not None
        assert session.stdout.readline() == "works\n"
        cluster.command("add", "objects")
        cluster.command("kill", "objects-3")
        cluster.command("start", "objects-3")
        cluster.command("remove", "objects-2")
        endpoints = {row["node"]: row["endpoints"]["s3"] for row in cluster.status()}
        assert endpoints.keys() == {"objects-1", "objects-3", "objects-4"}
        report = json.loads(session.communicate(" ".join(endpoints.values()) + "\n", timeout=READ_S_MAX)[0])
        assert report["written"] > 10
        assert report["wrong"] == 0
        drives = json.loads(cluster.command("objects", "drives", "--json"))
        assert {drive["node"] for drive in drives if drive["shards"]} == endpoints.keys()
    finally:
        session.kill()
        with session:  # Closes the pipes, and waits.
            pass
        cluster.close()
