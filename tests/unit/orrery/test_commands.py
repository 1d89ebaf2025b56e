"""CLI commands on a running cluster of real processes."""

import errno
import json
import os
import re
import shutil
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Protocol
from unittest.mock import Mock

import pytest

from cluster.users.tokens import FAULTS, read_cluster_token
from orrery.main import main
from orrery.supervision import processes
from orrery.supervision.supervisor import Supervisor
from plugin.local.liveness import is_alive
from plugin.local.nodes import CONSOLE_PORT, SHARED_ADMIN_PORT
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


def status_rows(cluster: Cluster, capsys: Capture) -> dict[str, dict[str, object]]:
    capsys.readouterr()
    assert cluster.run("status", "--json") == 0
    return {row["node"]: row for row in json.loads(capsys.readouterr().out)}


def test_status_json_schema(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--profile", "small") == 0
    row = status_rows(cluster, capsys)["kv-1"]
    uptime_s = row.pop("uptime_s")
    assert isinstance(uptime_s, float)
    assert row == {
        "service": "kv",
        "node": "kv-1",
        "pid": cluster.pid("kv-1"),
        "state": "running",
        "role": "leader",
        "endpoints": {
            "etcd": f"http://127.0.0.1:{cluster.base}",
            "peer": f"127.0.0.1:{cluster.base + 1}",
            "admin": f"http://127.0.0.1:{cluster.base + 2}",
        },
        "data_dir": str(cluster.directory.data_path("kv-1")),
        "health": "",
        "health_age_s": 0.0,
        "problem": "",
        "notices": [],
        "pending_settings": {},
        "majority": True,
        "replicas": [],
        "missing_replicas": [],
        "placement": None,
        "faults": {"paused": False, "cut_to": []},
    }


def test_status_fits_into_a_terminal(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "kv,lock,registry,broker,objects,gateway") == 0
    capsys.readouterr()
    assert cluster.run("status") == 0
    table = capsys.readouterr().out.partition("\n\n")[0]
    assert max(map(len, table.splitlines())) <= 80


def test_status_distinguishes_stopped_killed_and_crashed(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("kill", "kv-1") == 0
    assert cluster.run("stop", "kv-2") == 0
    os.kill(cluster.pid("kv-3"), signal.SIGKILL)
    os.waitpid(cluster.pid("kv-3"), 0)
    seen = status_rows(cluster, capsys)
    assert {node: row["state"] for node, row in seen.items()} == {
        "kv-1": "killed",
        "kv-2": "stopped",
        "kv-3": "crashed",
    }
    assert {row["pid"] for row in seen.values()} == {None}
    for node in seen:
        assert cluster.run("start", node) == 0
    assert {row["state"] for row in status_rows(cluster, capsys).values()} == {"running"}
    assert cluster.run("start", "kv-1") == 1
    assert "kv-1 is already running" in capsys.readouterr().err


def test_status_reports_crash_cause(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    full = "SyncFailed: [Errno 28] No space left on device"
    time = datetime.now(UTC).isoformat(timespec="milliseconds")
    for node in ("kv-2", "kv-3"):
        os.kill(cluster.pid(node), signal.SIGKILL)
        os.waitpid(cluster.pid(node), 0)
    with cluster.directory.log_path("kv-2").open("a") as log:
        log.write(json.dumps({"time": time, "level": "critical", "message": "the process ends", "cause": full}) + "\n")
        log.write(json.dumps({"time": time, "level": "info", "message": "one word more"}) + "\n")
    seen = status_rows(cluster, capsys)
    assert seen["kv-1"]["problem"] == ""
    assert seen["kv-2"]["problem"] == full
    assert "may have been killed" in str(seen["kv-3"]["problem"])
    assert cluster.run("status") == 0
    assert f"kv-2 crashed: {full}\n" in capsys.readouterr().out


def test_status_reports_lost_quorum(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("kill", "kv-3") == 0
    assert {row["majority"] for row in status_rows(cluster, capsys).values()} == {True}
    assert cluster.run("kill", "kv-2") == 0
    assert {row["majority"] for row in status_rows(cluster, capsys).values()} == {False}
    assert cluster.run("status") == 0
    assert "kv has no majority: 1 of 3 members are available, 2 required." in capsys.readouterr().out
    # Two followers form a majority, but have no leader: the fake leader is always kv-1.
    assert cluster.run("start", "kv-2", "kv-3") == 0
    assert cluster.run("kill", "kv-1") == 0
    assert {row["majority"] for row in status_rows(cluster, capsys).values()} == {False}
    assert cluster.run("status") == 0
    assert "kv has no leader now" in capsys.readouterr().out
    assert cluster.run("down") == 0
    capsys.readouterr()
    assert cluster.run("status") == 1
    assert "no majority" not in capsys.readouterr().out, "nobody misses it when all were stopped"


def test_status_reports_paused_process(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--profile", "small") == 0
    pid = cluster.pid("kv-1")
    os.kill(pid, signal.SIGSTOP)
    os.waitid(os.P_PID, pid, os.WSTOPPED)
    row = status_rows(cluster, capsys)["kv-1"]
    assert (row["state"], row["majority"]) == ("unready", False)
    assert row["problem"] == "it is paused; `orrery resume kv-1` resumes it"
    os.kill(pid, signal.SIGCONT)


def test_multi_node_command_reports_each_error(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("kill", "kv-1", "kv-9", "kv-3", "kv-1") == 2
    told = capsys.readouterr()
    assert "no node 'kv-9'" in told.err
    assert told.err.count("\n") == 1
    assert {node: row["state"] for node, row in status_rows(cluster, capsys).items()} == {
        "kv-1": "killed",
        "kv-2": "running",
        "kv-3": "killed",
    }
    assert cluster.run("kill", "kv-1", "kv-2") == 1
    assert "kv-1 is not running" in capsys.readouterr().err
    cluster.mood("kv-1", "crash")
    assert cluster.run("start", "kv-1", "kv-2", "kv-3") == 1
    assert "kv-1 exited with code 3" in capsys.readouterr().err
    assert {node: row["state"] for node, row in status_rows(cluster, capsys).items()} == {
        "kv-1": "crashed",
        "kv-2": "running",
        "kv-3": "running",
    }
    assert cluster.run("stop", "kv-9", "kv-2", "kv-3") == 2
    assert {row["pid"] for row in status_rows(cluster, capsys).values()} == {None}


def test_start_leaves_unready_node_running(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert cluster.run("kill", "kv-2") == 0
    cluster.mood("kv-2", "unready")
    assert cluster.run("start", "kv-2", "--wait", "0.5") == 1
    assert "is not ready after" in capsys.readouterr().err
    assert status_rows(cluster, capsys)["kv-2"]["state"] == "unready"


def test_waiting_start_does_not_block_other_commands(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    for node in ("kv-1", "kv-2"):
        assert cluster.run("kill", node) == 0
    cluster.mood("kv-1", "unready")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(cluster.run, "start", "kv-1", "--wait", "60")
        while cluster.directory.require_state().nodes["kv-1"].desired != "running":
            assert not waiting.done()
        # While that command waits for readiness, another one can start a peer.
        assert cluster.run("start", "kv-2") == 0
        assert not waiting.done()
        assert cluster.run("kill", "kv-1") == 0
        assert waiting.result() == 1
    assert "kv-1 exited on signal 9 before it was ready" in capsys.readouterr().err


def test_restart_stops_at_first_unready_node(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    before = {node: row["pid"] for node, row in status_rows(cluster, capsys).items()}
    cluster.mood("kv-3", "unready")
    assert cluster.run("restart", "--wait", "4") == 1
    assert "kv-3 was not ready after 4 s" in capsys.readouterr().err
    after = {node: row["pid"] for node, row in status_rows(cluster, capsys).items()}
    assert [node for node in before if before[node] == after[node]] == ["kv-1"]  # The leader is last.


@pytest.mark.parametrize("command", ["stop", "start", "restart", "kill", "logs"])
def test_unknown_node_error_lists_known_nodes(cluster: Cluster, capsys: Capture, command: str) -> None:
    assert cluster.up("--profile", "small") == 0
    assert cluster.run(command, "kv-9") == 2
    assert "'kv-9'; there are: " in capsys.readouterr().err


def test_reused_pid_is_never_signalled(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--profile", "small") == 0
    assert cluster.run("down") == 0
    state = cluster.directory.require_state()
    state.nodes["kv-1"].pid = os.getpid()  # Simulate PID reuse.
    state.nodes["kv-1"].desired = "running"
    cluster.directory.save(state)
    assert status_rows(cluster, capsys)["kv-1"]["state"] == "crashed"
    assert cluster.run("kill", "kv-1") == 1
    assert cluster.run("down") == 0  # The test passes if this process survives.


def test_process_ignoring_sigterm_is_killed(cluster: Cluster, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orrery.supervision.supervisor.STOP_S_MAX", 0.3)
    cluster.mood("kv-1", "stubborn")
    assert cluster.up() == 0
    assert cluster.run("down") == 0
    assert "kv-1  killed because it did not stop in time" in capsys.readouterr().out
    assert all(not is_alive(node.pid, node.start) for node in cluster.directory.require_state().nodes.values())


def test_down_stops_and_reports_the_console_after_all_nodes_were_killed(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--profile", "small") == 0
    assert cluster.run("kill", "kv-1") == 0
    state = cluster.directory.require_state()
    assert is_alive(state.console_pid, state.console_start)
    capsys.readouterr()
    assert cluster.run("down") == 0
    assert capsys.readouterr().out == "console  stopped\n"
    assert not is_alive(state.console_pid, state.console_start)


def test_console_is_stopped_if_its_pid_cannot_be_saved(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    assert cluster.up("--profile", "small") == 0
    assert cluster.run("down") == 0
    state = cluster.directory.require_state()
    monkeypatch.setattr(cluster.directory, "save", Mock(side_effect=OSError(errno.ENOSPC, "the disk is full")))
    with pytest.raises(OSError, match="the disk is full"):
        Supervisor(cluster.directory).start_console(state)
    assert not processes.send_signal(state.console_pid, state.console_start, signal.SIGKILL)


def test_env_prints_client_variables(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.run("env") == 1
    assert "there is no cluster" in capsys.readouterr().err
    assert cluster.up() == 0
    capsys.readouterr()
    assert cluster.run("env") == 0
    endpoints = ",".join(f"http://127.0.0.1:{cluster.base + offset}" for offset in (0, 10, 20))
    console = f"http://127.0.0.1:{cluster.base + CONSOLE_PORT}/#{cluster.directory.console_edit_key.read_text()}"
    token = read_cluster_token(str(cluster.directory.membership_keys), FAULTS)
    expected = (
        f"export ORRERY_HOST=127.0.0.1\nexport ORRERY_ETCD_PORT={cluster.base}\n"
        f"export ETCDCTL_API=3\nexport ETCDCTL_ENDPOINTS={endpoints}\n"
        f"export ORRERY_FAULTS_URL=http://127.0.0.1:{cluster.base + SHARED_ADMIN_PORT}/faults\n"
        f"export ORRERY_FAULTS_TOKEN={token}\nexport ORRERY_CONSOLE_URL={console}"
    )
    assert capsys.readouterr().out.partition("export _ORRERY_EXPORTED=")[0] == expected


def test_reset_needs_confirmation_and_keeps_foreign_files(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    assert (cluster.directory.root / ".gitignore").read_text().endswith("\n*\n")
    stranger = cluster.directory.root / "mine.txt"
    stranger.write_text("not Orrery's")
    assert cluster.run("reset") == 2
    assert "It is running (kv-1, kv-2, kv-3) and will be stopped" in capsys.readouterr().err
    before = cluster.directory.require_state()
    assert cluster.run("reset", "--yes") == 0
    assert all(not is_alive(node.pid, node.start) for node in before.nodes.values())
    assert [path.name for path in cluster.directory.root.iterdir()] == ["mine.txt"]
    assert cluster.run("reset", "--yes") == 0
    assert cluster.run("status", "--json") == 1
    assert capsys.readouterr().out.endswith("[]\n")


def test_log_lines_are_prefixed_with_node(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    cluster.directory.log_path("kv-2").write_text("one\ntwo\nthree\n")
    capsys.readouterr()
    assert cluster.run("logs", "kv-2", "--lines", "2") == 0
    assert capsys.readouterr().out == "kv-2 | two\nkv-2 | three\n"
    assert cluster.run("logs", "kv", "--lines", "1") == 0
    assert {line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()} == {"kv-1", "kv-2", "kv-3"}


@pytest.mark.parametrize(("tail", "count"), [("all", 3000), ("-1", 3000), ("2500", 2500), ("0", 0)])
def test_tail_covers_a_large_and_rotated_log(cluster: Cluster, capsys: Capture, tail: str, count: int) -> None:
    assert cluster.up() == 0
    lines = [f"{number:01000}\n" for number in range(3000)]
    log = cluster.directory.log_path("kv-2")
    log.with_suffix(".log.1").write_text("".join(lines[:1000]))
    log.write_text("".join(lines[1000:]))
    capsys.readouterr()
    assert cluster.run("logs", "kv-2", "--tail", tail) == 0
    printed = capsys.readouterr().out.splitlines()
    assert [int(line.removeprefix("kv-2 | ")) for line in printed] == list(range(3000 - count, 3000))


def test_shared_log_is_tailed_per_node(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    nodes = ["registry-1", *["kv-1"] * 5]
    lines = [json.dumps({"node": node, "message": number}) for number, node in enumerate(nodes)]
    cluster.directory.log_path("kv-1").write_text("\n".join(lines) + "\n")
    capsys.readouterr()
    assert cluster.run("logs", "registry-1", "--lines", "2") == 0
    assert capsys.readouterr().out == f"registry-1 | {lines[0]}\n"
    assert cluster.run("logs", "kv", "--lines", "2") == 0
    assert capsys.readouterr().out == f"kv-1 | {lines[-2]}\nkv-1 | {lines[-1]}\n"


def test_colocated_nodes_are_killed_and_started_together(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up("--services", "registry", "--profile", "small") == 0
    capsys.readouterr()
    assert cluster.run("kill", "kv-1", "registry-1") == 0
    killed = "kv-1 (with registry-1, in one process) killed; `orrery start kv-1` starts it again.\n"
    assert capsys.readouterr().out == killed
    cluster.mood("registry-1", "unready")
    assert cluster.run("start", "kv-1", "--wait", "3") == 1
    output = capsys.readouterr()
    assert "registry-1  waiting: leader known" in output.out
    assert "(with registry-1, in one process) is running, but is not ready after" in output.err


def test_health_follows_readiness(cluster: Cluster, capsys: Capture) -> None:
    cluster.mood("kv-1", "")
    assert cluster.up("--profile", "small") == 0
    admin = f"127.0.0.1:{cluster.base + 2}"
    assert main(["health", "--admin", admin]) == 0
    cluster.run("kill", "kv-1")
    assert main(["health", "--admin", admin]) == 1
    assert "refused" in capsys.readouterr().err
    assert main(["health", "--admin", "nonsense"]) == 2


@pytest.mark.parametrize("command", ["heal", "heal --all", "add kv", "remove kv-1"])
def test_a_change_reports_a_missing_cluster(cluster: Cluster, capsys: Capture, command: str) -> None:
    assert cluster.run(*command.split()) == 1
    assert "there is no cluster" in capsys.readouterr().err


def test_commands_without_existing_cluster(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.run("down") == 0
    assert cluster.run("status") == 1
    assert f"there is no cluster in {cluster.directory.root}; `orrery up` creates one" in capsys.readouterr().err
    assert cluster.run("stop", "kv-1") == 1
    assert cluster.run("logs") == 1
    assert not cluster.directory.root.exists()


def test_invalid_state_file_is_named_in_error(cluster: Cluster, capsys: Capture) -> None:
    cluster.directory.root.mkdir()
    cluster.directory.state_file.write_text('{"format": 1, "nodes": 3}')
    for command in ("status", "down", "env"):
        assert cluster.run(command) == 1
        assert str(cluster.directory.state_file) in capsys.readouterr().err
    cluster.directory.state_file.unlink()


def test_unknown_state_fields_are_preserved(cluster: Cluster) -> None:
    assert cluster.up("--profile", "small") == 0
    state = json.loads(cluster.directory.state_file.read_text())
    cluster.directory.state_file.write_text(json.dumps({**state, "colour": "blue"}))
    assert cluster.run("status") == 0
    assert cluster.run("down") == 0
    assert cluster.up() == 0
    assert json.loads(cluster.directory.state_file.read_text())["colour"] == "blue"


def test_doctor_reports_ports_disk_and_tools(cluster: Cluster, capsys: Capture) -> None:
    assert cluster.up() == 0
    capsys.readouterr()
    cluster.run("doctor", "--json")
    findings = {finding["name"]: finding for finding in json.loads(capsys.readouterr().out)}
    assert findings["ports"]["level"] == "ok"
    assert "12 in use by this cluster" in findings["ports"]["detail"]
    assert findings["data directory"]["level"] == "ok"
    assert findings["disk sync"]["detail"].startswith("median ")
    assert set(findings) >= {"python", "open files", "disk space", "docker", "etcdctl"}
    assert {finding["level"] for finding in findings.values()} <= {"ok", "warning", "failure"}


def test_the_doctor_compares_clocks(cluster: Cluster, capsys: Capture) -> None:
    cluster.mood("kv-2", "early")
    assert cluster.up() == 0
    capsys.readouterr()
    cluster.run("doctor", "--json")
    (clocks,) = [finding for finding in json.loads(capsys.readouterr().out) if finding["name"] == "clocks"]
    assert (clocks["level"], clocks["nodes"]) == ("warning", ["kv-2"])
    assert re.match(r"kv-2 3,(59\d|600) s ahead;", clocks["detail"])


@pytest.mark.skipif(not os.path.ismount("/dev/shm"), reason="no second file system that everybody may write")
def test_doctor_checks_disk_of_each_node(cluster: Cluster, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    """kv-2's data is on another file system that is full, and kv-3's data path is not a directory."""
    assert cluster.up() == 0
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other:
        data = cluster.directory.data_path("kv-2")
        data.rmdir()
        data.symlink_to(other)
        cluster.directory.data_path("kv-3").rmdir()
        cluster.directory.data_path("kv-3").write_text("")
        usage = shutil.disk_usage
        monkeypatch.setattr(
            "orrery.cli.doctor.shutil.disk_usage",
            lambda place: usage(place)._replace(free=1000) if place == data else usage(place),
        )
        capsys.readouterr()
        assert cluster.run("doctor", "--json") == 1
        findings = json.loads(capsys.readouterr().out)
    levels = {(finding["name"], *finding["nodes"]): finding["level"] for finding in findings}
    assert levels["disk space", "kv-2"] == "failure"
    assert levels["disk space", "kv-1"] != "failure" or usage(cluster.directory.root).free < 256 << 20
    assert levels["data directory", "kv-3"] == "failure"
    assert {("disk inodes", "kv-2"), ("disk sync", "kv-1"), ("disk sync", "kv-2")} <= set(levels)


def test_a_service_stands_for_its_leader_or_its_nodes(cluster: Cluster, capsys: Capture) -> None:
    def active() -> list[str]:
        return [name for name, node in cluster.directory.require_state().nodes.items() if node.is_active]

    assert cluster.up("--services", "etcd,lock", "--dev") == cluster.run("status") == 0
    assert capsys.readouterr().out.count("Development mode is on") == 2
    assert cluster.run("pause", "etcd") == 0
    assert active() == ["kv-2", "kv-3", "lock-1", "lock-2"]
    assert cluster.run("resume", "kv") == cluster.run("partition", "lock") == cluster.run("kill", "kv", "lock") == 0
    assert "kv-1 is the leader of kv.\nlock has no leader; lock-1 is its first" in capsys.readouterr().out
    assert cluster.run("start", "lock") == cluster.run("pause", "kv-2") == 0
    assert active() == ["kv-3", "lock-1", "lock-2"]
    assert cluster.run("stop", "lock") == cluster.run("heal", "--all") == 0
    assert "Resumed kv-2.\nStarted kv-1, lock-1, lock-2." in capsys.readouterr().out
    assert (len(active()), cluster.directory.require_state().cuts) == (5, [])
