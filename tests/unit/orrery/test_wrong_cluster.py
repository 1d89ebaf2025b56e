"""Commands must not act on another cluster than the one that the user means."""

import errno
import fcntl
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.service.data_directory import LOCK
from orrery.main import main
from orrery.node import serve
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.discovery import OptionAddress
from plugin.local.environment import client_variables_with_secrets
from plugin.local.given_address import check_given_address
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.process import StopSignal
from tests.unit.free_ports import free_port

each_command = pytest.mark.parametrize(
    ("service", "command"),
    [
        ("broker", "broker topic delete orders"),
        ("objects", "objects users add eve"),
        ("objects", "objects mirror s3://photos s3://copies --delete"),
        ("cache", "cache import dump.rdb"),
    ],
)


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@each_command
def test_commands_do_not_use_the_ports_of_a_stopped_cluster(cluster, service, command, monkeypatch, capsys):
    cluster.directory.create()
    cluster.directory.save(Supervisor(cluster.directory).prepare_state([service], "127.0.0.1", cluster.base, "small"))
    monkeypatch.setenv("ORRERY_DATA_DIR", str(cluster.directory.root))
    Path("dump.rdb").touch()
    assert main(command.split()) == 1
    assert f"no process of {service} is running" in capsys.readouterr().err
    (state := cluster.directory.require_state()).ports = {
        "aws": [free_port()],
        "kafka": [free_port()],
        "redis": [free_port()],
    }
    cluster.directory.save(state)
    for name, value in client_variables_with_secrets(cluster.directory, state).items():
        monkeypatch.setenv(name, value)
    assert main(command.split()) == 1
    assert f"no process of {service} is running" in capsys.readouterr().err


@each_command
@pytest.mark.parametrize("has_service", [True, False])
def test_other_variables_do_not_override_the_option(cluster, service, command, has_service, monkeypatch, capsys):
    cluster.directory.create()
    services = [service if has_service else "kv"]
    cluster.directory.save(Supervisor(cluster.directory).prepare_state(services, "127.0.0.1", cluster.base, "small"))
    other = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("ORRERY_KAFKA_BOOTSTRAP", other)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{other}")
    monkeypatch.setenv("REDIS_URL", f"redis://default:1@{other}/0")
    assert main([*command.split(), "--data-dir", str(cluster.directory.root)]) == 2
    assert "is not an address of the cluster" in capsys.readouterr().err


@each_command
@pytest.mark.parametrize("has_cluster", [True, False])
def test_other_variables_do_not_override_the_project(service, command, has_cluster, monkeypatch, capsys):
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    Path("orrery.toml").touch()
    if has_cluster:
        save_cluster(".orrery", service)
    other = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("ORRERY_KAFKA_BOOTSTRAP", other)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{other}")
    monkeypatch.setenv("REDIS_URL", f"redis://{other}")
    monkeypatch.setenv("ORRERY_USERS__KV_PEERS", other)
    monkeypatch.setenv("OPENSEARCH_URL", f"http://{other}")
    for arguments in (command, "users remove eve", "search list"):
        assert main(arguments.split()) == 2
        assert "is not an address of the cluster" in capsys.readouterr().err


def save_cluster(root, service, *, is_temporary=False):
    directory = ClusterDirectory(root)
    directory.create()
    state = Supervisor(directory).prepare_state([service], "127.0.0.1", 1000, "small")
    state.is_temporary = is_temporary
    directory.save(state)
    return directory


@pytest.mark.parametrize(
    ("root", "is_temporary", "is_used"),
    [("shop/.orrery", False, False), ("shop/.orrery", True, True), (".orrery", False, True), ("disk", False, True)],
)
def test_the_directory_in_a_variable_must_not_be_another_projects(root, is_temporary, is_used, monkeypatch):
    Path("orrery.toml").touch()
    directory = save_cluster(root, "kv", is_temporary=is_temporary)
    monkeypatch.setenv("ORRERY_DATA_DIR", str(directory.root))
    assert main(["reset", "--yes"]) == (0 if is_used else 2)
    assert directory.state_file.exists() != is_used
    assert main(["reset", "--yes", "--data-dir", str(directory.root)]) == 0


def test_only_an_option_can_name_another_cluster(cluster):
    assert cluster.up("--profile", "small", "--services", "redis") == 0
    own = client_variables_with_secrets(cluster.directory, cluster.directory.require_state())["REDIS_URL"]
    other = f"redis://localhost:{free_port()}"
    for url in (own.replace("127.0.0.1", "localhost"), OptionAddress(other)):
        check_given_address(str(cluster.directory.root), "cache", "REDIS_URL", url)
    with pytest.raises(OperatorError, match="REDIS_URL is not an address"):
        check_given_address(str(cluster.directory.root), "cache", "REDIS_URL", other)


def test_a_copy_does_not_control_the_original(cluster, tmp_path, capsys):
    assert cluster.up("--services", "kv,broker,gateway") == 0
    state = cluster.directory.require_state()
    shutil.copytree(cluster.directory.root, tmp_path / "copy")
    changes = ("broker topic delete t", "users add eve", "remove kv-3", "add kv")
    for command in (*changes, "backup saved", "requests", "gateway routes"):
        assert main([*command.split(), "--data-dir", "copy"]) == 1
        assert "no process" in capsys.readouterr().err
    assert main(["kill", "kv-1", "--data-dir", "copy"]) == main(["up", "-d", "--data-dir", "copy"]) == 1
    assert main(["reset", "--yes", "--data-dir", "copy"]) == 0
    assert all(is_alive(node.pid, node.start) for node in state.nodes.values())
    assert is_alive(state.console_pid, state.console_start)


