import subprocess

import pytest

from cluster.service import data_directory
from orrery.maintenance import members
from orrery.supervision.owned_files import find_conflicts, hide_from_git, remove_owned_files
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

OWNED = (
    "config/kv-1.toml",
    "config/.kv-1.toml.x81k",
    "data/objects-12/drives/0/volume",
    f"data/objects-12/{data_directory.FILE}",
    "data/kv-1/lock",
    "logs/kv-1.log.1",
    "secrets/membership.keys",
    "secrets/objects.root_secret_key",
    "secrets/certificates/ca.key",
    "secrets/certificates/kv-1.crt",
    "secrets/certificates/pyiceberg/.pyiceberg.yaml",
    "secrets/certificates/users/ada.key",
    "data/orrery-backup-scratch/4711/kv-0",
)
FOREIGN = ("config/settings.toml", "data/kv-1-copy/wal", "data/users.csv", "logs/app.log", "secrets/api.key")
LIKE_NODES = ("data/cache-1/page.html", "data/search-2")
IN_SHARED = ("data/backup/2026/dump.sql", "secrets/certificates/shop.key")


def create(root, names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)


def files_in(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file())


def untracked(repository):
    subprocess.run(["git", "init", "-q"], cwd=repository, check=True)
    command = ["git", "ls-files", "--others", "--exclude-per-directory=.gitignore"]
    return subprocess.check_output(command, cwd=repository, text=True).splitlines()


@pytest.mark.parametrize(
    "foreign", [(), FOREIGN, IN_SHARED, LIKE_NODES, ("README.md", ".gitignore", "data/.gitignore")]
)
def test_removal_keeps_only_foreign_files(tmp_path, foreign):
    root = tmp_path / "my cluster"
    create(root, (*OWNED, *foreign, "state.json", "lock"))
    (root / "data/backup").mkdir(exist_ok=True)
    hide_from_git(root)
    remove_owned_files(root, ["kv-1"])
    assert files_in(root) == sorted(foreign)
    assert root.exists() == bool(foreign)


def test_removal_does_not_follow_the_link_of_a_node(tmp_path):
    create(tmp_path, ["elsewhere/photo.jpg", "cluster/data/kv-2/wal"])
    (tmp_path / "cluster/data/kv-1").symlink_to(tmp_path / "elsewhere")
    assert remove_owned_files(tmp_path / "cluster", ["kv-1", "kv-2"]) == []
    assert files_in(tmp_path) == ["elsewhere/photo.jpg"]


def test_new_node_does_not_take_a_directory_with_foreign_files(tmp_path):
    create(tmp_path, LIKE_NODES)
    (tmp_path / "data/kv-1/lost+found").mkdir(parents=True)
    supervisor = Supervisor(ClusterDirectory(str(tmp_path)))
    assert list(supervisor.prepare_state(["kv"], "127.0.0.1", None, "small").nodes) == ["kv-1"]
    with pytest.raises(OperatorError, match="cache-1 has files that Orrery did not create"):
        supervisor.prepare_state(["cache"], "127.0.0.1", None, "small")


def test_added_node_does_not_take_a_directory_with_foreign_files(tmp_path, monkeypatch):
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    directory.save(Supervisor(directory).prepare_state(["gateway"], "127.0.0.1", None, "standard"))
    create(tmp_path, [f"data/{members.unused_node_names(directory.require_state(), 'gateway')[0]}/page.html"])
    monkeypatch.setattr(Supervisor, "require_free_ports", lambda *_: pytest.fail("the node is being created"))
    with pytest.raises(OperatorError, match="has files that Orrery did not create"):
        members.add(directory, service="gateway", wait=0, registry=None)


def test_git_ignores_a_dedicated_directory(tmp_path):
    (tmp_path / ".orrery").mkdir()
    hide_from_git(tmp_path / ".orrery")
    create(tmp_path / ".orrery", (*OWNED, "state.json"))
    assert untracked(tmp_path) == []


def test_git_ignores_the_chaos_histories_that_a_reset_keeps(tmp_path):
    (root := tmp_path / ".orrery").mkdir()
    hide_from_git(root)
    create(root, ("chaos/run/kv.jsonl", "state.json"))
    remove_owned_files(root, ())
    assert (root / "chaos/run/kv.jsonl").exists()
    assert untracked(tmp_path) == []


def test_git_still_sees_the_files_of_an_application_that_shares_the_directory(tmp_path):
    create(tmp_path, FOREIGN)
    hide_from_git(tmp_path)
    create(tmp_path, [name for name in OWNED if "/." not in name])
    assert untracked(tmp_path) == sorted(FOREIGN)


@pytest.mark.parametrize("name", ["config/console.json", "lock", "logs/console.log", "secrets/certificates/ca.key"])
def test_application_file_with_one_of_the_names_prevents_a_new_cluster(tmp_path, name):
    create(tmp_path / "dedicated", [name])
    assert find_conflicts(tmp_path / "dedicated") == []
    create(tmp_path / "shared", [*FOREIGN, *IN_SHARED])
    assert find_conflicts(tmp_path / "shared") == []
    create(tmp_path / "shared", [name])
    assert find_conflicts(tmp_path / "shared") == [tmp_path / "shared" / name]
    hide_from_git(tmp_path / "shared")  # After this step of a failed start, the files are Orrery's.
    assert find_conflicts(tmp_path / "shared") == []


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_start_makes_existing_data_and_logs_private(cluster, is_shared):
    assert cluster.up("--profile", "small") == cluster.run("down") == 0
    files = [cluster.directory.data_path("kv-1"), cluster.directory.log_path("kv-1")]
    directories = [path.parent for path in files]
    for path in (*files, *directories):
        path.chmod(0o755)
    if is_shared:
        for directory in directories:
            (directory / "mine.txt").touch()
    assert cluster.up() == 0
    assert {path.stat().st_mode & 0o77 for path in (files if is_shared else directories)} == {0}
    assert all(directory.stat().st_mode & 0o77 for directory in directories) == is_shared
