"""Finding the project file and the cluster's directory."""

import os
from pathlib import Path

import pytest

from orrery.main import command_parser, main
from plugin.local.discovery import default_data_dir, locate


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    """Changes to `home/shop/src` in a temporary directory, and returns `home`."""
    (tmp_path / "home/shop/src").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "home/shop/src")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    return tmp_path / "home"


def add_cluster(directory):
    (directory / ".orrery").mkdir()
    (directory / ".orrery/state.json").write_text("{}")


@pytest.mark.parametrize("command", ["status", "requests", "broker topic list", "users list"])
def test_every_command_uses_the_directory_next_to_the_file(root, command):
    (root / "shop/orrery.toml").write_text("")
    assert command_parser().parse_args(command.split()).data_dir == str(root / "shop/.orrery")


def test_precedence(root, monkeypatch):
    (root / "shop/orrery.toml").write_text("not TOML")
    assert locate().project_file == root / "shop/orrery.toml"
    Path(".orrery").mkdir()
    assert locate()[:2] == (".orrery", None)
    monkeypatch.setenv("ORRERY_DATA_DIR", "chosen")
    assert default_data_dir() == "chosen"


@pytest.mark.parametrize("text", ['node = "kv-1"', '[kv]\nengine = "lsm"', '[log]\nlevel = "debug"'])
def test_a_node_configuration_is_not_a_project_file(root, text):
    (root / "shop/orrery.toml").write_text(text)
    assert locate()[:2] == (".orrery", None)


def test_the_files_of_another_user_are_ignored(root, monkeypatch):
    (root / "shop/orrery.toml").write_text("")
    add_cluster(root / "shop")
    monkeypatch.setattr(os, "geteuid", lambda: root.stat().st_uid + 1)
    assert locate() == (".orrery", None, [root / "shop/orrery.toml"])


def test_a_parent_cluster_is_found_only_inside_the_repository_and_below_home(root):
    add_cluster(root)
    add_cluster(root.parent)
    assert default_data_dir() == ".orrery"
    add_cluster(root / "shop")
    (root / "shop/.git").mkdir()
    assert default_data_dir() == str(root / "shop/.orrery")
    Path(".git").touch()
    assert default_data_dir() == ".orrery"


def test_reset_does_not_wipe_a_parent_cluster_unasked(root, capsys):
    add_cluster(root / "shop")
    assert main(["reset", "--yes"]) == 2
    assert "name it with --data-dir" in capsys.readouterr().err
    assert (root / "shop/.orrery/state.json").exists()


@pytest.mark.parametrize(("kind", "has_own_cluster"), [("worktrees", True), ("modules", False)])
def test_a_nested_worktree_is_a_checkout_of_its_own(kind, has_own_cluster, tmp_path):
    (tmp_path / "orrery.toml").touch()
    (tmp_path / "nested").mkdir()
    (tmp_path / "nested/.git").write_text(f"gitdir: {tmp_path}/.git/{kind}/nested\n")
    assert locate(tmp_path / "nested").data_dir == (".orrery" if has_own_cluster else str(tmp_path / ".orrery"))
