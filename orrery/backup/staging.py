"""Fills a data directory so that a crash leaves it either complete or recognizably unfinished.

The directory may be a mount point, which cannot be renamed and contains `lost+found`. The data is therefore written to
a subdirectory and then moved up, entry by entry. One entry marks the directory as complete and is moved last.

The object store's drives may be further mount points inside it. Each gets a subdirectory of its own, which a symbolic
link connects to that of its parent, so that no file has to move between file systems.
"""

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from plugin.errors import OperatorError
from runtime.platform import sync_file

STAGING_DIRECTORY = ".restoring"
"""The name of the staging subdirectory. While it exists, the data directory holds an unfinished restore."""
_LOST_AND_FOUND = "lost+found"
_DRIVES = "drives"


def conflicting_file_names(root: Path) -> list[str]:
    """Returns the names in `root` that a restore must not overwrite. Empty drive directories do not count."""
    if not root.exists() or (root / STAGING_DIRECTORY).exists():
        return []
    drives = _drive_directories(root)
    names = set()
    for directory in (root, *drives):
        for entry in _list_data_entries(directory):
            if entry not in drives:
                top_level_name = entry.relative_to(root).parts[0]
                names.add(top_level_name)
    return sorted(names)


@contextmanager
def staged_directory(root: Path, last: str) -> Iterator[tuple[Path, Path]]:
    """Yields a staging directory and a scratch directory. On success, durably moves the staged entries to `root`, the
    entry named `last` last. Raises OSError, or OperatorError if another restore uses or filled `root`.
    """
    created = [directory for directory in (root, *root.absolute().parents) if not directory.exists()]
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _lock_directory(root):
        if (root / last).exists():
            raise OperatorError(f"another process has filled {root}; nothing was restored")
        unfinished = root / STAGING_DIRECTORY
        drives = _drive_directories(root)
        was_interrupted = unfinished.exists()
        data = _staging_path(root)
        scratch = unfinished / "scratch"
        try:
            for directory in data, scratch, *map(_staging_path, drives):
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir(mode=0o700, parents=True)
            for drive in drives:
                (_staging_path(drive.parent) / drive.name).symlink_to(_staging_path(drive).absolute())
            yield data, scratch
        except BaseException:
            leftovers = [drive / STAGING_DIRECTORY for drive in drives]
            # An interrupted restore may have moved entries to `root`, which must then stay marked as unfinished.
            leftovers += [data, scratch] if was_interrupted else [unfinished]
            for directory in leftovers:
                shutil.rmtree(directory, ignore_errors=True)
            if created:
                with suppress(OSError):
                    root.rmdir()
            raise
        sync_tree(data)
        changed_parents = [directory.absolute().parent for directory in created]
        for directory in (root, *changed_parents):
            _sync_path(directory)
        _move_staged_entries(root, drives, last)


def sync_tree(root: Path) -> None:
    """Makes a directory and everything in it durable. Raises OSError."""
    for parent, _, files in os.walk(root, followlinks=True):
        for name in (*files, "."):
            _sync_path(Path(parent, name))


def _move_staged_entries(root: Path, drives: list[Path], last: str) -> None:
    """Moves staged files and directories into place, replacing those of an interrupted restore."""
    for drive in reversed(drives):
        stale_entries = [entry for entry in _list_data_entries(drive) if entry not in drives]
        for entry in stale_entries:
            if entry.is_dir():
                shutil.rmtree(entry)
            else:
                entry.unlink()
        for entry in list(_staging_path(drive).iterdir()):
            entry.replace(drive / entry.name)
        shutil.rmtree(drive / STAGING_DIRECTORY)
        (_staging_path(drive.parent) / drive.name).unlink()
        _sync_path(drive)
    staged_entries = [entry for entry in _staging_path(root).iterdir() if entry.name != last]
    for entry in staged_entries:
        shutil.rmtree(root / entry.name, ignore_errors=True)
        entry.replace(root / entry.name)
    _sync_path(root)
    (_staging_path(root) / last).replace(root / last)
    _sync_path(root)
    shutil.rmtree(root / STAGING_DIRECTORY)
    _sync_path(root)


def _staging_path(directory: Path) -> Path:
    return directory / STAGING_DIRECTORY / "data"


def _list_data_entries(directory: Path) -> list[Path]:
    return [entry for entry in directory.iterdir() if entry.name not in (_LOST_AND_FOUND, STAGING_DIRECTORY)]


def _drive_directories(root: Path) -> list[Path]:
    parent = root / _DRIVES
    if not parent.is_dir():
        return []
    return [parent, *(entry for entry in _list_data_entries(parent) if entry.name.isdecimal() and entry.is_dir())]


@contextmanager
def _lock_directory(root: Path) -> Iterator[None]:
    """Locks the directory so that a concurrent restore cannot delete this one's files. Raises OperatorError."""
    descriptor = os.open(root, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with suppress(OSError):  # NFS cannot lock a directory.
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise OperatorError(f"another restore is writing to {root}") from None
        yield
    finally:
        os.close(descriptor)


def _sync_path(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
