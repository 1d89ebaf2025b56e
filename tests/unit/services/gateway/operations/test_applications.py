"""`orrery gateway apps` against a real cluster."""

import asyncio
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from orrery.main import main
from orrery.testing import Cluster
from tests.unit.free_ports import AUTO_PORT_RANGE
from tests.waiting import until

pytestmark = pytest.mark.slow


class Echo(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path.encode())

    def log_message(self, *arguments):
        pass


@pytest.fixture
def port():
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield str(server.server_port)
        server.shutdown()


def get(url):
    try:
        with urlopen(url, timeout=30) as response:
            return response.read().decode()
    except HTTPError as error:
        with error:
            return error.code


@pytest.mark.parametrize("has_file", [False, True])
def test_one_command_registers_an_application_and_routes_to_it(port, capsys, monkeypatch, tmp_path, has_file):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
    file = tmp_path / "routes.toml"
    file.write_text('[[routes]]\npath = "/shop/admin/*"\nanswer = {status = 403}\n')
    with Cluster("gateway", settings={"gateway.routes_file": file} if has_file else {}) as cluster:
        gateway = cluster.env["ORRERY_GATEWAY_URL"]

        def apps(*words):
            return main(["gateway", "apps", *words, "--json", "--data-dir", cluster.data_dir])

        assert apps("add", "shop", port, "--health", "/healthz") == 0
        row = {"name": "shop", "address": f"127.0.0.1:{port}", "health": "passing", "urls": [f"{gateway}/shop/"]}
        assert json.loads(capsys.readouterr().out) == [row]
        assert get(f"{gateway}/shop/cart?id=1") == "/cart?id=1"
        assert get(f"{gateway}/shop/admin/users") == (403 if has_file else "/admin/users")

        for words, message in (
            (("add", "kv", port), "one of Orrery's services"),
            (("add", "other", port, "--route", "/shop/"), "shop already uses"),
            (("add", "other", port, "--route", "/v3"), "the gateway itself uses"),
            (("add", "other", port, "--route", "nonsense"), "is not a route"),
            (("add", "other", "nowhere"), "neither a port nor"),
            (("add", "other"), "usage"),
            (("remove", "kv"), "there is no application kv"),
        ):
            assert apps(*words) == 2
            assert message in capsys.readouterr().err

        cluster.kill("gateway-1")
        cluster.heal()
        assert get(f"{gateway}/shop/") == "/"
        assert apps("remove", "shop") == 0
        assert json.loads(capsys.readouterr().out) == []
        asyncio.run(until(lambda: get(f"{gateway}/shop/") == 404))
