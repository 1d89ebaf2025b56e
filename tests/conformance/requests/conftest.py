"""One cluster with all services and users. `ann` has every grant, and `bob` has none."""

import threading
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import orrery_skip_reason
from tests.conformance.requests.cluster import ObservedCluster

ROUTES = """
[upstreams.shop]
addresses = ["127.0.0.1:{port}"]

[[routes]]
path = "/shop/*"
upstream = "shop"
auth = {{users = true, roles = ["staff"]}}
"""


class Shop(BaseHTTPRequestHandler):
    """The application behind the gateway."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(204)
        self.end_headers()


@pytest.fixture(scope="package", autouse=True)
def _require_programs() -> None:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)


@pytest.fixture(scope="package")
def shop_port() -> Iterator[int]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Shop) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, shop_port: int) -> Iterator[ObservedCluster]:
    routes = tmp_path_factory.mktemp("routes") / "routes.toml"
    routes.write_text(ROUTES.format(port=shop_port))
    options = ("--users", "--set", f"gateway.routes_file={routes}")
    with closing(ObservedCluster(tmp_path_factory.mktemp("requests"), options)) as started:
        started.command("users", "roles", "add", "staff")
        started.command("users", "grants", "add", "staff", "*", "*")
        started.command("users", "roles", "add", "anonymous")  # DNS clients have its grants.
        started.command("users", "grants", "add", "anonymous", "registry", "read", "--prefix", "web")
        started.add_user("ann", "--role", "staff")
        started.add_user("bob")
        yield started
