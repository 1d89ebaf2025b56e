"""The check of the project file's ports before a temporary cluster starts."""

import socket
import sys

import pytest

from orrery.project import port_guard
from orrery.project.file import load_project
from orrery.testing import Cluster
from plugin.local.state import ClusterDirectory, ClusterState
from tests.unit.free_ports import free_port

STATE = ClusterState("127.0.0.1", 0, "small", "")


def test_the_probe_of_another_worker_is_not_a_server(tmp_path, monkeypatch):
    port = free_port()
    (tmp_path / "orrery.toml").write_text(f'services = ["etcd"]\nports = {{ etcd = {port} }}')
    project = load_project(tmp_path / "orrery.toml")
    directory = ClusterDirectory(str(tmp_path / "temporary"))
    with socket.create_server(("127.0.0.1", port)) as probe:
        monkeypatch.setattr(port_guard.time, "sleep", lambda _: probe.close())
        port_guard.reject_other_servers(project, directory, STATE)
        assert probe.fileno() == -1


@pytest.mark.slow
def test_a_reset_does_not_seed_a_server_that_has_started_since(tmp_path):
    port = free_port()
    log = tmp_path / "log"
    steps = '[create]\ncommands = ["echo seeded >> log"]'
    (tmp_path / "orrery.toml").write_text(f'services = ["etcd"]\nports = {{ etcd = {port} }}\n{steps}')
    with Cluster(project_dir=tmp_path, ports="auto") as cluster:
        with socket.create_server(("127.0.0.1", port)):
            cluster.reset()
        assert log.read_text().split() == ["seeded"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs the address 127.0.0.2")
def test_a_cluster_on_another_host_does_not_hide_a_server_on_localhost(tmp_path, monkeypatch):
    port = free_port()
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    directory.save(ClusterState("127.0.0.2", 0, "small", ""))
    monkeypatch.setattr(port_guard, "is_port_held_by_cluster", lambda *_: True)
    with socket.create_server(("127.0.0.2", port)):
        assert port_guard.describe_other_server(directory, "127.0.0.2", port) is None
        with socket.create_server(("127.0.0.1", port)):
            assert f"port {port} is taken" in port_guard.describe_other_server(directory, "127.0.0.2", port)
