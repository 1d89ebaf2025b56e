"""The console, the gateway's default routes and telemetry in a cluster with users."""

import json
from functools import partial
from pathlib import Path
from urllib.parse import unquote

import urllib3

from cluster.deployment.variables import CONSOLE_VARIABLE
from cluster.spec import TOKEN_VARIABLE
from cluster.users.replica import FILE
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.users.conftest import AddUser

WAIT_S = 100
send = partial(urllib3.request, timeout=WAIT_S)


def status(url: str, token: str = "", method: str = "GET") -> int:
    headers = {"authorization": f"Bearer {token}"} if token else {}
    return send(method, url, headers=headers).status


def test_console_follows_grants(users_cluster: OrreryCluster, users_env: dict[str, str], add_user: AddUser) -> None:
    url = users_env[CONSOLE_VARIABLE].partition("#")[0].rstrip("/")
    password = add_user("console-ann", "console read,write", "lock read")["password"]
    assert status(f"{url}/api/picture") == status(f"{url}/api/views/lock/0") == 401
    cookie: dict[str, str] = {}

    def log_in() -> bool:
        response = send("POST", f"{url}/api/login", headers=urllib3.make_headers(basic_auth=f"console-ann:{password}"))
        cookie["cookie"] = response.headers.get("set-cookie", "").partition(";")[0]
        return response.status == 200

    wait_for("the login succeeds", log_in, WAIT_S)
    assert b'data-user="console-ann" data-roles="read write"' in send("GET", url, headers=cookie).data
    wait_for("the view loads", lambda: send("GET", f"{url}/api/views/lock/0", headers=cookie).status == 200, WAIT_S)
    for path in ("views/registry/0", "views/objects/0", "logs/kv-1", "services/telemetry/api/v1/query"):
        assert send("GET", f"{url}/api/{path}", headers=cookie).status == 403, path
    assert send("POST", f"{url}/api/actions", json={"command": "heal"}, headers=cookie).status == 403
    users_cluster.command("users", "passwd", "console-ann")
    wait_for("the session ends", lambda: send("GET", f"{url}/api/pages", headers=cookie).status == 401, WAIT_S)


def test_every_console_view_loads(users_cluster: OrreryCluster, users_env: dict[str, str]) -> None:
    url = users_env[CONSOLE_VARIABLE].partition("#")[0].rstrip("/")
    token = users_env[TOKEN_VARIABLE]
    for service in {row["service"] for row in users_cluster.status()}:
        views = f"{url}/api/views/{service}"
        for number in range(len(send("GET", views, headers={"authorization": f"Bearer {token}"}).json())):
            view = f"{views}/{number}"
            wait_for(f"{view} loads", lambda view=view: status(view, token) == 200, WAIT_S)  # type: ignore[misc]


def test_default_routes_pass_on_the_client(users_cluster: OrreryCluster, users_env: dict[str, str]) -> None:
    url = f"http://{users_cluster.gateway_addresses[0]}/registry/v1/agent/self"
    wait_for("the route works", lambda: status(url, users_env[TOKEN_VARIABLE]) == 200, WAIT_S)
    assert status(url) in (401, 403)


def test_telemetry(users_env: dict[str, str]) -> None:
    name, _, value = users_env["OTEL_EXPORTER_OTLP_HEADERS"].partition("=")
    headers = {name: unquote(value)}
    prometheus = users_env["ORRERY_PROMETHEUS_URL"]
    otlp = f"{users_env['OTEL_EXPORTER_OTLP_ENDPOINT']}/v1/traces"
    assert status(otlp, method="POST") == status(f"{prometheus}/api/v1/write", method="POST") == 401
    assert status(f"{prometheus}/api/v1/query?query=up") == 401
    wait_for("OTLP accepts the headers", lambda: send("POST", otlp, json={}, headers=headers).status == 200, WAIT_S)

    def has_scraped() -> bool:
        response = send("GET", f"{prometheus}/api/v1/query", fields={"query": "up == 1"}, headers=headers)
        return response.status == 200 and bool(response.json()["data"]["result"])

    wait_for("an admin port is scraped", has_scraped, WAIT_S)

    def has_own_spans() -> bool:
        send("GET", users_env["AWS_ENDPOINT_URL"], headers={"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"})
        return b"objects" in send("GET", f"{users_env['ORRERY_JAEGER_URL']}/api/services", headers=headers).data

    wait_for("a service has exported spans", has_own_spans, WAIT_S, every=0.5)


def test_saved_users_are_private(users_cluster: OrreryCluster) -> None:
    file = Path(users_cluster.wait_for_role("kv")["data_dir"]) / FILE
    wait_for("the users are saved", file.exists, WAIT_S)
    assert file.stat().st_mode & 0o777 == 0o600


def test_import_of_api_keys_is_repeatable(users_cluster: OrreryCluster) -> None:
    users_cluster.command("gateway", "keys", "add", "shop", "--scope", "orders:read")
    for _ in range(2):
        rows = json.loads(users_cluster.command("users", "import", "--json"))
        assert {"service": "gateway", "name": "key-shop", "result": "imported"} in rows
