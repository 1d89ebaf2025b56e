"""Rolling upgrade of all services under load.

Goal: no acknowledged write is lost, and every service stays available with any mix of old and new members and
dependencies. Users keep their credentials and denials. The old release's CLI, client library and metric names keep
working. Method: the old release starts some services and their dependencies, with users. Under load, each process is
stopped and restarted with the current code. Then the old release's programs run against the cluster.

The services are divided among four clusters, because two slow cores cannot carry all 40 nodes and their workloads.
"""

import json
import re
import shlex
import subprocess
import urllib.request
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from cluster.version import VERSION
from orrery.chaos.plan import Action, stop_nodes
from plugin.local.state import ClusterDirectory
from services.postgres.server.installation import find_installation
from tests.conformance.backup.commands import environment
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.extra_traffic import GatewayTraffic, SqsTraffic
from tests.upgrade.limited_user import ALLOWED, DENIED, LimitedUser
from tests.upgrade.release import Release
from tests.upgrade.rolling_replace import TrafficFactory, replace_nodes
from tests.upgrade.search_data import SearchData

DEFAULT_SERVICES = ("kv", "lock", "registry", "broker", "objects", "cache", "gateway")
SEARCH_AND_DOCUMENTS = ("search", "documents")
OTHER_OPTIONAL_SERVICES = ("telemetry", "scheduler", "tables", "notifications")
STEPS = (
    "kv-1 lock-1 registry-1 broker-1 objects-1 cache-1 gateway-1 telemetry-1 scheduler-1 search-1 documents-1 tables-1 "
    "notifications-1 postgres-1",
    "kv-2 broker-2 objects-2 cache-2 telemetry-2 search-2 documents-2 notifications-2",
    # From here on, some old services depend on fully upgraded ones.
    "kv-3 broker-3 objects-3 cache-3 telemetry-3 search-3 documents-3 scheduler-2 tables-2 postgres-2",
    "registry-2 registry-3 lock-2 gateway-2 scheduler-3 tables-3 notifications-3 postgres-3",
)
"""The nodes that are upgraded together, if the cluster has them."""
REMOVED_METRICS = {
    "orrery_broker_request_seconds",
    "orrery_documents_request_duration_seconds",
    "orrery_objects_s3_request_seconds",
    "orrery_objects_s3_requests_total",
    "orrery_raft_condemned_logs",
    "orrery_search_request_seconds",
    "orrery_search_requests_total",
    "orrery_tables_request_seconds",
}
"""The undocumented aliases that CHANGELOG.md lists."""
UNSERVED_S_MAX = 15.0
EXAMPLES = ("configuration", "discovery", "leader", "one_worker", "seats", "work_queue")
"""Example programs of the old release, which use its client library."""
PROGRAM_S_MAX = 120.0
COMMANDS = ("broker topic list", "objects drives", "gateway routes")
"""Commands that query the processes, not just the state file."""

pytestmark = pytest.mark.timeout(700)


def test_every_service_of_the_release_is_upgraded(release: Release) -> None:
    released = {spec.parent.name for spec in release.root.glob("services/*/spec.py")}
    assert released == {*DEFAULT_SERVICES, *SEARCH_AND_DOCUMENTS, *OTHER_OPTIONAL_SERVICES, "postgres"}


def test_default_services(release: Release, tmp_path: Path) -> None:
    with old_cluster(release, tmp_path, DEFAULT_SERVICES) as (cluster, user):
        extra_traffic: dict[str, TrafficFactory] = {"gateway": GatewayTraffic, "sqs": partial(SqsTraffic, user=user)}
        upgrade(cluster, tmp_path, user, DEFAULT_SERVICES, extra_traffic=extra_traffic)
        for command in COMMANDS:
            cluster.command(*command.split())
        assert_old_examples_work(cluster, release)


