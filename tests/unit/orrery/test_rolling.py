"""A rolling restart keeps the quorum of every service."""

import json
import tomllib
from dataclasses import replace

import pytest

from cluster.external.directory import DATA
from orrery.configuration.settings import parse_settings
from orrery.maintenance import rolling
from orrery.supervision.supervisor import Supervisor
from services.postgres.operations import restart as postgres_restart
from tests.unit.orrery.run_with_fakes import serve_fake

NODES = ("kv-1", "kv-2", "kv-3")


def pids(cluster):
    return [cluster.pid(node) for node in NODES]


@pytest.mark.parametrize(
    ("fault", "next_step"),
    [("kill", "orrery start kv-3"), ("pause", "orrery start kv-3"), ("partition", "orrery heal")],
)
def test_restart_is_rejected_while_a_member_is_unavailable(cluster, capsys, fault, next_step):
    assert cluster.up() == 0
    assert cluster.run(fault, "kv-3") == 0
    before = pids(cluster)
    assert cluster.run("restart", "kv-1", "kv-2") == 1
    error = capsys.readouterr().err
    assert "kv would lose its quorum" in error
    assert next_step in error
    assert pids(cluster) == before


def test_no_node_starts_beside_one_of_an_old_release(cluster, capsys):
    cluster.mood("kv-2", "old")
    assert cluster.up() == 0
    assert cluster.run("stop", "kv-3") == 0
    before = pids(cluster)
    for command in ("restart", "kv-3"), ("start", "kv-3"), ("up", "--detach"):
        assert cluster.run(*command) == 1
        error = capsys.readouterr().err
        assert "kv-2 runs a release before 0.6" in error
        assert "`orrery down` and then `orrery up`" in error
    assert pids(cluster) == before
    assert cluster.run("down") == 0
    assert cluster.up() == 0


def test_a_paused_node_blocks_starts_only_in_a_cluster_of_another_release(cluster, capsys):
    assert cluster.up() == 0
    assert cluster.run("stop", "kv-2", "kv-3") == 0
    assert cluster.run("pause", "kv-1") == 0
    assert cluster.run("start", "kv-2") == 0
    cluster.directory.save(replace(cluster.directory.require_state(), started_by=""))
    assert cluster.run("start", "kv-3") == 1
    assert "kv-1 is paused" in capsys.readouterr().err
    assert cluster.run("resume", "kv-1") == 0
    assert cluster.run("start", "kv-3") == 0


def test_a_dead_member_is_restarted_first(cluster):
    assert cluster.up() == 0
    assert cluster.run("kill", "kv-3") == 0
    assert cluster.run("restart") == 1
    assert cluster.run("restart", "kv-1", "kv-3") == 0
    nodes = cluster.directory.require_state().nodes
    assert nodes["kv-3"].started_wall_s < nodes["kv-1"].started_wall_s


def test_the_leader_is_restarted_last(cluster):
    assert cluster.up() == 0
    assert cluster.run("restart") == 0
    nodes = cluster.directory.require_state().nodes
    assert sorted(NODES, key=lambda name: nodes[name].started_wall_s) == ["kv-2", "kv-3", "kv-1"]


@pytest.mark.parametrize(
    ("has_unlogged_table", "command", "is_together"),
    [
        (True, ("restart",), True),
        (True, ("up", "--set", "kv.engine=lsm"), True),
        (True, ("restart", "kv-1", "kv-2"), False),
        (False, ("restart",), False),
    ],
)
def test_members_restart_together_if_a_failover_would_lose_data(
    cluster, monkeypatch, has_unlogged_table, command, is_together
):
    monkeypatch.setattr(rolling, "services_with_module", lambda _: ["kv"])
    monkeypatch.setattr(rolling, "import_service_module", lambda *_: postgres_restart)
    assert cluster.up() == 0
    database = cluster.directory.data_path("kv-1") / DATA / "base" / "5"
    database.mkdir(parents=True)
    (database / ("16384_init" if has_unlogged_table else "16384")).touch()
    stopped = []
    stop = Supervisor.stop

    def record_stop(supervisor, state, names):
        stopped.append(tuple(names))
        return stop(supervisor, state, names)

    monkeypatch.setattr(Supervisor, "stop", record_stop)
    assert cluster.run(*command) == 0
    assert (stopped == [NODES]) == is_together
    assert all(node.is_active for node in cluster.directory.require_state().nodes.values())


