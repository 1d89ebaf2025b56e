"""The request log stays empty while only Orrery's own processes and commands send requests."""

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES
from tests.conformance.clusters import wait_for
from tests.conformance.requests import calls
from tests.conformance.requests.calls import session
from tests.conformance.requests.cluster import WAIT_S, ObservedCluster

pytestmark = [pytest.mark.rotating, pytest.mark.timeout(600)]
OWN_REQUESTS = {
    "the schedule appends a record": ("broker", "grpc", "Topics/Produce"),
    "the mirror reads the topic": ("broker", "kafka", "Fetch"),
    "the mirror writes a file": ("objects", "s3", "PutObject"),
    "the mirror commits": ("tables", "iceberg", "updateTable"),
    "the bucket sends an event": ("broker", "grpc", "Queues/Send"),
}
"""The service, protocol and operation of each step of the background work. The metrics count these requests."""


@pytest.fixture(params=["users", "no-users"])
def busy_cluster(request: pytest.FixtureRequest, data_dir: Path) -> Iterator[ObservedCluster]:
    """A cluster in which a schedule fills a topic, a mirror copies it to a table, and the table's files send events."""
    if request.param == "users":
        yield from _with_background_work(request.getfixturevalue("cluster"))
    else:
        with closing(ObservedCluster(data_dir)) as cluster:
            yield from _with_background_work(cluster)


def _with_background_work(cluster: ObservedCluster) -> Iterator[ObservedCluster]:
    cluster.prepare("broker.sqs", session("create_queue"))
    cluster.command("broker", "topic", "create", "ticks")
    cluster.command("scheduler", "add", "tick", "every 1s", "--topic", "ticks", "--body", "{}")
    cluster.command("tables", "mirror", "ticks", "--interval", "1")
    cluster.prepare("objects.client", session("notify_of_table_files"))
    yield cluster
    cluster.command("scheduler", "delete", "tick")
    cluster.command("tables", "mirror", "stop", "ticks")


def count_own_requests(cluster: ObservedCluster, step: str) -> int:
    service, protocol, operation = OWN_REQUESTS[step]
    return cluster.request_counts(service)[protocol, operation, "ok"]


def load_console_views(cluster: ObservedCluster) -> None:
    for service in SERVICES.keys() - cluster.missing:
        views = f"{cluster.console_url}/api/views/{service}"
        for number in range(len(cluster.get(views).json())):
            view = f"{views}/{number}"
            wait_for(f"{view} loads", lambda view=view: cluster.get(view).status == 200, WAIT_S)


def test_own_traffic_is_not_logged(busy_cluster: ObservedCluster) -> None:
    cluster = busy_cluster
    start_s = time.time()
    cluster.command("requests", "--record", "1h", "--trace")
    before = {step: count_own_requests(cluster, step) for step in OWN_REQUESTS}
    with closing(cluster.get(f"{cluster.console_url}/api/pictures", preload_content=False)) as snapshots:
        assert snapshots.status == 200
        assert snapshots.readline()
        load_console_views(cluster)
        cluster.command("status")
        for step, count in before.items():
            wait_for(step, lambda step=step, count=count: count_own_requests(cluster, step) > count, WAIT_S, every=0.25)
    calls.check_health(cluster.target("lock.client"))  # Only failed health checks are logged.
    calls.inspect_lock(cluster.target("lock.client"))  # This entry shows that the log was recording.
    cluster.command("requests", "--record", "0")
    logged = [entry for entry in cluster.entries() if entry["time"] + entry["duration_s"] >= start_s]
    assert [entry["operation"] for entry in logged] == ["Locks/Inspect"], logged
