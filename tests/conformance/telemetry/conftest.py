"""One cluster of three telemetry nodes for the suites in this folder. Every test leaves all nodes running."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

NODES = ("telemetry-1", "telemetry-2", "telemetry-3")
ORIGIN = "https://shop.example"
"""The only origin whose pages may use the cluster."""


@pytest.fixture(scope="package")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The cluster's data directory."""
    return tmp_path_factory.mktemp("telemetry")


@pytest.fixture(scope="package")
def cluster(folder: Path) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    options = ("--set", f"telemetry.allowed_origins={ORIGIN}")
    with closing(OrreryCluster(folder, services="telemetry", options=options)) as started:
        yield started


@pytest.fixture(scope="package")
def environment(cluster: OrreryCluster) -> dict[str, str]:
    """The variables that `orrery env` sets."""
    return dict(json.loads(cluster.command("env", "--json")))


def require_prometheus() -> None:
    """Skips the test if Debian's prometheus package is not installed."""
    for program in ("prometheus", "promtool"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} not found: apt-get install prometheus")
