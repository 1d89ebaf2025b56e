"""An application named `notifications` keeps its requests, also after Orrery's service of that name has started."""

import json
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import urllib3

from tests.conformance.clusters import OrreryCluster, wait_for


class Application(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"application {self.path} {self.headers['authorization']}".encode())


@pytest.fixture
def port():
    with ThreadingHTTPServer(("127.0.0.1", 0), Application) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield str(server.server_port)
        server.shutdown()


def test_an_application_and_a_service_share_a_name(data_dir, port):
    with closing(
        OrreryCluster(
            data_dir, later_services="notifications", services="gateway", options=("--profile", "small", "--users")
        )
    ) as cluster:
        variables = json.loads(cluster.command("env", "--json"))

        def get(path: str) -> str:
            headers = {"authorization": f"Bearer {variables['ORRERY_TOKEN']}"}
            return urllib3.request(
                "GET", variables["ORRERY_GATEWAY_URL"] + path, headers=headers, timeout=60
            ).data.decode()

        cluster.command("gateway", "apps", "add", "notifications", port, "--route", "/v1/notifications")
        cluster.command("gateway", "apps", "add", "postgres", port)
        assert get("/v1/notifications/topics") == "application /topics None"
        assert get("/postgres/7") == "application /7 None"

        cluster.command("up", "--detach", "--services", "notifications")
        wait_for("the service has its paths", lambda: '"topics"' in get("/v1/notifications/topics"), 30)
        for _ in range(10):
            assert json.loads(get("/v1/notifications/topics"))["topics"] == []
            assert get("/v1/notifications/7") == "application /7 None"
        rows = json.loads(cluster.command("gateway", "apps", "--json"))
        assert [row["address"] for row in rows] == [f"127.0.0.1:{port}"] * 2
