"""pyiceberg against real processes with TLS and users."""

import json
import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.timeout(600)


def test_pyiceberg_needs_only_the_variables_of_orrery_env(tables_cluster):
    pytest.importorskip("pyiceberg")
    variables = json.loads(tables_cluster.command("env", "--json"))
    assert variables["PYICEBERG_CATALOG__DEFAULT__URI"].startswith("https://127.0.0.1:")
    environment = os.environ | variables | {"AWS_EC2_METADATA_DISABLED": "true"}
    subprocess.run([sys.executable, "-m", "tests.conformance.tables.pyiceberg_session"], env=environment, check=True)
