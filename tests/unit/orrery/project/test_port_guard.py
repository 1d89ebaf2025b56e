"""The check of the project file's ports before a temporary cluster starts."""

import socket

from orrery.project import port_guard
from orrery.project.file import load_project
from plugin.local.state import ClusterState
from tests.unit.free_ports import free_port


def test_the_probe_of_another_worker_is_not_a_server(tmp_path, monkeypatch):
    port = free_port()
    (tmp_path / "orrery.toml").write_text(f'services = ["etcd"]\nports = {{ etcd = {port} }}')
    project, state = load_project(tmp_path / "orrery.toml"), ClusterState("127.0.0.1", 0, "small", "")
    with socket.create_server(("127.0.0.1", port)) as probe:
        monkeypatch.setattr(port_guard.time, "sleep", lambda _: probe.close())
        port_guard.reject_other_servers(project, state, "auto")
        assert probe.fileno() == -1