def test_restart_waits_for_an_unready_member_and_then_gives_up(cluster, capsys):
    assert cluster.up() == 0
    cluster.mood("kv-3", "unready")
    assert cluster.run("restart", "kv-3", "--wait", "0.2") == 1
    before = pids(cluster)
    assert cluster.run("restart", "kv-1", "--wait", "0.3") == 1
    assert "because kv-3 did not become ready" in capsys.readouterr().err
    assert pids(cluster) == before


def status(cluster, capsys):
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    return {row["node"]: row for row in json.loads(capsys.readouterr().out)}


def engines(cluster):
    return [tomllib.loads(cluster.directory.config_path(node).read_text())["kv"].get("engine") for node in NODES]


def test_set_restarts_only_the_affected_nodes(cluster, capsys):
    assert cluster.up("--services", "lock") == 0
    before = pids(cluster)
    lock = cluster.pid("lock-1")
    assert cluster.run("up", "--set", "kv.engine=lsm") == 0
    assert "Restarted kv-1, kv-2, kv-3 to apply" in capsys.readouterr().out
    after = pids(cluster)
    assert not set(before) & set(after)
    assert engines(cluster) == ["lsm"] * 3
    assert cluster.up("--set", "kv.engine=lsm") == 0
    assert (pids(cluster), cluster.pid("lock-1")) == (after, lock)


def test_settings_that_could_not_be_applied_are_pending(cluster, capsys, monkeypatch):
    def interrupted(*arguments):
        raise KeyboardInterrupt

    assert cluster.up() == 0
    with monkeypatch.context() as patch:
        patch.setattr("orrery.cli.up.rolling_restart", interrupted)
        assert cluster.up("--set", "kv.engine=lsm") == 130
    assert cluster.run("restart", "kv-1") == 0
    pending = [row["pending_settings"] for row in status(cluster, capsys).values()]
    assert pending == [{}, {"kv.engine": "lsm"}, {"kv.engine": "lsm"}]
    assert cluster.run("status") == 0
    assert "kv-2 has pending settings (kv.engine=lsm)" in capsys.readouterr().out


def test_settings_with_which_a_node_fails_are_rolled_back(cluster, capsys, monkeypatch):
    def serve(directory, nodes, log, insecure):
        fails = nodes[0].name == "kv-2" and "lsm" in directory.config_path("kv-2").read_text()
        return 3 if fails else serve_fake(directory, nodes, log)

    monkeypatch.setattr("orrery.supervision.supervisor.serve_nodes", serve)
    assert cluster.up("--set", "kv.engine=btree") == 0
    untouched = cluster.pid("kv-3")
    assert cluster.up("--set", "kv.engine=lsm") == 1
    assert "rolled back to the previous settings" in capsys.readouterr().err
    assert engines(cluster) == ["btree"] * 3
    assert cluster.pid("kv-3") == untouched
    rows = status(cluster, capsys).values()
    assert [(row["state"], row["pending_settings"]) for row in rows] == [("running", {})] * 3


def test_the_shard_count_of_a_running_service_cannot_change(cluster, capsys):
    assert cluster.up("--services", "objects", "--profile", "small") == 0
    assert cluster.up("--services", "objects", "--set", "objects.shards=3") == 0
    assert cluster.up("--services", "objects", "--set", "objects.shards=5") == 2
    assert "objects.shards determines where objects stores its data" in capsys.readouterr().err


