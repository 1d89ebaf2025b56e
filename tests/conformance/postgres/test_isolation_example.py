"""examples/isolation prints what its README shows."""

import os
import subprocess
import sys

from tests.conformance.clients import ROOT

README = (ROOT / "examples/isolation/README.md").read_text()
EXPECTED = [line.removeprefix("    ") for line in README.split("\n\n")[1].splitlines()[1:]]


def run_example(variables: dict[str, str]) -> list[str]:
    command = [sys.executable, "-m", "examples.isolation"]
    environment = os.environ | variables
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_one_server_shows_the_first_two_anomalies(postgres_cluster):
    without_replicas = "  This part needs replicas, which the small profile does not have."
    assert run_example(postgres_cluster.env) == [*EXPECTED[:7], without_replicas]
