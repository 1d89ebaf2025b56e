"""A three-broker cluster for the Kafka client suites."""

from collections.abc import Iterator

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason


@pytest.fixture(scope="package")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path_factory.mktemp("brokers"), services="broker")
    yield cluster
    cluster.close()
