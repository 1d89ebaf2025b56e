"""Clusters of the small profile, and AWS clients with chosen credentials."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.conformance.clusters import orrery_skip_reason
from tests.conformance.dev_mode.cluster import AwsCluster

SERVICES = "kv,registry,objects,broker,documents,tables,notifications,gateway"


@pytest.fixture(scope="package", autouse=True)
def _require_orrery() -> None:
    if reason := orrery_skip_reason():
        pytest.skip(reason)


@pytest.fixture(scope="package")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsCluster]:
    """A development cluster that allows one foreign origin and one foreign domain."""
    allowed = ("--set", "dev.allowed_origins=https://*.app.example", "--set", "dev.allowed_hosts=*.tunnel.example")
    with closing(AwsCluster(tmp_path_factory.mktemp("dev"), SERVICES, "--dev", *allowed)) as cluster:
        yield cluster
