"""One cluster for the registry suites: the registry, kv, and the lock service as a registered service."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.clusters import OrreryCluster, orrery_nodes, orrery_skip_reason
from tests.conformance.registry.consul_cluster import ConsulCluster, find_consul
from tests.conformance.registry.programs import Programs

SERVICES = ("kv", "lock", "registry")
PROCESSES = tuple(node.name for service in SERVICES for node in orrery_nodes(0, service))
"""Names of the cluster's processes."""
SYSTEMS = (pytest.param("consul", marks=pytest.mark.rotating), "orrery")
"""The servers for the tests of keys and sessions. A test that also passes with Consul expects Consul's behavior."""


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


@pytest.fixture(scope="package")
def consul_program() -> str:
    program = find_consul()
    if program is None:
        pytest.skip("consul not found: make consul-peer")
    return program


@pytest.fixture(scope="package")
def consul(consul_program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsulCluster]:
    """The reference: one Consul server."""
    with closing(ConsulCluster(consul_program, tmp_path_factory.mktemp("consul"), size=1)) as cluster:
        yield cluster


@pytest.fixture(params=SYSTEMS)
def address(request: pytest.FixtureRequest) -> str:
    """The address of the Consul API under test."""
    if request.param == "consul":
        consul: ConsulCluster = request.getfixturevalue("consul")
        return consul.addresses[0]
    orrery: OrreryCluster = request.getfixturevalue("served")
    return orrery.registry_addresses[0]


@pytest.fixture
def programs(consul_program: str, address: str, tmp_path: Path) -> Programs:
    return Programs(consul_program, address, tmp_path)
