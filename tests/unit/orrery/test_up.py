"""`orrery up` and its failure modes, with real processes."""

import errno
import os
import re
import signal
import socket
import stat
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

import pytest

from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory


class Cluster(Protocol):
    """The interface of the `cluster` fixture in conftest.py."""

    directory: ClusterDirectory
    base: int

    def mood(self, node: str, mood: str) -> None: ...
    def run(self, command: str, *arguments: str) -> int: ...
    def up(self, *arguments: str) -> int: ...
    def pid(self, node: str) -> int: ...


Capture = pytest.CaptureFixture[str]


@contextmanager
def killed_on_exit(process: "subprocess.Popen[str]") -> Iterator[None]:
    """Kills the process on exit, so that a failing test neither leaks it nor waits for it."""
    try:
        yield
    finally:
        process.kill()


def nothing_runs(cluster: Cluster) -> bool:
    state = cluster.directory.load()
    return state is None or not any(is_alive(node.pid, node.start) for node in state.nodes.values())


def test_up_prints_endpoints_and_is_idempotent(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    out = capsys.readouterr().out
    assert re.search(rf"^kv +3/3 +kv-1 +http://127.0.0.1:{cluster.base}$", out, re.MULTILINE)
    assert "etcdctl put greeting hello" in out
    assert f"curl http://127.0.0.1:{cluster.base + 2}/metrics" in out
    assert "\x1b" not in out
    before = [cluster.pid(f"kv-{number}") for number in (1, 2, 3)]
    assert cluster.up() == 0
    assert "is already running" in capsys.readouterr().out
    assert before == [cluster.pid(f"kv-{number}") for number in (1, 2, 3)]
    assert cluster.run("up") == 1  # In the foreground, there would be nothing to supervise.
    assert "is already running" in capsys.readouterr().err
    assert cluster.run("down") == 0
    assert nothing_runs(cluster)
    assert cluster.run("down") == 0
    assert "No process is running." in capsys.readouterr().out


def test_a_taken_port_is_named_with_its_owner_and_nothing_is_started(cluster: Cluster, capsys: Capture) -> None:
    with socket.create_server(("127.0.0.1", cluster.base + 11)):
        assert cluster.up() == 1
    error = capsys.readouterr().err
    assert f"port {cluster.base + 11} is taken by pid {os.getpid()}" in error
    assert "kv-2 as its peer port" in error
    assert cluster.directory.load() is None
    assert cluster.run("up", "--detach", "--port-base", str(cluster.base)) == 0


def test_failed_node_stops_all_newly_started_nodes(cluster: Cluster, capsys: Capture) -> None:
    cluster.mood("kv-3", "crash")
    assert cluster.up() == 1
    error = capsys.readouterr().err
    assert "kv-3 exited with code 3 before it was ready" in error
    assert "kv-3 | it all went wrong" in error
    assert error.endswith("were stopped.\n\nCause: it all went wrong\n")
    assert nothing_runs(cluster)
    capsys.readouterr()
    assert cluster.run("status") == 1
    assert "crashed" in capsys.readouterr().out
    cluster.mood("kv-3", "")
    assert cluster.up() == 0


def test_readiness_timeout_names_node_and_check(cluster: Cluster, capsys: Capture) -> None:
    cluster.mood("kv-2", "unready")
    assert cluster.up("--timeout", "4") == 1
    captured = capsys.readouterr()
    assert "kv-2 was not ready after 4 s: leader known: none yet" in captured.err
    assert nothing_runs(cluster)


@pytest.mark.parametrize(("mood", "code"), [("slow", 0), ("looping", 1)])
def test_the_timeout_starts_again_while_a_node_advances(
    cluster: Cluster, mood: str, code: int, capsys: Capture
) -> None:
    cluster.mood("kv-2", mood)
    assert cluster.up("--timeout", "4") == code
    assert ("kv-2 was not ready" in capsys.readouterr().err) == (mood == "looping")


def test_up_recovers_after_external_kill(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    token = cluster.directory.require_state().cluster_token
    before = [cluster.pid(f"kv-{number}") for number in (1, 2, 3)]
    for pid in before:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    assert cluster.up() == 0
    assert not set(before) & {cluster.pid(f"kv-{number}") for number in (1, 2, 3)}
    assert cluster.directory.require_state().cluster_token == token


def test_changing_the_addresses_of_running_cluster_is_rejected(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("up", "--detach", "--port-base", str(cluster.base + 1)) == 1
    assert f"was created with --port-base {cluster.base}" in capsys.readouterr().err
    assert cluster.run("up", "--detach", "--host", "127.0.0.2") == 0
    assert "the cluster keeps the address 127.0.0.1" in capsys.readouterr().err
    assert cluster.run("up", "--detach", "--host", "localhost") == 0
    assert "keeps the address" not in capsys.readouterr().err


def test_a_reachable_cluster_cannot_be_started_as_a_local_one(tmp_path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    directory.save(Supervisor(directory).prepare_state(["kv"], "192.0.2.1", None, "small"))
    (tmp_path / "data/kv-1/log").mkdir(parents=True)
    with pytest.raises(OperatorError, match=r"was created with --host 192\.0\.2\.1"):
        Supervisor(directory).prepare_state(None, "127.0.0.1", None, None)


def test_the_small_profile_is_one_process(cluster: Cluster) -> None:
    assert cluster.up("--profile", "small") == 0
    assert list(cluster.directory.require_state().nodes) == ["kv-1"]


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write everywhere")
def test_an_unwritable_directory_is_named(tmp_path: Path, cluster: Cluster, capsys: Capture) -> None:
    tmp_path.chmod(0o500)
    try:
        assert cluster.up() == 1
    finally:
        tmp_path.chmod(0o700)
    assert "cannot be written: Permission denied" in capsys.readouterr().err


def test_a_directory_that_cannot_be_made_is_named(cluster: Cluster, capsys: Capture) -> None:
    cluster.directory.root.write_text("a file where the directory should be")
    assert cluster.up() == 1
    assert f"the data directory {cluster.directory.root} cannot be written" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--services", "kv,nope"), "there is no service 'nope'; there are: kv"),
        (("--host", "0.0.0.0"), "or --insecure"),
        (("--host", "::", "--insecure"), "name one interface"),
        (("--port-base", "65530"), "leaves too few ports"),
        (("--set", "kv.engin=lsm"), "--set kv.engin=lsm: unknown key; known here: kv.added_members, kv.advertise"),
        (("--set", "kv.engine=tape"), "there are: memory, lsm, btree"),
        (("--set", "kvx.engine=lsm"), "there is no service 'kvx'; there are: kv"),
        (("--set", "kv.engine"), "expected SERVICE.KEY=VALUE"),
        (("--set", "kv.tick_ms=0"), "Expected `int` >= 10"),
        (("--set", "kv.tick_ms=900"), "election_ms (1000) must be at least five times tick_ms (900)"),
        (("--set", "kv.listen=127.0.0.1:1"), "sets kv.listen automatically"),
        (("--set", "kv.kv=1"), "unknown key"),
        (("--services", "kv", "--set", "lock.drain_ms=1"), "lock is not a service of this cluster"),
    ],
)
def test_invalid_arguments_exit_2(cluster: Cluster, capsys: Capture, arguments: tuple[str, ...], message: str) -> None:
    assert cluster.run("up", "--detach", *arguments) == 2
    assert message in capsys.readouterr().err
    assert nothing_runs(cluster)


def test_nodes_are_stopped_if_a_later_one_cannot_be_forked(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    fork_node = Supervisor.fork_node
    children = []

    def fork_two_nodes(*arguments):
        if len(children) == 2:
            raise OSError(errno.EAGAIN, "Resource temporarily unavailable")
        children.append(fork_node(*arguments))
        return children[-1]

    monkeypatch.setattr(Supervisor, "fork_node", fork_two_nodes)
    with pytest.raises(BlockingIOError):
        cluster.up()
    assert [child.poll() is not None for child in children] == [True, True]


def test_in_the_foreground_an_interrupt_stops_everything(cluster: Cluster) -> None:
    runner = Path(__file__).with_name("run_with_fakes.py")
    command = [sys.executable, str(runner), "up", "--data-dir", str(cluster.directory.root)]
    command += ["--port-base", str(cluster.base)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as foreground, killed_on_exit(foreground):
        assert foreground.stdout is not None
        for line in foreground.stdout:
            if "Ctrl-C stops" in line:
                break
        assert not nothing_runs(cluster)
        foreground.send_signal(signal.SIGINT)
        assert "Stopping." in foreground.stdout.read()
        assert foreground.wait(10) == 130
    assert nothing_runs(cluster)
    assert {node.desired for node in cluster.directory.require_state().nodes.values()} == {"stopped"}


def test_foreground_reports_crash_and_exits_on_down(cluster: Cluster) -> None:
    runner = Path(__file__).with_name("run_with_fakes.py")
    command = [sys.executable, str(runner), "up", "--data-dir", str(cluster.directory.root)]
    command += ["--port-base", str(cluster.base)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, **pipes) as foreground, killed_on_exit(foreground):  # type: ignore[call-overload]
        for line in foreground.stdout:
            if "Ctrl-C stops" in line:
                break
        os.kill(cluster.pid("kv-2"), signal.SIGSEGV)
        for line in foreground.stdout:
            if "kv-2 crashed" in line:
                break
        assert cluster.run("down") == 0
        assert "stopped by another command" in foreground.stdout.read()
        assert foreground.wait(10) == 0


def test_service_dependencies_are_started(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "lock") == 0
    assert list(cluster.directory.require_state().nodes) == ["kv-1", "kv-2", "kv-3", "lock-1", "lock-2"]
    assert f" 127.0.0.1:{cluster.base + 50}\n" in capsys.readouterr().out
    assert cluster.run("env") == 0
    assert f"ORRERY_LOCK_ENDPOINTS=127.0.0.1:{cluster.base + 50}," in capsys.readouterr().out


def test_a_cluster_keeps_the_services_that_were_chosen(cluster: Cluster) -> None:
    for chosen, kept in (("kv", ["kv"]), ("lock", ["kv", "lock"])):
        assert cluster.up("--services", chosen) == 0
        assert cluster.run("down") == 0
        assert cluster.run("up", "--detach", "--port-base", str(cluster.base)) == 0
        assert cluster.directory.require_state().services == kept


def test_settings_are_kept(cluster: Cluster) -> None:
    def engines() -> set[str]:
        files = (cluster.directory.root / "config").glob("*.toml")
        return {tomllib.loads(file.read_text())["kv"]["engine"] for file in files}

    assert cluster.up("--set", "kv.engine=lsm", "--set", "kv.tick_ms=50", "--set", "kv.engine=btree") == 0
    assert engines() == {"btree"}
    assert cluster.run("down") == 0
    assert cluster.up() == 0
    assert engines() == {"btree"}
    assert cluster.directory.require_state().settings == {"kv": {"kv.engine": "btree", "kv.tick_ms": 50}}


def test_a_port_that_is_taken_for_udp_is_named(cluster: Cluster, capsys: Capture) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        stranger.bind(("127.0.0.1", cluster.base + 13))
        assert cluster.up() == 1
    error = capsys.readouterr().err
    assert f"UDP port {cluster.base + 13} is taken by pid {os.getpid()}" in error
    assert "kv-2 as its membership port" in error


def test_membership_key_is_private_and_persistent(cluster: Cluster) -> None:
    assert cluster.up() == 0
    keys = cluster.directory.membership_keys
    made = keys.read_text()
    assert stat.S_IMODE(keys.stat().st_mode) == 0o600
    assert stat.S_IMODE(keys.parent.stat().st_mode) == 0o700
    assert cluster.run("down") == 0
    assert cluster.up() == 0
    assert keys.read_text() == made
    assert cluster.run("reset", "--yes") == 0
    assert not keys.exists()


def test_up_prints_registry_examples(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    assert list(cluster.directory.require_state().nodes) == ["kv-1", "registry-1"]
    out = capsys.readouterr().out
    address = f"http://127.0.0.1:{cluster.base + 70}"
    assert f"curl {address}/v1/catalog/services\n" in out
    assert f"dig @127.0.0.1 -p {cluster.base + 74} kv.service.consul SRV\n" in out


def test_a_host_name_is_rejected(cluster: Cluster, capsys: Capture) -> None:
    with pytest.raises(SystemExit, match="2"):
        cluster.run("up", "--host", "db.test", "--insecure")
    assert "'db.test' is not an IP address" in capsys.readouterr().err


def test_the_host_name_that_release_0_4_stored_becomes_an_address(tmp_path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    state = Supervisor(directory).prepare_state(["kv"], "127.0.0.1", None, "small")
    state.host = "localhost"
    directory.save(state)
    (tmp_path / "data/kv-1/log").mkdir(parents=True)
    assert Supervisor(directory).prepare_state(None, None, None, None).host == "127.0.0.1"


def test_an_address_that_the_machine_lacks_is_not_reported_as_a_taken_port(cluster, monkeypatch, capsys) -> None:
    reason = f"the port cannot be used: {os.strerror(errno.EADDRNOTAVAIL)}"
    monkeypatch.setattr("orrery.supervision.supervisor.port_unavailable_reason", lambda *_, **__: reason)
    assert cluster.up() == 1
    assert "No interface of this machine has the address 127.0.0.1" in capsys.readouterr().err