def test_a_renamed_cluster_and_a_started_copy_keep_their_processes(cluster, tmp_path):
    assert cluster.up("--profile", "small") == 0
    cluster.directory = ClusterDirectory(str(cluster.directory.root.rename(tmp_path / "renamed")))
    assert Supervisor(cluster.directory).running_nodes(cluster.directory.require_state()) == ["kv-1"]
    assert cluster.run("down") == 0
    cluster.directory = ClusterDirectory(str(shutil.copytree(cluster.directory.root, tmp_path / "copy")))
    assert cluster.up() == 0
    assert Supervisor(cluster.directory).running_nodes(cluster.directory.require_state()) == ["kv-1"]


def test_a_copy_keeps_processes_that_its_owner_file_does_not_list(cluster, tmp_path):
    """Release 0.4 starts nodes without updating the file, and so does this release if it cannot write it."""
    assert cluster.up("--profile", "small") == cluster.run("down") == 0
    cluster.directory = ClusterDirectory(str(shutil.copytree(cluster.directory.root, tmp_path / "copy")))
    stale = cluster.directory.owner_file.read_bytes()
    assert cluster.up() == 0
    state = cluster.directory.require_state()
    cluster.directory.owner_file.write_bytes(stale)
    assert cluster.run("reset", "--yes") == 0
    assert not is_alive(state.nodes["kv-1"].pid, state.nodes["kv-1"].start)
    assert not is_alive(state.console_pid, state.console_start)


@pytest.mark.parametrize(("error", "is_replaced"), [(OSError(errno.EIO, ""), False), (FileNotFoundError, True)])
def test_a_node_survives_an_io_error_of_its_directory(error, is_replaced):
    assert serve._is_replaced(Mock(**{"stat.side_effect": error}), -1) == is_replaced


async def test_the_directory_is_still_checked_during_a_graceful_stop(tmp_path, monkeypatch):
    monkeypatch.setattr(serve, "DIRECTORY_POLL_S", 0.001)
    monkeypatch.setattr(serve, "_is_replaced", Mock(side_effect=[False, False, True]))
    monkeypatch.setattr(os, "_exit", exit_process := Mock())
    stop = StopSignal()
    stop.set("SIGTERM")
    await serve.exit_if_replaced(tmp_path, stop)
    exit_process.assert_called_once_with(1)


def test_a_redis_url_without_a_port_names_the_standard_port(cluster):
    cluster.directory.create()
    state = Supervisor(cluster.directory).prepare_state(["cache"], "127.0.0.1", cluster.base, "small", ports={})
    cluster.directory.save(state)
    with pytest.raises(OperatorError, match="no process of cache is running"):
        check_given_address(str(cluster.directory.root), "cache", "REDIS_URL", "redis://localhost/0")


def test_root_stops_its_own_processes_in_another_users_directory(cluster, monkeypatch):
    assert cluster.up("--profile", "small") == 0
    if os.geteuid() == 0:
        os.chown(cluster.directory.state_file, 10379, -1)
        assert cluster.directory.other_owner() is None
    else:
        monkeypatch.setattr("plugin.local.state._owner_of_new_files", lambda _: 0)
        monkeypatch.setattr("plugin.local.state.is_process_of_root", lambda *_: True)
        monkeypatch.setattr(os, "geteuid", lambda: 0)
    owner = cluster.directory.state_file.stat().st_uid
    assert cluster.run("down") == 0
    assert cluster.directory.state_file.stat().st_uid == owner


def test_root_uses_a_file_system_that_maps_it_to_another_user(tmp_path, monkeypatch):
    directory = ClusterDirectory(str(tmp_path))
    directory.save(ClusterState("127.0.0.1", 20000, "small", "token"))
    if os.geteuid() == 0:
        os.chown(directory.state_file, 10379, -1)
        monkeypatch.setattr("plugin.local.state._owner_of_new_files", lambda _: 10379)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with directory.locked_state() as state:
        assert state.cluster_token == "token"


def test_the_lock_does_not_need_a_valid_state_file(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    directory.state_file.write_text("{")
    with directory.locked():
        assert directory.lock_file.read_text() == f"{os.getpid()}\n"


def test_processes_in_another_container_are_detected_by_their_lock(cluster, monkeypatch, capsys):
    monkeypatch.setattr("plugin.local.locks.RELEASE_S_MAX", 0.0)
    cluster.directory.create()
    state = Supervisor(cluster.directory).prepare_state(["kv"], "127.0.0.1", cluster.base, "small")
    state.nodes["kv-1"].desired = "running"
    cluster.directory.save(state)
    cluster.directory.data_path("kv-1").mkdir()
    with (cluster.directory.data_path("kv-1") / LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert cluster.up() == cluster.run("down") == cluster.run("reset", "--yes") == 1
        assert capsys.readouterr().err.count("in another container") == 3
        assert cluster.directory.require_state() == state
    assert cluster.run("reset", "--yes") == 0
