"""Changes that no finished request shows, and background writes that are no changes."""

import socket
import time

import pytest

from orrery.testing import Cluster
from orrery_client import LockLost, Locks
from tests.conformance.clock.apis import TIMEOUT_S, call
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


@pytest.fixture
def refusing_address():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.mark.parametrize(("job", "is_undone"), [("orrery", False), ("shop", True)])
def test_a_reset_undoes_scrapes_only_if_an_application_was_scraped(job, is_undone, refusing_address):
    def scrape_times_s():
        response = call("GET", f'{cluster.env["ORRERY_PROMETHEUS_URL"]}/api/v1/query?query=up{{job="{job}"}}[1h]')
        return [time_s for series in response["data"]["result"] for time_s, _ in series["values"]]

    settings = {"telemetry.scrape.interval_s": 1}
    if job != "orrery":
        settings["telemetry.scrape.targets"] = f"{job}={refusing_address}"
    with Cluster("telemetry", profile="small", settings=settings, command=CLUSTER_ORRERY) as cluster:
        started_s = time.time()
        wait_for("the target is scraped", lambda: max(scrape_times_s(), default=0) > started_s, TIMEOUT_S)
        scraped_s = max(scrape_times_s())
        cluster.reset()
        assert (scraped_s not in scrape_times_s()) == is_undone
