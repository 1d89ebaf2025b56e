"""Standard HTTP clients use the gateway of a real cluster while routes change and servers stop."""

import http.client
import json
import shutil
import subprocess
import threading
from functools import partial
from pathlib import Path

import pytest

from services.gateway.routing.defaults import DEFAULTS
from tests.conformance.clients import clients_skip_reason, python_session, run_session
from tests.conformance.clusters import OrreryCluster, wait_for

CATALOG = "/registry/v1/catalog/services"


def curl(*arguments: str) -> str:
    if shutil.which("curl") is None:
        pytest.skip("curl not found: apt-get install curl")
    done = subprocess.run(["curl", "-sS", "-m", "20", *arguments], capture_output=True, text=True, check=True)
    return done.stdout


def status_of(address: str, path: str) -> int:
    connection = http.client.HTTPConnection(address, timeout=20)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def lists_kv(gateway: str) -> bool:
    return "kv" in json.loads(curl(f"http://{gateway}{CATALOG}"))


def test_curl(cluster: OrreryCluster) -> None:
    for gateway in cluster.gateway_addresses:
        wait_for("kv has registered itself", partial(lists_kv, gateway), 20)
        put = '{"key": "YQ==", "value": "Yg=="}'
        for offer in ("--http1.1", "--http2", "--http1.0"):
            assert "revision" in curl(offer, f"http://{gateway}/kv/v3/kv/put", "-d", put)
        assert "revision" in curl("-H", "Expect: 100-continue", f"http://{gateway}/kv/v3/kv/put", "-d", put)
        refused = curl("--path-as-is", "-w", "%{http_code}", f"http://{gateway}/kv/../registry/v1/catalog/services")
        assert refused.endswith("400")


def test_requests(cluster: OrreryCluster) -> None:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    session = python_session("tests.conformance.proxy.session")
    results = run_session(session, f"http://{cluster.gateway_addresses[0]}")
    assert set(results.values()) == {"ok"}, results


def test_route_reload_is_atomic(cluster: OrreryCluster, routes: Path) -> None:
    gateway = cluster.gateway_addresses[0]
    more = '\n[[routes]]\npath = "/consul/*"\nrewrite = "/*"\nupstream = "registry"\n'
    routes.write_text(DEFAULTS + more)
    wait_for("the new route", lambda: status_of(gateway, "/consul/v1/catalog/services") == 200, 20)
    routes.write_text(DEFAULTS + more.replace("path =", "pth ="))
    line = DEFAULTS.count("\n") + 3
    wait_for(
        "the fault is reported", lambda: f"line {line}: [[routes]] pth" in json.dumps(cluster.info("gateway-1")), 20
    )
    assert status_of(gateway, "/consul/v1/catalog/services") == 200
    routes.write_text(DEFAULTS)  # A gateway does not start with an invalid routes file.


class RequestLoop(threading.Thread):
    """Sends requests in a loop. Fails over to the other gateway if a connection is refused, or is closed before any
    response byte.
    """

    def __init__(self, gateways: list[str]) -> None:
        super().__init__()
        self._gateways = gateways
        self.stopped = threading.Event()
        self.statuses: list[int] = []

    def run(self) -> None:
        at = 0
        connection = None
        while not self.stopped.wait(0.005):  # Leave CPU time for the restarting processes.
            connection = connection or http.client.HTTPConnection(self._gateways[at], timeout=20)
            try:
                connection.request("GET", CATALOG)
                reply = connection.getresponse()
            except ConnectionError:
                at = 1 - at
                connection = None
                continue
            reply.read()
            self.statuses.append(reply.status)
            if reply.will_close:
                connection = None
        if connection is not None:
            connection.close()


def test_no_request_fails_while_servers_and_gateways_restart(cluster: OrreryCluster) -> None:
    gateways = cluster.gateway_addresses
    asking = [RequestLoop(gateways), RequestLoop(gateways), RequestLoop(gateways[::-1]), RequestLoop(gateways[::-1])]
    for each in asking:
        each.start()
    try:
        for node in ("registry-1", "registry-2", "gateway-1", "gateway-2"):
            before = [len(each.statuses) for each in asking]
            cluster.command("stop", node)
            cluster.command("start", node)

            def all_go_on(before: list[int] = before) -> bool:
                return all(len(each.statuses) > count + 10 for each, count in zip(asking, before, strict=True))

            wait_for("requests continue", all_go_on, 20)
    finally:
        for each in asking:
            each.stopped.set()
        for each in asking:
            each.join()
    assert {status for each in asking for status in each.statuses} == {200}


def test_cli_lists_routes_and_upstreams(cluster: OrreryCluster) -> None:
    assert status_of(cluster.gateway_addresses[0], CATALOG) == 200

    def is_counted() -> bool:
        routes = json.loads(cluster.command("gateway", "routes", "--json"))
        return any(int(route["requests"]) for route in routes if route["path"] == "/registry/*")

    wait_for("the request is counted", is_counted, 20)
    servers = json.loads(cluster.command("gateway", "upstreams", "--json"))
    assert {server["gateway"] for server in servers} == {"gateway-1", "gateway-2"}
