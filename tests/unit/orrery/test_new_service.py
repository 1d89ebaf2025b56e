"""The example in docs/adding-a-service.md is a complete service."""

import asyncio
import os
import re
import sys
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

import cluster.pb.orrery
import services
from cluster.deployment.catalog import (
    SERVICES,
    config_class,
    import_service_module,
    service_class,
    services_with_module,
)
from cluster.pb.orrery.registry.v1 import registry_pb2
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from cluster.service import run as run_service
from lab.checkers.check import check_history
from lab.checkers.history import read_history
from lab.sim.cluster import SimCluster
from net.http import HttpClient, parse_url
from orrery.main import main
from orrery.monitoring.status import collect_status
from orrery.supervision.layout import render_config
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile
from plugin.local.liveness import process_start_time
from plugin.local.nodes import resolve_node
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from plugin.service_api import ServiceApiClient, request_json
from plugin.views import ViewQuery
from runtime import Runtime
from runtime.config import load
from runtime.process import StopSignal
from runtime.real import EventLoopNet, real_runtime
from runtime.sim import SwarmOptions, World, run
from tests.unit.free_ports import free_port
from tests.waiting import until
from tools import proto

PAGE = Path(__file__).parents[3] / "docs/adding-a-service.md"
FILE = re.compile(r"^`([\w/]+\.(?:py|proto))`\n\n((?: {4}.*\n|\n)+)", re.MULTILINE)
"""Matches a file's path and its indented content."""


@pytest.fixture(autouse=True, scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """Makes the example's files importable, adds the service to the catalog, and yields the files by path."""
    page = PAGE.read_text()
    files = {name: textwrap.dedent(code).strip() + "\n" for name, code in FILE.findall(page)}
    root = tmp_path_factory.mktemp("seats")
    for name, code in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(code)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(proto, "SOURCE", root / "proto")
        assert proto.generate(root / "stubs", typed=False) == 0
        patch.setattr(services, "__path__", [*services.__path__, str(root / "services")])
        patch.setattr(cluster.pb.orrery, "__path__", [*cluster.pb.orrery.__path__, str(root / "stubs/orrery")])
        patch.setitem(SERVICES, "seats", import_service_module("seats", "spec").SPEC)
        assert Path(import_service_module("seats", "main").__file__).is_relative_to(root)
        yield files
    for module in [name for name in sys.modules if name.startswith("services.seats")]:
        del sys.modules[module]


def test_example_is_under_100_lines(files: dict[str, str]) -> None:
    assert len(files) == 7
    assert "seats" in services_with_module("operations.traffic")
    assert sum(bool(line.strip()) for code in files.values() for line in code.splitlines()) < 100


async def test_a_process_has_status_metrics_a_command_a_view_and_traffic_for_chaos(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    spec = SERVICES["seats"]
    start = process_start_time(os.getpid()) or ""
    nodes = {"seats-1": NodeState("seats", "running", os.getpid(), start)}
    state = ClusterState("127.0.0.1", free_port() - spec.first_port, "standard", "token", nodes)
    directory = ClusterDirectory(str(tmp_path))
    node = resolve_node(state, "seats-1")
    directory.create()
    directory.save(state)
    config = load(config_class(spec), render_config(directory, state, node).replace("keys_file", "# keys_file"), {})
    stop = StopSignal()
    serving = asyncio.create_task(run_service(service_class(spec), config, stop))
    http = HttpClient(EventLoopNet())
    try:
        async with asyncio.timeout(60):
            while (await asyncio.to_thread(collect_status, directory, state)).rows[0].state != "running":
                await asyncio.sleep(0.05)
            command = ["seats", "--data-dir", str(tmp_path), "--assign", "12A", "ann"]
            assert await asyncio.to_thread(main, command) == 0
            assert capsys.readouterr().out.split() == ["NAME", "GUEST", "12A", "ann"]

            (view,) = import_service_module("seats", "operations.views").VIEWS
            shown = await view.read(ServiceApiClient("seats", directory, http), ViewQuery())
            assert [(row.name, *row.cells) for row in shown.rows] == [("12A", "ann")]

            history = OperationHistoryFile(tmp_path / "history.jsonl")
            site = ClusterAccess(real_runtime(str(tmp_path)), {"seats": [node.address("client")]}, {}, "chaos")
            traffic = import_service_module("seats", "operations.traffic").TRAFFIC(site, history)
            clients = asyncio.gather(*traffic.clients())
            await until(lambda: len(history.acknowledged_ns) > 20)
            traffic.stop()
            await clients
            await traffic.audit()
            await traffic.clean_up()
            history.close()
            assert check_history(traffic.model, read_history(history.path)).answer == "yes"
    finally:
        http.close()
        stop.set("the test is over")
        await serving


async def _scenario(world: World) -> None:
    told = {"registration.enabled": True, "registration.endpoints": ("registry-1:8500",)}
    cluster = SimCluster(world, {"kv": 1, "registry": 1, "seats": 3}, ["client"], {"seats": told})
    cluster.boot_all()

    async def ask(http: HttpClient, process: str, body: object = None) -> Any:
        while True:
            with suppress(OSError):
                return await request_json(http, parse_url(f"http://{process}:7000/v1/seats/12A"), body)
            await asyncio.sleep(0.2)

    async def use(runtime: Runtime) -> None:
        http = HttpClient(runtime.net)
        for number, host in enumerate(cluster.hosts_of_service("seats")):
            await ask(http, host.name, {"guest": f"guest {number}"})
            host.kill()
            for other in cluster.hosts_of_service("seats"):
                if other is not host:
                    assert (await ask(http, other.name))["guest"] == f"guest {number}"
            cluster.boot(host)
        http.close()
        registry = RegistryStub(cluster.channel(runtime, "registry-1"))
        healths: list[int] = []
        while healths != [registry_pb2.PASSING] * 3:
            await asyncio.sleep(0.2)
            with suppress(grpc.aio.AioRpcError):  # The registry rejects calls until it has loaded its catalog.
                answer = await registry.ListInstances(registry_pb2.ListInstancesRequest(service="seats"))
                healths = [endpoint.health for endpoint in answer.endpoints]

    async with asyncio.timeout(120):
        await cluster.clients[0].boot(use)


def test_state_survives_kills_and_all_processes_register() -> None:
    run(1, _scenario, options=SwarmOptions())
