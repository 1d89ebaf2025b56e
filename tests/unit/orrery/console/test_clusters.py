"""The console discovers a cluster through its registry, and shows unresponsive processes."""

import asyncio
import json
from pathlib import Path

import pytest

from cluster.deployment.topology import Address
from net.http import Headers, HttpError, HttpServer, Request, Response
from orrery.console.access_control import KEY_HEADER, AccessControl
from orrery.console.clusters import DiscoveredCluster
from orrery.main import main
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.real import EventLoopNet, SystemClock
from tests.unit.free_ports import free_block


def entry(name: str, port: int, meta: dict[str, str]) -> dict[str, object]:
    return {
        "Node": {"Node": name},
        "Service": {"ID": name, "Address": "127.0.0.1", "Port": port, "Meta": meta},
        "Checks": [],
    }


async def test_nodes_are_discovered_and_kept_during_registry_outage(tmp_path: Path) -> None:
    base = free_block()
    # One node has the port layout of `orrery up`; the other has the standard ports, as in a container.
    told = {"kv": [entry("kv-1", base, {})], "broker": [entry("broker-1", 9092, {"admin": f"127.0.0.1:{base + 7}"})]}
    # The current release registers its peer address. An application's instance of the same service name is ignored.
    told["cache"] = [
        entry("cache-1", base + 8, {"peer": "127.0.0.2:7"}),
        entry("redis", 1, {}) | {"Node": {"Node": "db"}},
    ]

    async def answer(request: Request) -> Response:
        return Response(200, json.dumps(told.get(request.path.rpartition("/")[2], [])).encode())

    server = HttpServer(EventLoopNet(), SystemClock(), f"127.0.0.1:{base + 5}", answer)
    await server.start()
    registries = [Address(f"127.0.0.1:{base + 6}"), Address(f"127.0.0.1:{base + 5}")]
    cluster = DiscoveredCluster(registries, ClusterDirectory(str(tmp_path)))
    try:
        kv, broker, cache = await asyncio.to_thread(cluster.nodes)
    finally:
        await server.stop()
    assert (kv.ports["peer"], kv.ports["admin"]) == (base + 1, base + 2)
    assert (broker.ports["peer"], broker.ports["admin"]) == (9093, base + 7)
    assert cache.address("peer") == "127.0.0.2:7"
    assert "relay" not in cache.endpoints
    cluster._last_discovery_s = -1000.0
    assert cluster.nodes() == [kv, broker, cache]
    report = cluster.status_report([kv, broker])
    assert [(row.state, row.pid, row.majority) for row in report.rows] == [("away", None, False)] * 2
    with pytest.raises(OperatorError, match="no registry responds"):
        DiscoveredCluster(registries, ClusterDirectory(str(tmp_path))).nodes()


def test_console_without_key_is_read_only() -> None:
    access = AccessControl(None, is_open=True)
    request = Request("GET", "/", Headers([(KEY_HEADER, "")]), b"", "1.1")
    access.require_read_access(request)
    with pytest.raises(HttpError, match="is read-only"):
        access.require_operator_key(request)


def test_public_listen_address_requires_insecure_flag(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["console", "--registry", "127.0.0.1:1", "--listen", "0.0.0.0:0"]) == 2
    assert "add --insecure" in capsys.readouterr().err
    assert main(["console", "--registry", "here"]) == 2
