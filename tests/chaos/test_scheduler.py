"""Tests real scheduler processes with users. `scheduler_operations_suite.py` has the slower member and backup tests."""

import asyncio
import json
import time
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest
import urllib3

from cluster.spec import AWS_REGION
from net.s3.signature import Credentials, signing_headers
from orrery.chaos.plan import FAULTS
from orrery.chaos.run import local_cluster_access
from orrery.chaos.runner import ChaosRun
from plugin.chaos.traffic import ClusterAccess
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for

pytestmark = [pytest.mark.timeout(400), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]
WAIT_S_MAX = 100
SchedulerCluster = tuple[OrreryCluster, ClusterDirectory, ClusterAccess]


@pytest.fixture(scope="module")
def scheduler(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SchedulerCluster]:
    folder = tmp_path_factory.mktemp("scheduler")
    with closing(OrreryCluster(folder, services="scheduler", options=("--users", "--profile", "small"))) as cluster:
        directory = ClusterDirectory(str(folder))
        yield cluster, directory, local_cluster_access(directory, directory.require_state(), "operated")


def test_both_apis_deny_a_user_without_a_grant(scheduler: SchedulerCluster) -> None:
    cluster, _, site = scheduler
    cluster.command("users", "roles", "add", "viewer")
    cluster.command("users", "grants", "add", "viewer", "scheduler", "read", "--prefix", "own-")
    user = json.loads(cluster.command("users", "add", "ann", "--role", "viewer", "--json"))
    credentials = Credentials(user["access_key_id"], user["secret_access_key"])

    def native_status(method: str, name: str) -> int:
        url = f"http://{site.addresses['scheduler'][0]}/v1/scheduler/schedules/{name}"
        headers = urllib3.make_headers(basic_auth=f"ann:{user['password']}")
        return urllib3.request(method, url, headers=headers, timeout=WAIT_S_MAX).status

    def eventbridge_status(method: str, name: str) -> int:
        host = site.addresses["scheduler.eventbridge"][0]
        path = f"/schedules/{name}"
        signed = {"host": host, "x-amz-content-sha256": sha256().hexdigest()}
        headers = signing_headers(credentials, AWS_REGION, method, path, {}, signed, time.time(), service="scheduler")
        return urllib3.request(method, f"http://{host}{path}", headers=headers, timeout=WAIT_S_MAX).status

    for status in (native_status, eventbridge_status):
        wait_for("the user may look up a granted name", lambda call=status: call("GET", "own-1") == 404, WAIT_S_MAX)
        assert (status("GET", "other"), status("DELETE", "other"), status("DELETE", "own-1")) == (403, 403, 403)


def test_every_due_run_is_delivered_after_all_members_crash(scheduler: SchedulerCluster, tmp_path: Path) -> None:
    _, directory, site = scheduler
    run = ChaosRun(directory, site, ["scheduler"], tmp_path, print)
    members = [name for name, node in directory.require_state().nodes.items() if node.service == "scheduler"]
    asyncio.run(run.run_under_traffic(lambda: run.inject_and_heal("kill-all", FAULTS["kill-all"], members, 0)))
    outcome = run.check_histories()
    assert outcome.verdict == "yes", outcome
