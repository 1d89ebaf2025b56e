"""The snapshot API of the admin port."""

import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import pytest
import urllib3

from orrery.testing import Cluster
from tests.conformance.clock.apis import Redis
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.unit.free_ports import AUTO_PORT_RANGE

TIMEOUT_S = 120
CONFIRMED = b'{"yes": true}'


@pytest.fixture(autouse=True)
def port_range(monkeypatch):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)


def call(variables, method, path="", body=None, token="ORRERY_FAULTS_TOKEN"):
    """Sends a request with the token in the variable `token`."""
    tls = ssl.create_default_context(cafile=variables.get("ORRERY_CA_FILE"))
    if "ORRERY_CERTIFICATE_FILE" in variables:
        tls.load_cert_chain(variables["ORRERY_CERTIFICATE_FILE"], variables["ORRERY_KEY_FILE"])
    url = f"{variables['ORRERY_FAULTS_URL']}/snapshots{path}"
    headers = {"authorization": f"Bearer {variables.get(token, 'wrong')}"}
    with urllib3.PoolManager(ssl_context=tls, timeout=TIMEOUT_S, retries=False) as pool:
        return pool.request(method, url, body=body, headers=headers)


def names(variables):
    return [row["name"] for row in call(variables, "GET").json()]


def redis(variables, *command):
    with closing(Redis(variables["REDIS_URL"])) as client:
        return client(*command)


def test_a_temporary_cluster_saves_restores_and_deletes():
    with Cluster(["cache"]) as cluster, closing(Redis(cluster.env["REDIS_URL"])) as client:
        variables = cluster.env
        client("SET", "stock", 5)
        saved = call(variables, "POST", "/seeded")
        assert saved.status == 200, saved.data
        assert saved.json() in call(variables, "GET").json()
        for _ in range(2):
            client("DECR", "stock")
            restored = call(variables, "POST", "/seeded/restore")
            assert restored.status == 200, restored.data
            assert restored.json() == saved.json()
            assert client("GET", "stock") == "5"
        assert "connection" not in restored.headers, "only the first restore runs the command"

        client("DECR", "stock")
        with ThreadPoolExecutor() as workers:
            paths = ["/seeded/restore", "/other", "/seeded/restore", "/seeded/restore"]
            statuses = list(workers.map(lambda path: call(variables, "POST", path).status, paths))
        assert statuses == [200] * len(paths)
        assert client("GET", "stock") == "5"
        assert call(variables, "POST", "/start/restore").status == 200
        assert client("GET", "stock") is None

        assert call(variables, "DELETE", "/other").status == 200
        assert names(variables) == ["seeded", "start"]
        unknown = call(variables, "POST", "/other/restore")
        assert unknown.status == 404
        assert b"it has: seeded, start" in unknown.data
        assert call(variables, "DELETE", "/other").status == 404
        for name in ("--yes", "..%2Fdata", "a%00", "x" * 65):
            assert call(variables, "POST", f"/{name}").status == 400, name
        for body in (b"yes", b'{"yes": 1}', b'{"keep": []}'):
            assert call(variables, "POST", "/seeded/restore", body).status == 400, body
        for method, path in (("GET", ""), ("POST", "/seeded"), ("POST", "/seeded/restore"), ("DELETE", "/seeded")):
            assert call(variables, method, path, token="").status == 403, path


def test_a_replicated_cluster_responds_after_its_nodes_have_restarted(tmp_path):
    with closing(OrreryCluster(tmp_path, services="cache")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        redis(variables, "SET", "stock", 5)
        assert call(variables, "POST", "/seeded").status == 200
        redis(variables, "DECR", "stock")
        assert call(variables, "POST", "/seeded/restore").status == 428
        assert redis(variables, "GET", "stock") == "4"
        pid = cluster.pid("cache-1")
        restored = call(variables, "POST", "/seeded/restore", CONFIRMED)
        assert restored.status == 200, restored.data
        assert redis(variables, "GET", "stock") == "5"
        assert cluster.pid("cache-1") != pid
        assert names(variables) == ["before-restore", "seeded"]

        (tmp_path / "snapshots" / "seeded" / "snapshot.json").write_text("{")
        damaged = call(variables, "POST", "/seeded/restore", CONFIRMED)
        assert damaged.status == 500
        assert b"is damaged" in damaged.data


def test_a_restore_continues_after_its_client_has_disconnected():
    with Cluster(["cache"]) as cluster:
        variables = cluster.env
        redis(variables, "SET", "stock", 5)
        url = urlsplit(variables["ORRERY_FAULTS_URL"])
        head = f"POST /faults/snapshots/start/restore HTTP/1.1\r\nhost: {url.netloc}\r\n"
        head += f"authorization: Bearer {variables['ORRERY_FAULTS_TOKEN']}\r\n\r\n"
        with socket.create_connection((url.hostname, url.port)) as client:
            client.sendall(head.encode())
        wait_for("the key is gone", lambda: redis(variables, "GET", "stock") is None, TIMEOUT_S)


def test_a_cluster_with_users_needs_the_root_token_and_tls_names_the_command(tmp_path):
    with closing(OrreryCluster(tmp_path, options=("--secure", "--users"))) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        assert call(variables, "POST", "/seeded").status == 403
        saved = call(variables, "POST", "/seeded", token="ORRERY_TOKEN")
        assert saved.status == 200, saved.data
        assert call(variables, "POST", "/seeded/restore", CONFIRMED).status == 403
        assert call(variables, "DELETE", "/seeded").status == 403
        refused = call(variables, "POST", "/seeded/restore", CONFIRMED, token="ORRERY_TOKEN")
        assert refused.status == 409
        assert b"orrery snapshot restore seeded" in refused.data


def test_a_node_that_accepts_no_faults_changes_no_snapshots():
    with Cluster(["cache"], settings={"cache.faults.enabled": False}) as cluster:
        refused = call(cluster.env, "POST", "/start/restore")
        assert refused.status == 403
        assert b"[faults] enabled" in refused.data
