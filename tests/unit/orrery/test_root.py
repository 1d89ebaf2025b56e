"""Root operates the cluster of another user, as with sudo or from cron."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from plugin.errors import OperatorError
from plugin.local import accounts
from plugin.local.liveness import process_start_time
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from tests.unit.free_ports import free_block

USER = 54321
AS_USER = {"user": USER, "group": USER, "extra_groups": []}

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


@pytest.fixture
def home():
    """The user's directory. Other users cannot enter pytest's temporary directories."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        os.chown(folder, USER, USER)
        yield Path(folder)


def orrery(home, *arguments, **user):
    command = [sys.executable, "-m", "orrery.main", *map(str, arguments), "--data-dir", str(home / "cluster")]
    environment = {"PATH": os.environ["PATH"]}
    done = subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, **user)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_root_backs_up_restarts_and_stops_the_cluster_and_leaves_everything_to_the_user(home, tmp_path):
    try:
        accounts.Account.of_file(home).require_readable_installation()
    except OperatorError:
        pytest.skip("other users cannot read this checkout or its Python")
    (tmp_path / "passphrase").write_text("secret")
    orrery(home, "up", "-d", "--services", "kv", "--profile", "small", "--port-base", free_block(), **AS_USER)
    try:
        orrery(home, "backup", tmp_path / "of-root")
        assert "(encrypted" in orrery(home, "backup", "of-user", "--passphrase-file", tmp_path / "passphrase")
        orrery(home, "restart")
        [node] = json.loads(orrery(home, "status", "--json"))
        assert Path(f"/proc/{node['pid']}").stat().st_uid == USER
        console = ClusterDirectory(str(home / "cluster")).require_state().console_pid
        assert Path(f"/proc/{console}").stat().st_uid == USER
        orrery(home, "kill", "kv-1", **AS_USER)
    finally:
        orrery(home, "down")
    assert [path for path in home.rglob("*") if path.lstat().st_uid != USER] == []


def test_root_starts_nothing_from_an_installation_that_the_user_cannot_read(home, tmp_path, monkeypatch):
    directory = ClusterDirectory(str(home))
    directory.save(ClusterState("127.0.0.1", 20000, "small", "token"))
    os.chown(directory.state_file, USER, USER)
    (tmp_path / "accounts.py").touch(mode=0o600)
    monkeypatch.setattr(accounts, "__file__", str(tmp_path / "accounts.py"))
    with pytest.raises(OperatorError, match="run this command as that user"):
        directory.become_owner()


def test_a_state_file_that_names_an_unrelated_process_of_root_is_still_the_users(home):
    directory = ClusterDirectory(str(home))
    node = NodeState("kv", "running", os.getpid(), process_start_time(os.getpid()))
    directory.save(ClusterState("127.0.0.1", 20000, "small", "token", {"kv-1": node}))
    os.chown(directory.state_file, USER, USER)
    assert directory.other_owner().uid == USER
