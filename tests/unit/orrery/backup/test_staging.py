"""A restore fills a directory that cannot be renamed, durably, and can be repeated after a crash at any step."""

import os
from itertools import count
from pathlib import Path

import pytest

from orrery.backup import staging
from orrery.backup.staging import conflicting_file_names, staged_directory
from plugin.errors import OperatorError


def fill(root: Path) -> None:
    with staged_directory(root, "raft") as (data, scratch):
        for name in ("drives", "raft"):
            (data / name).mkdir(exist_ok=True)
            (data / name / "file").write_text(name)
        (data / "generation.json").write_text("{}")
        (scratch / "temporary").write_text("")


def test_a_mount_point_keeps_its_inode_and_its_lost_and_found(tmp_path):
    (tmp_path / "lost+found").mkdir()
    inode = tmp_path.stat().st_ino
    assert conflicting_file_names(tmp_path) == []
    fill(tmp_path)
    assert sorted(os.listdir(tmp_path)) == ["drives", "generation.json", "lost+found", "raft"]
    assert tmp_path.stat().st_ino == inode
    assert conflicting_file_names(tmp_path) == ["drives", "generation.json", "raft"]


def test_all_other_entries_are_durable_before_the_last_one_appears(tmp_path, monkeypatch):
    root = tmp_path / "new" / "data"
    synced = []
    monkeypatch.setattr(
        staging, "_sync_path", lambda path: synced.append((path, {each.name for each in root.iterdir()}))
    )
    fill(root)
    paths = [path for path, _ in synced]
    assert {tmp_path, tmp_path / "new", root / ".restoring/data/raft/file", root / ".restoring/data/raft"} <= set(paths)
    assert [names - {".restoring"} for path, names in synced if path == root][1:3] == [
        {"drives", "generation.json"},
        {"drives", "generation.json", "raft"},
    ]


def test_a_restore_that_crashed_while_it_moved_the_entries_is_repeated(tmp_path, monkeypatch):
    replace = Path.replace
    for survived in range(3):
        root = tmp_path / str(survived)
        calls = count()

        def crash(path, target, calls=calls, survived=survived):
            if next(calls) == survived:
                raise KeyboardInterrupt
            return replace(path, target)

        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", crash)
            with pytest.raises(KeyboardInterrupt):
                fill(root)
        assert not (root / "raft").exists()
        assert conflicting_file_names(root) == []
        fill(root)
        assert conflicting_file_names(root) == ["drives", "generation.json", "raft"]


def test_a_failed_restore_leaves_nothing(tmp_path):
    with pytest.raises(ValueError, match="damaged"), staged_directory(tmp_path / "new", "raft"):
        raise ValueError("damaged")
    assert list(tmp_path.iterdir()) == []


def test_a_second_restore_into_the_same_directory_is_rejected(tmp_path):
    with staged_directory(tmp_path, "raft") as (data, _):
        (data / "raft").write_text("first")
        with pytest.raises(OperatorError, match="another restore"):
            fill(tmp_path)
    with pytest.raises(OperatorError, match="has filled"):
        fill(tmp_path)
    assert (tmp_path / "raft").read_text() == "first"


def test_drives_on_other_disks_are_filled_in_place_after_a_crash_at_any_step(tmp_path, monkeypatch):
    def fill_drive(root, disk, file):
        with staged_directory(root, "raft") as (data, _):
            assert (data / "drives/0").resolve().is_relative_to(disk)
            for name in (f"drives/0/{file}", "drives/0.id", "raft"):
                (data / name).write_text(name)

    replace = Path.replace
    for survived in range(3):
        root, disk, calls = tmp_path / str(survived), tmp_path / f"disk-{survived}", count()
        (disk / "lost+found").mkdir(parents=True)
        (root / "drives").mkdir(parents=True)
        (root / "drives/0").symlink_to(disk)
        assert conflicting_file_names(root) == []

        def crash(path, target, calls=calls, survived=survived):
            if next(calls) == survived:
                raise KeyboardInterrupt
            return replace(path, target)

        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", crash)
            with pytest.raises(KeyboardInterrupt):
                fill_drive(root, disk, "first")
        assert conflicting_file_names(root) == []
        fill_drive(root, disk, "second")
        assert sorted(os.listdir(disk)) == ["lost+found", "second"]
        assert sorted(os.listdir(root / "drives")) == ["0", "0.id"]
        assert conflicting_file_names(root) == ["drives", "raft"]