def test_the_shard_count_of_a_stopped_service_with_data_cannot_change(cluster, capsys):
    assert cluster.up("--services", "objects", "--profile", "small") == 0
    assert cluster.run("down") == 0
    (cluster.directory.data_path("objects-1") / "log").touch()
    assert cluster.up("--services", "objects", "--set", "objects.shards=5") == 2
    assert "objects.shards determines where objects stores its data" in capsys.readouterr().err
    assert cluster.up("--services", "broker", "--set", "broker.shards=5") == 0


def test_a_setting_with_which_a_stopped_node_fails_is_not_kept(cluster, capsys, monkeypatch):
    def serve(directory, nodes, log, insecure):
        return 3 if "lsm" in directory.config_path(nodes[0].name).read_text() else serve_fake(directory, nodes, log)

    monkeypatch.setattr("orrery.supervision.supervisor.serve_nodes", serve)
    assert cluster.up("--set", "kv.engine=btree") == 0
    assert cluster.run("kill", "kv-2") == 0
    assert cluster.up("--set", "kv.engine=lsm") == 1
    assert "The settings of kv were not changed" in capsys.readouterr().err
    assert cluster.up() == 0
    assert engines(cluster) == ["btree"] * 3


def test_a_failed_start_does_not_blame_unchanged_settings(cluster, capsys, monkeypatch):
    assert cluster.up("--set", "kv.engine=btree") == 0
    assert cluster.run("kill", "kv-2") == 0
    monkeypatch.setattr("orrery.supervision.supervisor.serve_nodes", lambda *_, **__: 3)
    assert cluster.up("--set", "kv.engine=btree") == 1
    assert "were not changed" not in capsys.readouterr().err


def test_paths_in_settings_are_relative_to_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ann")
    texts = ["gateway.routes_file=routes.toml", "gateway.access_log=~/access.log", "cache.password_file="]
    assert parse_settings(texts) == {
        "gateway": {"gateway.routes_file": str(tmp_path / "routes.toml"), "gateway.access_log": "/home/ann/access.log"},
        "cache": {"cache.password_file": ""},
    }


@pytest.mark.parametrize("key", ["gateway.tls.certificate_file", "kv.tls.key_file", "cache.tls.ca_file"])
def test_a_certificate_is_rejected_before_a_cluster_is_created(cluster, capsys, key):
    assert cluster.up("--set", f"{key}=own.pem") == 2
    assert "put a TLS proxy in front of it" in capsys.readouterr().err
    assert cluster.directory.load() is None
    assert parse_settings([f"{key}="]), "an earlier release may have stored a value, which this clears"


@pytest.mark.parametrize(
    ("key", "text"),
    [("gateway.routes_file", None), ("gateway.routes_file", "[[routes]]\npth = 1"), ("cache.password_file", None)],
)
def test_an_unusable_file_is_rejected_before_a_node_stops(cluster, capsys, tmp_path, key, text):
    file = tmp_path / "unusable"
    if text is not None:
        file.write_text(text)
    assert cluster.up("--services", "gateway,cache", "--profile", "small") == 0
    before = cluster.directory.require_state()
    assert cluster.up("--set", f"{key}={file}") == 2
    assert str(file) in capsys.readouterr().err
    assert cluster.directory.require_state() == before


@pytest.mark.parametrize("change", [("--set", "kv.engine=lsm"), ("--services", "cache")])
def test_a_shared_process_keeps_running_if_its_route_file_has_become_invalid(cluster, tmp_path, change):
    file = tmp_path / "routes.toml"
    file.write_text('[[routes]]\npath = "/a"\nanswer = {status = 202}\n')
    assert cluster.up("--services", "gateway", "--profile", "small", "--set", f"gateway.routes_file={file}") == 0
    before = cluster.directory.require_state()
    file.write_text("[[routes")
    assert cluster.up(*change) == 2
    assert cluster.directory.require_state() == before
    assert cluster.up(*change, "--set", "gateway.routes_file=") == 0
