"""Identifies the files that Orrery creates in a cluster's directory, to delete them and to hide them from git.

The directory may also hold the user's files: with `--data-dir .`, an application shares its `config` and `data`
directories with the cluster.
"""

import shutil
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from services.deployment.catalogue import SERVICES

_IGNORE_FILE = ".gitignore"
_IGNORE_HEADER = "# Created by Orrery: a cluster's directory contains secrets.\n"
_ROOT_FILES = ("state.json", "lock")
_HISTORIES = "chaos"


def _patterns() -> dict[str, list[str]]:
    """Returns the glob patterns of Orrery's entries in each subdirectory."""
    nodes = [f"{service}-{'[0-9]' * digits}" for service in SERVICES for digits in (1, 2)]
    configs = [f"{node}.{suffix}" for node in nodes for suffix in ("toml", "cut-links.json", "room")]
    logs = [f"{process}.{suffix}" for process in (*nodes, "console") for suffix in ("log", "log.1")]
    secrets = sorted({name for spec in SERVICES.values() for name in (*spec.secrets, *spec.secret_files)})
    return {
        "config": [*configs, "console.json", "shared-ports"],
        "logs": [*logs, "console.history", "console.history.1"],
        "data": [*nodes, "backup"],
        "secrets": [*secrets, "certificates", "console", "membership.keys"],
    }


def _is_owned(entry: Path, patterns: list[str]) -> bool:
    if entry.name == _IGNORE_FILE:
        return entry.is_file() and entry.read_bytes().startswith(_IGNORE_HEADER.encode())
    # An interrupted atomic write of NAME leaves a file named `.NAME.RANDOM`.
    name = entry.name[1:].rpartition(".")[0] if entry.name.startswith(".") else entry.name
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _entries(directory: Path) -> list[Path]:
    return sorted(directory.iterdir()) if directory.is_dir() else []


def hide_from_git(root: Path) -> None:
    """Writes a `.gitignore` that hides the whole directory, or only Orrery's files if the directory has others.

    An existing `.gitignore` is left unchanged.
    """
    patterns = _patterns()
    with suppress(OSError):  # A cluster must start on a full disk.
        if _is_owned(root / _IGNORE_FILE, []):
            return
        is_dedicated = all(_is_owned(entry, [*patterns, *_ROOT_FILES, _HISTORIES]) for entry in _entries(root)) and all(
            _is_owned(entry, [*own, "console-login.toml"])
            for name, own in patterns.items()
            for entry in _entries(root / name)
        )
        if is_dedicated:
            (root / _IGNORE_FILE).write_text(f"{_IGNORE_HEADER}*\n")
            return
        for name, own in patterns.items():
            (root / name).mkdir(mode=0o700, exist_ok=True)
            with suppress(FileExistsError), (root / name / _IGNORE_FILE).open("x") as file:
                file.write(_IGNORE_HEADER + "".join(f"/{pattern}\n" for pattern in (*own, _IGNORE_FILE)))


def remove_owned_files(root: Path) -> list[Path]:
    """Removes the cluster's files and the directories that are then empty. Returns the entries that remain."""
    kept = []
    for name, own in _patterns().items():
        for entry in _entries(root / name):
            if not _is_owned(entry, own):
                kept.append(entry)
            elif entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()
        with suppress(OSError):  # It is not empty, or it is a link or a mount point.
            (root / name).rmdir()
    for name in _ROOT_FILES:
        (root / name).unlink(missing_ok=True)
    if _is_owned(root / _IGNORE_FILE, []) and not kept:
        (root / _IGNORE_FILE).unlink()
    with suppress(OSError):
        root.rmdir()
    return kept
