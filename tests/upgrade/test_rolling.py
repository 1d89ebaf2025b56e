"""Rolling upgrade of all services under load.

Goal: no acknowledged write is lost, and every service stays available with any mix of old and new members and
dependencies. Users keep their credentials and denials. The old release's CLI, client library and metric names keep
working. Method: the old release starts a cluster of all its services, with users. Under load, each
process is stopped and restarted with the current code. Then the old release's programs run against the cluster.
"""

import json
import re
import shlex
import subprocess
import urllib.request
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from cluster.version import VERSION
from orrery.chaos.plan import stop_nodes
from orrery.chaos.runner import ChaosOutcome
from plugin.local.state import ClusterDirectory
from services.postgres.server.installation import find_installation
from tests.conformance.backup.commands import environment
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.extra_traffic import GatewayTraffic, SqsTraffic
from tests.upgrade.limited_user import ALLOWED, DENIED, LimitedUser
from tests.upgrade.release import Release
from tests.upgrade.rolling_replace import TrafficFactory, replace_nodes
from tests.upgrade.search_data import SearchData

STEPS = (
    "kv-1 lock-1 registry-1 broker-1 objects-1 cache-1 gateway-1 telemetry-1 scheduler-1 search-1 documents-1 tables-1 "
    "notifications-1 postgres-1",
    "kv-2 broker-2 objects-2 cache-2 telemetry-2 search-2 documents-2 notifications-2",
    # From here on, some old services depend on fully upgraded ones.
    "kv-3 broker-3 objects-3 cache-3 telemetry-3 search-3 documents-3 scheduler-2 tables-2 postgres-2",
    "registry-2 registry-3 lock-2 gateway-2 scheduler-3 tables-3 notifications-3 postgres-3",
)
"""The nodes that are upgraded together. Those of postgres are skipped if it is not installed."""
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

pytestmark = pytest.mark.timeout(1500)  # The first test includes the upgrade of up to 40 processes.


@dataclass(frozen=True)
class Upgraded:
    """A cluster upgraded to the current code. `cluster` still runs the old release's CLI."""

    folder: Path
    cluster: OrreryCluster
    outcome: ChaosOutcome
    series: dict[str, set[str]]
    """The metric names of each node before the upgrade."""
    user: LimitedUser
    search: SearchData


@pytest.fixture(scope="module")
def upgraded(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgraded]:
    folder = tmp_path_factory.mktemp("cluster")
    services = "all,postgres" if has_postgres() else "all"
    cluster = OrreryCluster(folder, services=services, options=["--users"], orrery=release.orrery)
    try:
        old_versions = versions(cluster)
        assert set(old_versions.values()) == {release.version}, "the old release must run its own code"
        user = LimitedUser(cluster)
        assert_permissions_hold(user)
        extra_traffic: dict[str, TrafficFactory] = {"gateway": GatewayTraffic, "sqs": partial(SqsTraffic, user=user)}
        search = SearchData(cluster, environment(folder, release.orrery)["ORRERY_TOKEN"])

        def stop(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
            if "search-2" in nodes:
                search.use_mixed_releases()
            stop_nodes(directory, nodes)

        series = metric_names(cluster)
        steps = [(ORRERY, [node for node in step.split() if node in old_versions], stop) for step in STEPS]
        yield Upgraded(folder, cluster, replace_nodes(folder, steps, extra_traffic), series, user, search)
    finally:
        cluster.close()


def has_postgres() -> bool:
    """Returns whether PostgreSQL is installed."""
    try:
        find_installation()
    except ValueError:
        return False
    return True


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


def test_upgrade_keeps_data_and_availability(upgraded: Upgraded, release: Release) -> None:
    outcome = upgraded.outcome
    assert outcome.verdict == "yes", outcome
    expected = {*release.services, "sqs"}
    if has_postgres():
        expected.add("postgres")
    assert set(outcome.services) == expected
    assert set(versions(upgraded.cluster).values()) == {VERSION}
    assert all(max(each.unserved_s.values()) < UNSERVED_S_MAX for each in outcome.episodes), outcome.episodes


def test_user_keeps_its_credentials_and_denials(upgraded: Upgraded) -> None:
    assert_permissions_hold(upgraded.user)


def test_search_keeps_its_results(upgraded: Upgraded) -> None:
    upgraded.search.assert_upgraded()


def test_no_metric_is_removed(upgraded: Upgraded) -> None:
    now = metric_names(upgraded.cluster)
    for node, series in upgraded.series.items():
        assert series - now[node] <= REMOVED_METRICS, node


def test_old_cli_works_with_upgraded_cluster(upgraded: Upgraded) -> None:
    rows = upgraded.cluster.status()
    assert {row["node"]: row["state"] for row in rows} == dict.fromkeys((row["node"] for row in rows), "running")
    wait_for("all nodes are healthy", lambda: all(row["health"] == "passing" for row in upgraded.cluster.status()), 60)
    for command in COMMANDS:
        upgraded.cluster.command(*command.split())


def test_status_json_keeps_all_old_fields(upgraded: Upgraded) -> None:
    rows = json.loads(subprocess.check_output((ORRERY, "status", "--json", "--data-dir", upgraded.folder)))
    assert [
        missing for old, new in zip(upgraded.cluster.status(), rows, strict=True) if (missing := old.keys() - new)
    ] == []


def test_old_example_programs_still_work(upgraded: Upgraded, release: Release) -> None:
    lines = re.findall(r"^export (\w+=.*)$", upgraded.cluster.command("env"), re.MULTILINE)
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
