"""Pausing and partitioning the processes of a running cluster."""

import json
from typing import Protocol

import pytest

from plugin.local.liveness import is_process_suspended
from plugin.local.state import ClusterDirectory
from runtime.real.cut_links import BlockedPorts, read_partition_file


class Cluster(Protocol):
    """The interface of the `cluster` fixture in conftest.py."""

    directory: ClusterDirectory
    base: int

    def run(self, command: str, *arguments: str) -> int: ...
    def up(self, *arguments: str) -> int: ...
    def pid(self, node: str) -> int: ...


Capture = pytest.CaptureFixture[str]


def faults(cluster: Cluster, capsys: Capture) -> dict[str, dict[str, object]]:
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    return {row["node"]: row["faults"] for row in json.loads(capsys.readouterr().out)}


def links(cluster: Cluster, node: str) -> BlockedPorts:
    return read_partition_file(str(cluster.directory.partition_rules_path(node)))


def ports(cluster: Cluster, *numbers: int) -> frozenset[int]:
    return frozenset(cluster.base + 10 * (number - 1) + port for number in numbers for port in range(4))


def test_resume_or_start_continues_paused_process(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    pid = cluster.pid("kv-1")
    for way_back in ("resume", "start"):
        assert cluster.run("pause", "kv-1") == 0
        assert is_process_suspended(pid)
        assert [node for node, told in faults(cluster, capsys).items() if told["paused"]] == ["kv-1"]
        assert cluster.run(way_back, "kv-1") == 0
        assert not is_process_suspended(pid)
    assert cluster.pid("kv-1") == pid
    assert cluster.run("stop", "kv-1") == 0
    assert cluster.run("pause", "kv-1", "kv-2") == 1
    assert is_process_suspended(cluster.pid("kv-2")), "one that does not run spares the others nothing"


def test_down_stops_paused_processes_gracefully(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("pause", "kv-1") == 0
    capsys.readouterr()
    assert cluster.run("down") == 0
    assert "kv-1  stopped" in capsys.readouterr().out


def test_partition_cuts_links_between_sides(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("partition", "kv-1,kv-2", "kv-3") == 0
    assert links(cluster, "kv-1") == BlockedPorts(ports(cluster, 3), ports(cluster, 3))
    assert links(cluster, "kv-3") == BlockedPorts(ports(cluster, 1, 2), ports(cluster, 1, 2))
    assert faults(cluster, capsys)["kv-3"] == {"paused": False, "cut_to": ["kv-1", "kv-2"]}
    assert cluster.run("heal") == 0
    assert links(cluster, "kv-3") == BlockedPorts()
    assert cluster.run("partition", "kv-2", "--one-way") == 0
    assert links(cluster, "kv-2") == BlockedPorts(ports(cluster, 1, 3), frozenset())
    assert links(cluster, "kv-1") == BlockedPorts(frozenset(), ports(cluster, 2))


def test_up_ends_all_faults(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("pause", "kv-1") == 0
    assert cluster.run("partition", "kv-2") == 0
    assert cluster.up() == 0
    assert all(told == {"paused": False, "cut_to": []} for told in faults(cluster, capsys).values())
    assert links(cluster, "kv-2") == BlockedPorts()


def test_invalid_partition_sides_are_rejected(cluster: Cluster) -> None:
    assert cluster.up() == 0
    for sides in (["kv-1", "kv-1"], ["kv-9"], ["kv-1", ","], ["kv-1,kv-2,kv-3"]):
        assert cluster.run("partition", *sides) == 2, sides
        assert not cluster.directory.require_state().cuts, sides
