"""`orrery status` with a registry that responds, is unavailable, or returns invalid data."""

import json
import re
from typing import Protocol

import pytest

from orrery.monitoring.status import collect_status
from plugin.local.state import ClusterDirectory


class Cluster(Protocol):
    """The interface of the `cluster` fixture in conftest.py."""

    directory: ClusterDirectory
    base: int

    def mood(self, node: str, mood: str) -> None: ...
    def run(self, command: str, *arguments: str) -> int: ...
    def up(self, *arguments: str) -> int: ...


Capture = pytest.CaptureFixture[str]


def set_check_statuses(cluster: Cluster, service: str, **nodes: list[str]) -> None:
    """Sets the check statuses that the fake registries report for a service. Nodes are spelled like `kv_1`."""
    entries = [
        {"Node": {"Node": node.replace("_", "-")}, "Checks": [{"Status": status} for status in checks]}
        for node, checks in nodes.items()
    ]
    (cluster.directory.root / f"health-{service}.json").write_text(json.dumps(entries))


def health(cluster: Cluster, capsys: Capture) -> dict[str, str]:
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    return {row["node"]: row["health"] for row in json.loads(capsys.readouterr().out)}


def status_text(cluster: Cluster, capsys: Capture) -> str:
    capsys.readouterr()
    assert cluster.run("status") == 0
    return capsys.readouterr().out


def test_worst_check_wins_and_unregistered_health_is_empty(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry") == 0
    set_check_statuses(cluster, "kv", kv_1=["passing", "passing"], kv_2=["warning", "critical"], kv_9=["passing"])
    set_check_statuses(cluster, "registry", registry_1=[])
    assert health(cluster, capsys) == {
        "kv-1": "passing",
        "kv-2": "critical",
        "kv-3": "",
        "registry-1": "passing",
        "registry-2": "",
        "registry-3": "",
    }
    assert f"HEALTH comes from the registry at 127.0.0.1:{cluster.base + 70}." in status_text(cluster, capsys)
    assert cluster.run("kill", "registry-1") == 0
    assert f"HEALTH comes from the registry at 127.0.0.1:{cluster.base + 80}." in status_text(cluster, capsys)


def test_stale_health_reports_its_age(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    set_check_statuses(cluster, "kv", kv_1=["passing"])
    set_check_statuses(cluster, "registry")
    (cluster.directory.root / "kv-silence-ms").write_text("125000")
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    ages_s = {row["node"]: row["health_age_s"] for row in json.loads(capsys.readouterr().out)}
    assert ages_s == {"kv-1": 125.0, "registry-1": 0.0}
    text = status_text(cluster, capsys)
    heard = (
        rf"HEALTH is stale: the registry at 127.0.0.1:{cluster.base + 70} last reached kv at \d\d:\d\d:\d\d UTC, 2m05s"
    )
    assert re.search(heard, text)


def test_status_works_without_registry_response(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    assert set(health(cluster, capsys).values()) == {""}
    text = status_text(cluster, capsys)
    assert "The registry does not respond (registry-1: /v1/health/service/kv answers 503: kv was never heard)" in text
    assert text.count("running") == 2
    for nonsense in ("[{}]", "{", "7", '[{"Node": {"Node": "kv-1"}, "Checks": [7]}]'):
        (cluster.directory.root / "health-kv.json").write_text(nonsense)
        assert "returned an invalid response" in status_text(cluster, capsys)
    assert cluster.run("kill", "registry-1") == 0
    assert cluster.run("status") == 1
    assert "The registry does not respond (none of its processes is running)" in capsys.readouterr().out


def test_up_waits_until_all_nodes_are_registered(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    polls = []

    def report_then_register(directory, state):
        found = collect_status(directory, state)
        polls.append([row.health for row in found.rows])
        set_check_statuses(cluster, "kv", kv_1=["passing"])
        set_check_statuses(cluster, "registry", registry_1=["passing"])
        return found

    monkeypatch.setattr("orrery.cli.up.REGISTERED_S_MAX", 60.0)
    monkeypatch.setattr("orrery.cli.up.collect_status", report_then_register)
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    assert (polls[0], polls[-1]) == (["", ""], ["passing", "passing"])


def test_status_omits_registry_when_not_deployed(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--profile", "small") == 0
    assert "registry" not in status_text(cluster, capsys).lower()
