"""Runs other projects' DynamoDB test suites against a temporary cluster, and compares their failures with a list."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from xml.etree import ElementTree as ET

from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster

PYTHON = ROOT / "build" / "dynamodb-suites" / "bin" / "python"
PLUGINS = Path(__file__).with_name("plugins")
TEST_S_MAX = 300


def client_environment(cluster: OrreryCluster) -> dict[str, str]:
    """Returns an environment in which AWS clients use only the cluster's keys and addresses."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    environment: dict[str, str] = inherited | json.loads(cluster.command("env", "--json"))
    endpoint = environment["AWS_ENDPOINT_URL_DYNAMODB"]
    if not endpoint.startswith(("http://127.0.0.1:", "https://127.0.0.1:")):
        sys.exit(f"the endpoint {endpoint!r} is not a loopback address")
    files = dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"), os.devnull)
    return environment | files | {"AWS_EC2_METADATA_DISABLED": "true"}


@contextmanager
def temporary_cluster(*options: str) -> Iterator[dict[str, str]]:
    """Starts a cluster with options of `orrery up`, and yields the environment of its clients."""
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(OrreryCluster(Path(folder), services="documents", options=options)) as cluster,
    ):
        yield client_environment(cluster)


def run_pytest(checkout: Path, arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, bool]:
    """Runs tests that may connect only to the cluster. Returns whether each passed, by `MODULE::NAME`."""
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder) / "report.xml"
        options = ["-q", "--tb=line", f"--timeout={TEST_S_MAX}", f"--junitxml={report}", "-c", os.devnull]
        options += ["--rootdir", str(checkout), "-p", "no:cacheprovider", "-p", "endpoint_only", "--disable-warnings"]
        variables = {**environment, "PYTHONPATH": str(PLUGINS), "PYTHONDONTWRITEBYTECODE": "1"}
        subprocess.run([PYTHON, "-m", "pytest", *options, *arguments], cwd=checkout, env=variables, check=False)
        cases = list(ET.parse(report).iter("testcase"))
    failed = [case for case in cases if any(child.tag in ("failure", "error", "skipped") for child in case)]
    return dict.fromkeys(map(_name_of, cases), True) | dict.fromkeys(map(_name_of, failed), False)


def _name_of(case: ET.Element) -> str:
    return f"{case.attrib['classname'].rpartition('.')[2]}::{case.attrib['name']}"


def read_list(path: Path) -> set[str]:
    """Returns the names in a file whose lines have the form `NAME :: REASON`."""
    lines = [line for line in path.read_text().splitlines() if line and not line.startswith("#")]
    if unexplained := [line for line in lines if not line.partition(" :: ")[2]]:
        sys.exit(f"{path.name} gives no reason for {unexplained[0]}")
    return {line.partition(" :: ")[0] for line in lines}


def compare(results: Mapping[str, bool], known_failures: Path, passed_min: int) -> int:
    """Prints the differences from the known failures, and returns the exit status."""
    failed = {name for name, has_passed in results.items() if not has_passed}
    known = read_list(known_failures)
    for name in sorted(failed ^ known):
        print("unexpected failure:" if name in failed else "no longer fails:", name)
    passed = len(results) - len(failed)
    print(f"{passed} of {len(results)} tests passed")
    return int(passed < passed_min or failed != known)
