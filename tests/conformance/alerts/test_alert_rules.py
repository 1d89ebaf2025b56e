"""No shipped alert matches a healthy cluster, and a service that was started and is down raises one.

Method: Debian's Prometheus runs with `deploy/prometheus/local.yml`, changed only in its ports, intervals and
credentials. The test queries the expression of each loaded rule, so it sees an alert that would only be pending.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import urllib3
import yaml

from cluster.spec import CERTIFICATE_VARIABLES
from services.postgres.server.installation import find_installation
from tests.conformance.clusters import ClusterFailed, OrreryCluster, wait_for
from tests.unit.free_ports import free_port

pytestmark = [
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus not found: apt-get install prometheus"),
    pytest.mark.timeout(400),
]

DEPLOYED = Path(__file__).parents[3] / "deploy/prometheus"
DEFAULT_SERVICES = "kv,lock,registry,broker,objects,cache,gateway"
ALL_SERVICES = "all,postgres"
HOST_ALERTS = {"SlowDisk", "BusyProcess", "DiskNearlyFull"}
"""The alerts that correctly report an overloaded or nearly full test machine."""
WAIT_S = 60


class Prometheus:
    """A client of the Prometheus that watches a cluster."""

    def __init__(self, address: str, cluster: OrreryCluster) -> None:
        self._address = address
        self._cluster = cluster

    def _get(self, path: str, **fields: str) -> Any:
        response = urllib3.request("GET", f"http://{self._address}/api/v1/{path}", fields=fields, timeout=30)
        assert response.status == 200, response.data
        return response.json()["data"]

    def is_ready(self) -> bool:
        try:
            return urllib3.request("GET", f"http://{self._address}/-/ready", retries=False, timeout=60).status == 200
        except urllib3.exceptions.HTTPError:
            return False

    def query(self, expression: str) -> list[dict[str, str]]:
        return [series["metric"] for series in self._get("query", query=expression)["result"]]

    def alerts(self) -> dict[str, list[dict[str, str]]]:
        """Returns the labels of the series that each rule matches now, without the rules that match none."""
        (group,) = self._get("rules")["groups"]
        matches = {rule["name"]: self.query(rule["query"]) for rule in group["rules"]}
        return {name: series for name, series in matches.items() if series and name not in HOST_ALERTS}

    def assert_no_alerts(self) -> None:
        nodes = {row["node"] for row in self._cluster.status()}

        def has_rates() -> bool:
            return {labels["node"] for labels in self.query("sum_over_time(up[1m]) >= 3")} == nodes

        wait_for("every node has been scraped three times", has_rates, WAIT_S, every=0.5)
        try:
            wait_for("no alert matches", lambda: not self.alerts(), WAIT_S, every=0.5)
        except ClusterFailed:
            pytest.fail(f"a healthy cluster matches {self.alerts()}")


def write_config(cluster: OrreryCluster, folder: Path) -> Path:
    config = yaml.safe_load((DEPLOYED / "local.yml").read_text())
    config["global"]["scrape_interval"] = "2s"
    (job,) = config["scrape_configs"]
    for discovery, address in zip(job["http_sd_configs"], cluster.registry_addresses, strict=True):
        discovery["url"] = urllib3.util.parse_url(discovery["url"])._replace(port=int(address.split(":")[1])).url
        discovery["refresh_interval"] = "2s"
    variables = json.loads(cluster.command("env", "--json"))
    if "ORRERY_TOKEN" in variables:
        cluster.command("users", "prometheus-token", str(folder / "token"))
        for discovery in job["http_sd_configs"]:
            discovery["authorization"] = {"credentials_file": "token"}
    if CERTIFICATE_VARIABLES[0] in variables:
        files = [variables[name] for name in CERTIFICATE_VARIABLES]
        job["scheme"] = "https"
        job["tls_config"] = dict(zip(("ca_file", "cert_file", "key_file"), files, strict=True))
        for discovery in job["http_sd_configs"]:
            discovery["url"] = discovery["url"].replace("http:", "https:")
            discovery["tls_config"] = job["tls_config"].copy()
    shutil.copy(DEPLOYED / "alerts.yml", folder)
    path = folder / "local.yml"
    path.write_text(yaml.safe_dump(config))
    return path


@contextmanager
def watched_cluster(folder: Path, *options: str) -> Iterator[tuple[OrreryCluster, Prometheus]]:
    """Yields a cluster with the default services, and its Prometheus."""
    cluster = OrreryCluster(folder / "cluster", services=DEFAULT_SERVICES, options=options, later_services=ALL_SERVICES)
    with closing(cluster):
        address = f"127.0.0.1:{free_port()}"
        command = [
            "prometheus",
            f"--config.file={write_config(cluster, folder)}",
            f"--storage.tsdb.path={folder / 'data'}",
            f"--web.listen-address={address}",
        ]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
            try:
                prometheus = Prometheus(address, cluster)
                wait_for("Prometheus is ready", prometheus.is_ready, WAIT_S)
                yield cluster, prometheus
            finally:
                process.kill()


def start_optional_services(cluster: OrreryCluster) -> None:
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    cluster.command("up", "--detach", "--services", ALL_SERVICES)


@pytest.mark.rotating
def test_default_cluster_alerts_only_for_a_service_that_is_down(tmp_path: Path) -> None:
    with watched_cluster(tmp_path) as (cluster, prometheus):
        prometheus.assert_no_alerts()
        # A stopped lock process deregisters, and a stopped member of objects stays registered.
        cluster.command("stop", "lock-1", "lock-2", "objects-1", "objects-2", "objects-3")

        def reports_both() -> bool:
            alerts = prometheus.alerts()
            down = {labels["service"] for labels in alerts.get("ProcessDown", ())}
            away = {labels["upstream"] for labels in alerts.get("UpstreamAway", ())}
            return "objects" in down and away >= {"lock", "objects"}

        wait_for("the stopped services raise alerts", reports_both, WAIT_S, every=0.5)


@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), marks=pytest.mark.rotating),
        ("--profile", "small"),
        pytest.param(("--profile", "small", "--secure", "--users"), marks=pytest.mark.rotating),
    ],
    ids=["standard", "small", "secure"],
)
def test_healthy_cluster_has_no_alert(tmp_path: Path, options: tuple[str, ...]) -> None:
    with watched_cluster(tmp_path, *options) as (cluster, prometheus):
        prometheus.assert_no_alerts()
        start_optional_services(cluster)
        prometheus.assert_no_alerts()
