"""`orrery snapshot`, `orrery run --from` and `orrery run --keep-on-failure` with real processes."""

import errno
import shlex
import shutil
import subprocess
import sys
from contextlib import closing

import pytest

from orrery.backup.storage import FolderStorage
from orrery.snapshots import actions, checkpoints
from orrery.snapshots.actions import restore_snapshot, save_snapshot
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from tests.conformance.backup.commands import (
    SERVICES,
    SMALL,
    assert_everywhere,
    environment,
    orrery,
    orrery_json,
    write_everywhere,
)
from tests.conformance.clusters import ORRERY, OrreryCluster

pytestmark = pytest.mark.timeout(300)
APPEND = """
import os, socket, sys, urllib.parse
url = urllib.parse.urlsplit(os.environ["REDIS_URL"])
connection = socket.create_connection((url.hostname, url.port))
connection.sendall(f'APPEND words " {sys.argv[1]}"\\r\\nGET words\\r\\nQUIT\\r\\n'.encode())
print(connection.makefile().readlines()[2].strip())
"""
"""A script that appends its argument to a key of the cache, and prints the key's value."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The directory of a running cluster whose snapshot `seeded` has the value `first` in each service."""
    folder = tmp_path_factory.mktemp("project") / ".orrery"
    with closing(OrreryCluster(folder, services=SERVICES, options=SMALL)):
        write_everywhere(environment(folder), b"first")
        snapshot(folder, "save", "seeded")
        yield folder


def snapshot(folder, *arguments, code=0):
    return orrery("snapshot", *arguments, "--data-dir", folder, code=code)


def append_to_cache(folder, word):
    return subprocess.check_output([sys.executable, "-c", APPEND, word], env=environment(folder), text=True).strip()


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != "running"}


def test_a_restore_can_be_undone_and_keeps_addresses_and_keys(folder):
    env = environment(folder)
    write_everywhere(env, b"second")
    assert "--yes" in snapshot(folder, "restore", "seeded", code=2).stderr
    snapshot(folder, "restore", "seeded", "--yes")
    assert_everywhere(env, b"first")
    snapshot(folder, "restore", "before-restore", "--yes")
    assert_everywhere(env, b"second")

    rows = orrery_json("snapshot", "list", "--data-dir", folder)
    assert [row["name"] for row in rows] == ["before-restore", "before-undo", "seeded"]
    assert len(orrery_json("backup", "list", folder / "snapshots/before-restore")) == 1
    assert not list(folder.glob("config/orrery-checkpoints/*"))


def test_a_failed_undo_can_be_repeated(folder, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    env = environment(folder)
    write_everywhere(env, b"precious")
    snapshot(folder, "restore", "seeded", "--yes")
    monkeypatch.setattr(checkpoints, "restore_checkpoint", fail)
    with pytest.raises(OSError, match="No space"):
        actions.restore_snapshot(ClusterDirectory(str(folder)), "before-restore")
    assert not list(folder.glob("config/orrery-checkpoints/*"))
    snapshot(folder, "restore", "before-restore", "--yes")
    assert_everywhere(env, b"precious")


def test_a_bad_name_or_a_damaged_snapshot_changes_nothing(folder):
    env = environment(folder)
    write_everywhere(env, b"current")
    assert "not a valid snapshot name" in snapshot(folder, "save", "../seeded", code=2).stderr
    assert "there is no snapshot other" in snapshot(folder, "restore", "other", "--yes", code=2).stderr

    damaged = shutil.copytree(folder / "snapshots/seeded", folder / "snapshots/damaged")
    chunk = max(damaged.glob("orrery-chunks/*/*"), key=lambda path: path.stat().st_size)
    chunk.write_bytes(chunk.read_bytes()[::-1])
    assert "is damaged" in snapshot(folder, "restore", "damaged", "--yes", code=1).stderr
    assert_everywhere(env, b"current")
    snapshot(folder, "delete", "damaged")
    assert not damaged.exists()


@pytest.mark.parametrize("name", ["seeded", "new"])
def test_a_save_on_a_full_disk_leaves_the_snapshots_as_they_were(folder, monkeypatch, name):
    async def sync(self):
        raise OSError(errno.ENOSPC, "No space left on device")

    write_everywhere(environment(folder), b"unsaved")
    earlier = files(folder / "snapshots")
    monkeypatch.setattr(FolderStorage, "sync", sync)
    with pytest.raises(OSError, match="No space"):
        save_snapshot(ClusterDirectory(str(folder)), name)
    assert files(folder / "snapshots") == earlier


@pytest.mark.parametrize("action", [save_snapshot, restore_snapshot])
def test_a_nearly_full_disk_is_reported_before_anything_is_written(folder, monkeypatch, action):
    write_everywhere(environment(folder), b"unsaved")
    earlier = files(folder / "snapshots")
    usage = shutil.disk_usage(folder)._replace(free=5 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(OperatorError, match="the disk is full"):
        action(ClusterDirectory(str(folder)), "seeded")
    assert files(folder / "snapshots") == earlier
    assert_everywhere(environment(folder), b"unsaved")


def test_a_failed_run_starts_again_elsewhere_without_its_seed_steps(tmp_path, monkeypatch):
    (tmp_path / "append.py").write_text(APPEND)
    append = shlex.join([sys.executable, str(tmp_path / "append.py")])
    here = tmp_path / "here"
    here.mkdir()
    (here / "orrery.toml").write_text(f'services = ["cache"]\n[create]\ncommands = ["{append} seed"]\n')
    elsewhere = shutil.copytree(here, tmp_path / "elsewhere")
    monkeypatch.chdir(here)
    failed = orrery("run", "--keep-on-failure", "--", "sh", "-c", f"{append} fail; exit 3", code=3)
    _, _, option, path, *_ = shlex.split(failed.stderr.splitlines()[-1])
    assert option == "--from"
    subprocess.run(["git", "init", "--quiet"], check=True)
    assert subprocess.check_output(["git", "add", "--dry-run", "."], text=True) == "add 'orrery.toml'\n"

    copy = shutil.copytree(path, elsewhere / ".orrery/snapshots/copy")
    earlier = files(copy)
    monkeypatch.chdir(elsewhere)
    script = (
        f"{append} one; {ORRERY} snapshot restore copy; {append} two; {ORRERY} snapshot restore start; {append} three"
    )
    output = orrery("run", "--from", "copy", "--", "sh", "-ec", script).stdout
    assert output.splitlines()[::2] == ["seed fail one", "seed fail two", "seed fail three"]
    assert files(copy) == earlier


def test_a_snapshot_survives_a_reset_and_a_change_of_members(tmp_path):
    with closing(OrreryCluster(tmp_path, services="cache", options=SMALL)) as cluster:
        assert append_to_cache(tmp_path, "saved") == "saved"
        cluster.command("snapshot", "save", "small")
        assert "Kept the snapshots: small" in cluster.command("reset", "--yes")
    with closing(OrreryCluster(tmp_path, services="cache")) as cluster:
        cluster.command("add", "cache")
        cluster.command("remove", "cache-1")
        cluster.command("snapshot", "restore", "small", "--yes")
        assert append_to_cache(tmp_path, "restored") == "saved restored"
