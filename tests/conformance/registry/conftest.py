"""One cluster for the registry suites: the registry, kv, and the lock service as a registered service."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.clusters import OrreryCluster, orrery_nodes, orrery_skip_reason

SERVICES = ("kv", "lock", "registry")
PROCESSES = tuple(node.name for service in SERVICES for node in orrery_nodes(0, service))
"""Names of the cluster's processes."""


@pytest.fixture(scope="package")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path_factory.mktemp("registry"), services=",".join(SERVICES))
    try:
        yield cluster
    finally:
        cluster.close()


@pytest.fixture(scope="package")
def go_clients() -> str:
    """The path of a program built on the Go clients; see `go/main.go`."""
    program = BUILD_DIR / "go-clients"
    build_or_skip("go", "build", "-o", str(program), ".", folder=Path(__file__).parent / "go")
    return str(program)