def test_search_and_documents(release: Release, tmp_path: Path) -> None:
    with old_cluster(release, tmp_path, SEARCH_AND_DOCUMENTS) as (cluster, user):
        search = SearchData(cluster, environment(tmp_path, release.orrery)["ORRERY_TOKEN"])

        def stop(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
            if "search-2" in nodes:
                search.use_mixed_releases()
            stop_nodes(directory, nodes)

        upgrade(cluster, tmp_path, user, SEARCH_AND_DOCUMENTS, stop=stop)
        search.assert_upgraded()


def test_other_optional_services(release: Release, tmp_path: Path) -> None:
    with old_cluster(release, tmp_path, OTHER_OPTIONAL_SERVICES) as (cluster, user):
        upgrade(cluster, tmp_path, user, OTHER_OPTIONAL_SERVICES)


def test_postgres(release: Release, tmp_path: Path) -> None:
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    with old_cluster(release, tmp_path, ["postgres"]) as (cluster, user):
        upgrade(cluster, tmp_path, user, ["postgres"])


@contextmanager
def old_cluster(release: Release, folder: Path, services: Sequence[str]) -> Iterator[tuple[OrreryCluster, LimitedUser]]:
    """Starts a cluster with the old release, whose CLI it keeps using, and adds a user."""
    names = ",".join(dict.fromkeys(["registry", *services]))
    with closing(OrreryCluster(folder, services=names, options=["--users"], orrery=release.orrery)) as cluster:
        assert set(versions(cluster).values()) == {release.version}, "the old release must run its own code"
        user = LimitedUser(cluster)
        assert_permissions_hold(user)
        yield cluster, user


def upgrade(
    cluster: OrreryCluster,
    folder: Path,
    user: LimitedUser,
    services: Sequence[str],
    *,
    stop: Action = stop_nodes,
    extra_traffic: Mapping[str, TrafficFactory] | None = None,
) -> None:
    """Upgrades all nodes under the workloads of `services`, and asserts what must hold for every service."""
    old_metrics = metric_names(cluster)
    nodes = versions(cluster)
    steps = [(ORRERY, [node for node in step.split() if node in nodes], stop) for step in STEPS]
    outcome = replace_nodes(folder, services, steps, extra_traffic)
    assert outcome.verdict == "yes", outcome
    assert set(outcome.services) == {*services, *(extra_traffic or ())}
    assert all(max(each.unserved_s.values()) < UNSERVED_S_MAX for each in outcome.episodes), outcome.episodes
    assert set(versions(cluster).values()) == {VERSION}
    assert_permissions_hold(user)
    new_metrics = metric_names(cluster)
    for node, names in old_metrics.items():
        assert names - new_metrics[node] <= REMOVED_METRICS, node
    assert_old_status_works(cluster, folder)


def versions(cluster: OrreryCluster) -> dict[str, str]:
    """Returns the version that each node reports."""
    found = {}
    for row in cluster.status():
        with urllib.request.urlopen(f"{row['endpoints']['admin']}/info", timeout=10) as response:
            found[row["node"]] = json.load(response)["version"]
    return found


def assert_permissions_hold(user: LimitedUser) -> None:
    assert {api: results for api, results in user.probe_permissions().items() if results != (ALLOWED, DENIED)} == {}


def metric_names(cluster: OrreryCluster) -> dict[str, set[str]]:
    """Returns the metric names of each node, except for the `_created` timestamps.

    The postgres nodes count as one, because some metrics move with the primary.
    """
    found = defaultdict(set)
    for row in cluster.status():
        with urllib.request.urlopen(f"{row['endpoints']['admin']}/metrics", timeout=10) as response:
            names = re.findall(r"^# TYPE (\S+)", response.read().decode(), re.MULTILINE)
        owner = "postgres" if row["service"] == "postgres" else row["node"]
        found[owner].update(name for name in names if not name.endswith("_created"))
    return found


def assert_old_status_works(cluster: OrreryCluster, folder: Path) -> None:
    """Asserts that the old CLI finds all nodes healthy, and that the current one keeps all its fields."""
    old_rows = cluster.status()
    assert {row["state"] for row in old_rows} == {"running"}, old_rows
    wait_for("all nodes are healthy", lambda: all(row["health"] == "passing" for row in cluster.status()), 60)
    new_rows = json.loads(subprocess.check_output((ORRERY, "status", "--json", "--data-dir", folder)))
    for old, new in zip(old_rows, new_rows, strict=True):
        assert old.keys() <= new.keys()


def assert_old_examples_work(cluster: OrreryCluster, release: Release) -> None:
    lines = re.findall(r"^export (\w+=.*)$", cluster.command("env"), re.MULTILINE)
    exports = dict(shlex.split(line)[0].split("=", 1) for line in lines)
    programs = {
        name: subprocess.Popen(
            (release.python, release.root / "examples" / f"{name}.py"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=release.environment | exports,
        )
        for name in EXAMPLES
    }
    outputs = {name: program.communicate(timeout=PROGRAM_S_MAX)[0] for name, program in programs.items()}
    assert {name: outputs[name] for name, program in programs.items() if program.returncode} == {}
