"""pyiceberg against real processes with TLS and users."""

import json
import os
import subprocess
import sys
from contextlib import closing

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

pytestmark = [pytest.mark.timeout(600), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]
OPTIONS = ("--profile", "small", "--secure", "--users", "--set", "tables.tables.purge_delay_s=0")


def test_pyiceberg_needs_only_the_variables_of_orrery_env(tmp_path):
    pytest.importorskip("pyiceberg")
    with closing(OrreryCluster(tmp_path, services="tables", options=OPTIONS)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        assert variables["PYICEBERG_CATALOG__DEFAULT__URI"].startswith("https://127.0.0.1:")
        environment = os.environ | variables | {"AWS_EC2_METADATA_DISABLED": "true"}
        subprocess.run(
            [sys.executable, "-m", "tests.conformance.tables.pyiceberg_session"], env=environment, check=True
        )
