"""A three-broker cluster for the Kafka client suites."""

from collections.abc import Iterator

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

STABLE_LEADERS = ("--set", "broker.auto_leader_rebalance=false", "--set", "broker.election_ms=3000")
"""Options that prevent preferred leader transfers, and elections while a busy machine delays heartbeats.

Several admin clients return NOT_LEADER_OR_FOLLOWER to the caller instead of retrying, as they do with Kafka.
`test_members.py` and the chaos suite test leader changes.
"""


@pytest.fixture(scope="package")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path_factory.mktemp("brokers"), services="broker", options=STABLE_LEADERS)
    yield cluster
    cluster.close()
