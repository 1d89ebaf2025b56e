"""Optional services, shown with one that this test defines."""

import json
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.topology import PORTS_PER_NODE
from cluster.spec import OPTIONAL_PORTS, EnvironmentVariable, ServiceSpec
from orrery.main import main
from tests.unit.free_ports import free_block
from tools.compose import compose_file
from tools.kubernetes import kubernetes_files

SOURCE = """
import msgspec
from cluster.service import Service, ServiceConfig

class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    listen: str = "127.0.0.1:7070"
    advertise: str = ""
    kv: tuple[str, ...] = ()

class Config(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    echo: Section = Section()

    @property
    def endpoints(self):
        return {"echo": self.echo.listen}

class Echo(Service):
    name = "echo"
"""
SPEC = ServiceSpec(
    name="echo",
    service="optional_echo:Echo",
    config="optional_echo:Config",
    processes=2,
    first_port=OPTIONAL_PORTS.start,
    standard_port=7070,
    endpoints={"echo": ""},
    needs={"echo.kv": ("kv", "client")},
    environment=(EnvironmentVariable("ECHO_ADDRESS", "echo", takes_all=False),),
    is_optional=True,
    extra_modules=("optional_echo",),
)


@pytest.fixture
def echo(tmp_path, monkeypatch):
    (tmp_path / "optional_echo.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(SERVICES, "echo", SPEC)
    return SPEC


def test_optional_service_starts_only_on_request(echo, cluster, monkeypatch):
    # A smaller catalog, whose ports lie within the block that the test owns.
    catalog = {"kv": SERVICES["kv"], "echo": replace(echo, first_port=50)}
    monkeypatch.setitem(SERVICES, "echo", catalog["echo"])
    monkeypatch.setattr("cluster.deployment.catalog.SERVICES", catalog)
    monkeypatch.setattr("orrery.supervision.layout.SERVICES", catalog)
    assert cluster.run("up", "--detach", "--port-base", str(cluster.base)) == 0
    assert cluster.directory.require_state().services == ["kv"]
    before = cluster.pid("kv-1")
    assert cluster.up("--services", "all") == 0
    assert list(cluster.directory.require_state().nodes)[-2:] == ["echo-1", "echo-2"]
    assert cluster.pid("kv-1") == before


def test_optional_service_joins_running_small_cluster(echo, tmp_path, capsys, monkeypatch):
    monkeypatch.setitem(SERVICES, "echo", replace(echo, first_port=50))
    where = ("--data-dir", str(tmp_path / "cluster"))
    try:
        assert (
            main(["up", "--detach", "--services", "kv", "--profile", "small", "--port-base", str(free_block()), *where])
            == 0
        )
        assert main(["up", "--detach", "--services", "echo", *where]) == 0
        capsys.readouterr()
        assert main(["status", "--json", *where]) == 0
        rows = json.loads(capsys.readouterr().out)
        assert [(row["node"], row["state"]) for row in rows] == [("kv-1", "running"), ("echo-1", "running")]
        assert rows[0]["pid"] == rows[1]["pid"]
        assert main(["env", "--json", *where]) == 0
        assert json.loads(capsys.readouterr().out)["ECHO_ADDRESS"] == rows[1]["endpoints"]["echo"]
    finally:
        main(["down", *where])


def test_a_missing_extra_is_one_line_with_the_install_command(echo, cluster, capsys, monkeypatch):
    monkeypatch.setitem(SERVICES, "echo", replace(echo, extra_modules=("absent_library.part",)))
    assert cluster.up("--services", "echo") == 1
    assert main(["serve", "echo"]) == 2
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 2
    assert all('pip install ".[echo]"' in line for line in lines)
    assert cluster.directory.load() is None
    assert cluster.up("--profile", "small") == 0


def test_compose_has_a_profile_and_kubernetes_a_component(echo):
    compose = compose_file()
    files = kubernetes_files()
    containers = {block.partition(":")[0].strip(): block for block in compose.split("\n\n")}
    for name in ("echo-1", "echo-2", "echo-addresses"):
        assert 'profiles: ["echo", "all"]' in containers[name]
    assert compose.count('profiles: ["echo"') == 3
    assert "echo" not in files["kustomization.yaml"]
    assert "kind: Component" in files["echo/kustomization.yaml"]
    assert "kind: StatefulSet" in files["echo/echo.yaml"]


def test_every_optional_service_has_its_ports_and_its_extra(echo):
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    assert default_services() == ["kv", "lock", "registry", "broker", "objects", "cache", "gateway"]
    for spec in (spec for spec in SERVICES.values() if spec.is_optional):
        assert spec.first_port in OPTIONAL_PORTS
        assert spec.first_port + spec.room * PORTS_PER_NODE <= OPTIONAL_PORTS.stop
        if spec.extra_modules and spec is not echo:
            assert extras[spec.name]
    assert sorted(extras.pop("all")) == sorted({requirement for each in extras.values() for requirement in each})
