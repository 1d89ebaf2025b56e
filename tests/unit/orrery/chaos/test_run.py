"""Preconditions that `orrery chaos` checks before it injects any fault."""

from typing import Protocol
from unittest.mock import Mock

import pytest

from orrery.chaos import run
from orrery.main import main
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory


class Cluster(Protocol):
    """The interface of the `cluster` fixture in conftest.py."""

    directory: ClusterDirectory

    def mood(self, node: str, mood: str) -> None: ...
    def run(self, command: str, *arguments: str) -> int: ...
    def up(self, *arguments: str) -> int: ...


def test_unknown_service_or_fault_is_named_in_error(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert cluster.run("chaos", "mail") == 2
    assert "'mail'; there are: kv, lock" in capsys.readouterr().err
    assert cluster.run("chaos", "--faults", "kill,fire") == 2
    assert "'fire'; there are: kill, kill-leader" in capsys.readouterr().err


def test_destructive_faults_are_rejected_on_existing_cluster(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cluster.up() == 0
    assert cluster.run("chaos", "kv", "--faults", "kill,wipe") == 2
    assert "wipe destroys data" in capsys.readouterr().err


def test_degraded_cluster_is_rejected(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert cluster.up() == 0
    assert cluster.run("partition", "kv-1") == 0
    assert cluster.run("chaos", "kv") == 1
    assert "links are cut" in capsys.readouterr().err
    assert cluster.run("heal") == 0
    assert cluster.run("kill", "kv-3") == 0
    assert cluster.run("chaos", "kv") == 1
    assert "kv-3: waiting for its admin port" in capsys.readouterr().err
    assert cluster.directory.require_state().nodes["kv-3"].desired == "killed"


def test_running_nodes_get_time_to_become_ready(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    assert cluster.up() == 0
    reasons = ["", "kv-2: waiting for a leader"]
    monkeypatch.setattr(run, "unready_reasons", lambda _nodes: reasons.pop())
    with run._target_cluster(cluster.directory, ["kv"], [], print) as directory:
        assert directory is cluster.directory
    assert not reasons


def test_the_directorys_cluster_is_not_used_unless_it_is_named(cluster, tmp_path, monkeypatch):
    cluster.directory = ClusterDirectory(str(tmp_path / ".orrery"))
    assert cluster.up() == 0
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    monkeypatch.setattr(run, "reserve_ports", Mock(side_effect=OperatorError("starting another cluster", code=7)))
    assert main(["chaos", "kv"]) == 7
