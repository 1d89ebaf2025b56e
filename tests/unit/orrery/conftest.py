"""A cluster of fake processes in a temporary directory, on free ports. All are killed after each test."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from orrery.cli import up as up_module
from orrery.main import main
from orrery.supervision import processes
from orrery.supervision import supervisor as supervisor_module
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import port_offsets
from tests.unit.free_ports import free_block
from tests.unit.orrery.run_with_fakes import serve_fake


class Cluster:
    """Runs `orrery` commands on one data directory and port base."""

    def __init__(self, root: Path) -> None:
        self.directory = ClusterDirectory(str(root))
        self.base = free_block(port_offsets("all"))

    def mood(self, node: str, mood: str) -> None:
        self.directory.root.mkdir(exist_ok=True)
        (self.directory.root / f"mood-{node}").write_text(mood)

    def run(self, command: str, *arguments: str) -> int:
        return main([command, "--data-dir", str(self.directory.root), *arguments])

    def up(self, *arguments: str) -> int:
        """Starts kv alone, unless other services are named."""
        services = () if "--services" in arguments else ("--services", "kv")
        return self.run("up", "--detach", "--port-base", str(self.base), *services, *arguments)

    def pid(self, node: str) -> int:
        pid = self.directory.require_state().nodes[node].pid
        assert pid is not None
        return pid

    def end(self) -> None:
        state = self.directory.load()
        if state is not None:
            for node in state.nodes.values():
                if processes.send_signal(node.pid, node.start, signal.SIGKILL):
                    processes.wait_for_exit(node.pid, node.start, 5.0)
        if state is not None and processes.send_signal(state.console_pid, state.console_start, signal.SIGKILL):
            processes.wait_for_exit(state.console_pid, state.console_start, 5.0)
        processes.reap_children()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slow_fixture: None) -> Iterator[Cluster]:
    monkeypatch.setattr(supervisor_module, "serve_nodes", serve_fake)
    monkeypatch.setattr(supervisor_module, "preload_services", lambda _: None)
    monkeypatch.setattr(supervisor_module, "preload_config", lambda *_: None)
    # The fakes never register, so skip the wait for registration.
    monkeypatch.setattr(up_module, "REGISTERED_S_MAX", 0.0)
    made = Cluster(tmp_path / "cluster")
    yield made
    made.end()
