"""The compose switch and the Kubernetes component require logins, and their console, backups and Prometheus work."""

import json
import shutil
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import urllib3

from tests.conformance.clusters import wait_for
from tests.deployments.containers import LocalContainers, compose_containers, kubernetes_containers
from tools.compose import FILE

WAIT_S = 240
PROMETHEUS = FILE.parent / "deploy/prometheus"

pytestmark = pytest.mark.timeout(900)


def send(url: str, headers: dict[str, str] | None = None, method: str = "GET") -> urllib3.BaseHTTPResponse:
    """Returns the response, or one with the status 0 if the server does not respond."""
    try:
        return urllib3.request(method, url, headers=headers, timeout=30, retries=False)
    except urllib3.exceptions.HTTPError:
        return urllib3.HTTPResponse(b"null", status=0)


def succeeds(url: str, headers: dict[str, str] | None = None) -> bool:
    return send(url, headers).status == 200


def start_servers(cluster: LocalContainers) -> list[str]:
    """Starts the nodes and the console, waits until the nodes are ready, and returns their names."""
    nodes = [name for name, container in cluster.containers.items() if "serve" in container.arguments]
    for name in (*nodes, "console"):
        cluster.start(name)
    for name in nodes:
        url = f"http://{cluster.hosts[name]}:2381/readyz"
        wait_for(f"{name} is ready", partial(succeeds, url), WAIT_S, 0.5)
    return nodes


def check_logins(cluster: LocalContainers, nodes: list[str]) -> None:
    """Checks that every node and the console reject anonymous clients, and admit a new user."""
    added = cluster.run("kv-1", "users", "add", "admin", "--role", "root", "--json")
    assert added.returncode == 0, added.stderr
    basic = urllib3.make_headers(basic_auth=f"admin:{json.loads(added.stdout)['password']}")
    for name in nodes:
        url = f"http://{cluster.hosts[name]}:2381/settings"
        assert send(url).status == 401, name
        wait_for(f"{name} admits the user", partial(succeeds, url, basic), WAIT_S, 0.5)

    console = f"http://{cluster.hosts['console']}:23980/api"
    cookie = {}

    def log_in() -> bool:
        cookie["cookie"] = send(f"{console}/login", basic, "POST").headers.get("set-cookie", "").partition(";")[0]
        return bool(cookie["cookie"])

    def shows_all_nodes() -> bool:
        picture = send(f"{console}/picture", cookie).data.decode()
        return all(f'"{name}"' in picture for name in nodes)

    wait_for("the console accepts the password", log_in, WAIT_S, 0.5)
    assert send(f"{console}/picture").status == send(f"{console}/views/registry/0").status == 401
    wait_for("the console shows all nodes", shows_all_nodes, WAIT_S, 0.5)
    wait_for("the console reads the registry", partial(succeeds, f"{console}/views/registry/0", cookie), WAIT_S, 0.5)
    status = ("status", "--registry", "registry-1:8500")
    wait_for("commands find the token", lambda: cluster.run("kv-1", *status).returncode == 0, WAIT_S, 0.5)


@pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus not found: apt-get install prometheus")
def test_compose(tmp_path: Path) -> None:
    containers = compose_containers({"KV_PEERS_FOR_USERS": "kv-1:2380,kv-2:2380,kv-3:2380"}, "backup", "watch")
    with closing(LocalContainers(tmp_path, containers)) as cluster:
        assert cluster.run("keys").returncode == 0
        nodes = start_servers(cluster)
        check_logins(cluster, nodes)

        wait_for("the token is written", lambda: cluster.run("prometheus-token").returncode == 0, WAIT_S)
        assert "has a valid token" in cluster.run("prometheus-token").stdout
        shutil.copy(PROMETHEUS / "alerts.yml", tmp_path)
        (tmp_path / "prometheus.yml").write_text(
            cluster.translate("alarms", (PROMETHEUS / "prometheus.yml").read_text())
        )
        config = f"--config.file={tmp_path / 'prometheus.yml'}"
        cluster.start(
            "alarms",
            str(shutil.which("prometheus")),
            config,
            "--storage.tsdb.path=data",
            "--web.listen-address=0.0.0.0:9090",
        )

        def scraped_nodes() -> set[str]:
            response = send(f"http://{cluster.hosts['alarms']}:9090/api/v1/targets")
            targets = response.json()["data"]["activeTargets"] if response.status == 200 else []
            return {each["labels"]["node"] for each in targets if each["health"] == "up"}

        wait_for("Prometheus scrapes all nodes", lambda: scraped_nodes() == {*nodes}, WAIT_S, 0.5)
        bearer = {"authorization": f"Bearer {(tmp_path / 'prometheus-token/token').read_text()}"}
        assert send(f"http://{cluster.hosts['kv-1']}:2381/settings", bearer).status == 403

        arguments = [word for word in containers["backup"].arguments if word not in ("--every", "1h")]
        wait_for("a backup succeeds", lambda: cluster.run("backup", *arguments).returncode == 0, WAIT_S)


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="kubectl not found")
def test_kubernetes(tmp_path: Path) -> None:
    assert "backup" not in kubernetes_containers(tmp_path / "without-backup", {}, "users")
    containers = kubernetes_containers(tmp_path / "files", {"BACKUP_PLACE": "/var/lib/orrery"}, "backup", "users")
    with closing(LocalContainers(tmp_path, containers)) as cluster:
        check_logins(cluster, start_servers(cluster))
        wait_for("a backup succeeds", lambda: cluster.run("backup").returncode == 0, WAIT_S)
