"""The single addresses of `orrery env` keep working while any one node is down.

The test prints how long each recovery took. STRICT=1 also requires 5 seconds, which needs an otherwise idle machine.
"""

import json
import os
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import PYTHON, clients_skip_reason
from tests.conformance.clusters import OrreryCluster

SERVICES = ("cache", "objects", "registry", "gateway")
RECOVERY_S_MAX = 5.0

pytestmark = pytest.mark.rotating


@pytest.mark.timeout(600)
def test_clients_recover_from_the_loss_of_each_node(tmp_path):
    if reason := clients_skip_reason():
        pytest.skip(reason)
    if not shutil.which("curl") or not shutil.which("dig"):
        pytest.skip("curl or dig not found: apt-get install curl bind9-dnsutils")
    with closing(OrreryCluster(tmp_path, services=",".join(SERVICES))) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        with subprocess.Popen(
            [PYTHON, Path(__file__).with_name("stable_addresses_client.py")],
            env={"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as client:

            def use(service):
                print(service, file=client.stdin, flush=True)
                return float(client.stdout.readline())

            recoveries = {}
            for row in cluster.status():
                node = row["node"]
                users = [row["service"]] if row["service"] in SERVICES else ["gateway"]
                faults = [("kill", "start"), ("pause", "resume")] if node.endswith("-1") else [("kill", "start")]
                for fault, repair in faults:
                    sum(map(use, users))
                    cluster.command(fault, node)
                    recoveries[f"{fault} {node}"] = round(sum(map(use, users)), 2)
                    cluster.command(repair, node)
    print(recoveries)
    assert len(recoveries) == 19
    if os.environ.get("STRICT"):
        assert max(recoveries.values()) < RECOVERY_S_MAX
