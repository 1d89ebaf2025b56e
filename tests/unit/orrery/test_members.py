import asyncio
import json
import tomllib

import pytest

from orrery.maintenance.member_changes import MembershipAdmin
from tests.unit.orrery.conftest import Cluster

Capture = pytest.CaptureFixture[str]


def nodes(cluster: Cluster, capsys: Capture) -> list[str]:
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    return [row["node"] for row in json.loads(capsys.readouterr().out)]


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """The changes that the commands send: a name and its peer address, which is empty for a removal."""
    changes = []

    class Client:
        async def add(self, name: str, address: str) -> int:
            changes.append((name, address))
            return 255

        async def remove(self, name: str) -> None:
            changes.append((name, ""))

    monkeypatch.setattr(
        MembershipAdmin, "_send_change", lambda self, service, node, change: asyncio.run(change(Client()))
    )
    return changes


def test_add_member_and_remove_initial_member(cluster: Cluster, capsys: Capture, asked: list[tuple[str, str]]) -> None:
    assert cluster.up() == 0
    assert cluster.run("add", "kv") == 0
    assert cluster.run("remove", "kv-1") == 0
    assert asked == [("kv-4", f"127.0.0.1:{cluster.base + 31}"), ("kv-1", "")]
    assert nodes(cluster, capsys) == ["kv-2", "kv-3", "kv-4"]
    assert cluster.run("restart", "--rolling") == 0
    founders = [f"kv-{number}=127.0.0.1:{cluster.base + 10 * number - 9}" for number in (1, 2, 3)]
    for node, named in ("kv-2", founders), ("kv-4", [*founders, f"kv-4=127.0.0.1:{cluster.base + 31}"]):
        settings = tomllib.loads(cluster.directory.config_path(node).read_text())["kv"]
        assert sorted(settings["members"]) == named
        assert settings.get("member_id") == ("ff" if node == "kv-4" else None)
        assert settings.get("added_members") == ([f"kv-4=ff@127.0.0.1:{cluster.base + 31}"] if node == "kv-2" else None)
    assert cluster.up() == 0
    assert nodes(cluster, capsys) == ["kv-2", "kv-3", "kv-4"]


def test_cache_members_can_be_added_and_removed(
    cluster: Cluster, capsys: Capture, asked: list[tuple[str, str]]
) -> None:
    assert cluster.up("--services", "cache") == 0
    assert cluster.run("add", "cache") == 0
    assert tomllib.loads(cluster.directory.config_path("cache-4").read_text())["cache"]["member_id"] == "ff"
    assert cluster.run("remove", "cache-4") == 0
    assert asked == [("cache-4", f"127.0.0.1:{cluster.base + 251}"), ("cache-4", "")]
    assert nodes(cluster, capsys) == ["cache-1", "cache-2", "cache-3"]


def test_invalid_add_or_remove_is_reported(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    capsys.readouterr()
    for command, said in (
        (("add", "lock"), "has no 'lock'"),
        (("remove", "kv-9"), "no node 'kv-9'"),
        (("add", "cache-4", "--registry", "127.0.0.1:1"), "cache-4=HOST:PORT"),
        (("remove", "gateway-1", "--registry", "127.0.0.1:1"), "is not a node of a replicated service"),
    ):
        assert cluster.run(*command) == 2
        assert said in capsys.readouterr().err


def test_a_gateway_is_removed_from_a_stopped_cluster(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "gateway") == cluster.run("down") == 0
    assert cluster.run("remove", "gateway-2") == 0
    assert "may still be listed in the registry: the cluster is stopped" in capsys.readouterr().err
    assert "gateway-2" not in cluster.directory.require_state().nodes
