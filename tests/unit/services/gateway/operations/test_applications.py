"""`orrery gateway apps` against a real cluster."""

import asyncio
import json
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from orrery.main import main
from orrery.testing import Cluster
from services.gateway.operations import applications
from tests.unit.free_ports import AUTO_PORT_RANGE, free_port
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


@pytest.mark.rotating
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


def test_options_and_static_files(port, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
    (tmp_path / "index.html").write_text("home")
    with Cluster("gateway") as cluster:
        gateway = cluster.env["ORRERY_GATEWAY_URL"]
        root = Path(cluster.data_dir)

        def apps(*words):
            return main(["gateway", "apps", *words, "--json", "--data-dir", cluster.data_dir])

        assert apps("add", "site", "--static", str(tmp_path), "--fallback", "index.html", "--route", "/") == 0
        assert json.loads(capsys.readouterr().out)[0]["address"] == str(tmp_path)
        assert get(f"{gateway}/") == get(f"{gateway}/cart") == "home"
        assert "paths" in json.loads(get(f"{gateway}/registry/openapi.json"))
        assert apps("add", "shop", port, "--keep-prefix", "--buffer", "4") == 0
        assert get(f"{gateway}/shop/cart") == "/shop/cart"
        assert get(Request(f"{gateway}/shop/cart", b"12345")) == 413

        # A restore brings back the registration, but not the link.
        (link,) = (root / "config" / "orrery-sites").iterdir()
        link.unlink()
        assert apps("add", "shop", port, "--keep-prefix", "--buffer", "4", "--route", "/store") == 0
        assert "site has no directory" in capsys.readouterr().err
        assert get(f"{gateway}/") == 404
        assert apps("add", "site", "--static", str(tmp_path), "--fallback", "index.html", "--route", "/") == 0
        assert get(f"{gateway}/") == "home"

        build = tmp_path / "build"
        build.mkdir()
        assert apps("add", "gone", "--static", str(build)) == 0
        build.rmdir()
        assert apps("list") == 0
        assert f"the directory {build} of gone does not exist" in capsys.readouterr().err
        assert apps("remove", "gone") == 0

        (root / "public.txt").write_text("public")
        assert apps("add", "all", "--static", str(root)) == 0
        assert get(f"{gateway}/all/public.txt") == "public"
        (root / "lock").touch()
        (root / "chaos").mkdir()
        (root / "chaos" / "history").touch()
        for path in ("state.json", "lock", "secrets/membership.keys", "config/gateway-1.toml", "chaos/history"):
            assert (root / path).exists()
            assert get(f"{gateway}/all/{path}") == 404

        for words, message in (
            (("add", "shop", "1"), "another instance of shop has --buffer=4 --keep-prefix"),
            (("add", "site", port, "--route", "/"), "another instance of site has"),
            (("add", "other", port, "--buffer", "1M"), "buffer must be a number"),
            (("add", "other", port, "--fallback", "index.html"), "needs --static"),
            (("add", "other", port, "--static", str(tmp_path)), "cannot be combined"),
            (("add", "other", "--static", str(tmp_path / "missing")), "is not a directory"),
            (("add", "other", "--static", str(tmp_path), "--fallback", "dist/index.html"), "is not a file in"),
            (("add", "other", "--static", str(root / "secrets")), "the cluster's own files"),
        ):
            assert apps(*words) == 2
            assert message in capsys.readouterr().err

        assert apps("remove", "site") == apps("remove", "all") == apps("remove", "shop", port) == 0
        assert list((root / "config" / "orrery-sites").iterdir()) == []
        asyncio.run(until(lambda: get(f"{gateway}/cart") == 404))


def test_a_port_alone_finds_a_server_on_the_ipv6_loopback_address():
    try:
        server = socket.create_server(("::1", free_port()), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no ::1")
    with server:
        port = server.getsockname()[1]
        assert applications._choose_address(str(port)) == f"[::1]:{port}"
    assert applications._choose_address(str(port)) == f"127.0.0.1:{port}"
