"""A session's stream is a request that never finishes, so its changes must be counted separately."""

import pytest

from orrery.testing import Cluster
from orrery_client import LockLost, Locks
from tests.conformance.clock.apis import TIMEOUT_S
from tests.conformance.clusters import CLUSTER_ORRERY, wait_for


def test_a_connected_holder_learns_that_a_reset_has_released_its_lock():
    with Cluster("lock", profile="small", command=CLUSTER_ORRERY) as cluster:
        endpoints = cluster.env["ORRERY_LOCK_ENDPOINTS"]
        with Locks(endpoints, ttl_s=3600) as locks:
            with pytest.raises(LockLost), locks.hold("reports") as lost:  # noqa: PT012 - the end of the hold raises it
                cluster.reset()
                wait_for("the holder is notified", lambda: not lost.is_held, TIMEOUT_S)
            with locks.hold("reports") as grant:
                assert grant.token == lost.token
