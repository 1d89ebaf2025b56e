"""In every protocol, a partitioned node returns retryable errors before its clients time out, and they leave it.

The test prints each client's time and first errors.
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


@pytest.mark.timeout(400)
def test_clients_leave_partitioned_nodes(tmp_path):
    if reason := clients_skip_reason():
        pytest.skip(reason)
    if not shutil.which("dig"):
        pytest.skip("dig not found: apt-get install bind9-dnsutils")
    with closing(OrreryCluster(tmp_path, services="all")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        endpoints = {row["node"]: row["endpoints"] for row in cluster.status()}
        with subprocess.Popen(
            [PYTHON, Path(__file__).with_name("partition_clients.py")],
            env={"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as clients:
            try:
                print(json.dumps(endpoints), file=clients.stdin, flush=True)
                assert clients.stdout.readline() == "connected\n"
                cluster.command("partition", ",".join(node for node in endpoints if node.endswith("-1")))
                print("partitioned", file=clients.stdin, flush=True)
                results = json.loads(clients.stdout.readline())
            finally:
                clients.kill()
    for name, result in results.items():
        print(name, result)
    assert results
    assert {name: result["failure"] for name, result in results.items() if result["failure"]} == {}
