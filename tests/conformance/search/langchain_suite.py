"""Runs the tests of LangChain's vector stores in their own environment."""

import json
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster

PYTHON = ROOT / "build/langchain/bin/python"


def test_vector_stores(tmp_path):
    if not PYTHON.exists():
        pytest.skip("LangChain is not installed; run `make search-application-tests`")
    command = [PYTHON, "-m", "pytest", "-q", "--noconftest", "-c", "/dev/null", "-p", "no:cacheprovider", "stores.py"]
    with closing(OrreryCluster(tmp_path, services="elasticsearch")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        subprocess.run(command, cwd=Path(__file__).with_name("langchain"), env=variables, check=True)
