"""Identifies the files that Orrery creates in a cluster's directory, to delete them and to hide them from git.

The directory may also hold the user's files: with `--data-dir .`, an application shares its `config` and `data`
directories with the cluster.
"""

import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from plugin.errors import OperatorError
from plugin.local.state import BACKUP_SCRATCH, SNAPSHOTS
from runtime.platform import NOT_OWNER, restrict_to_owner

_IGNORE_FILE = ".gitignore"
_IGNORE_HEADER = "# Created by Orrery: a cluster's directory contains secrets.\n"
_ROOT_FILES = ("state.json", "lock")
_IDENTITY_FILE = "identity.json"  # Importing `cluster.service` for this name would slow every command.
_MOUNTS = {"drives", "lost+found"}
"""The entries of a new node's directory on which, or in which, the user has mounted disks."""
KAFKA_ADDRESS_FILE = "orrery-kafka-address"
"""The file in `config` with the published address of a container's Kafka port."""
CHECKPOINTS = "orrery-checkpoints"
"""The directory in `config` with the files that a restore or a reset gives to the nodes."""
_HISTORIES = "chaos"
_NODES = [f"{service}-{'[0-9]' * digits}" for service in SERVICES for digits in (1, 2)]
_CERTIFICATES = (*_NODES, *filter(None, (spec.shared_certificate for spec in SERVICES.values())))
_BACKUP_DIRECTORIES = (BACKUP_SCRATCH, "backup")
_SHARED_DIRECTORIES = {
    "certificates": [
        *(f"{name}.{suffix}" for name in (*_CERTIFICATES, "ca", "client", "console") for suffix in ("crt", "key")),
        *("client.p12", "client.pk8", "pyiceberg", "users"),
    ],
    "backup": [],  # Earlier releases leave it empty after a backup.
}
"""The patterns of Orrery's entries in those of its directories whose names an application may also use."""


def _patterns() -> dict[str, list[str]]:
    """Returns the glob patterns of Orrery's entries in each subdirectory."""
    configs = [f"{node}.{suffix}" for node in _NODES for suffix in ("toml", "cut-links.json", "room")]
    logs = [f"{process}.{suffix}" for process in (*_NODES, "console") for suffix in ("log", "log.1")]
    secrets = sorted({name for spec in SERVICES.values() for name in (*spec.secrets, *spec.secret_files)})
    return {
        "config": [
            *configs,
            "console.json",
            "orrery-directory",
            "orrery-init-pending",
            "orrery-processes",
            "orrery-project.json",
            "orrery-requests*",
            "orrery-sites",
            "orrery-snapshots-lock",
            KAFKA_ADDRESS_FILE,
            CHECKPOINTS,
            "shared-ports",
        ],
        "logs": [*logs, "console.history", "console.history.1"],
        "data": [*_NODES, *_BACKUP_DIRECTORIES],
        "secrets": [*secrets, "certificates", "console", "console-edit", "console-sessions", "membership.keys"],
    }


def _is_owned(entry: Path, patterns: list[str]) -> bool:
    if entry.name == _IGNORE_FILE:
        return entry.is_file() and entry.read_bytes().startswith(_IGNORE_HEADER.encode())
    # An interrupted atomic write of NAME leaves a file named `.NAME.RANDOM`.
    name = entry.name
    if name.startswith("."):
        name, _, _ = name.removeprefix(".").rpartition(".")
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _entries(directory: Path) -> list[Path]:
    return sorted(directory.iterdir()) if directory.is_dir() else []


def _is_foreign_data(directory: Path) -> bool:
    """Returns whether a directory with the name of a node has files, but no member's identity."""
    names = {entry.name for entry in _entries(directory)}
    return _IDENTITY_FILE not in names and not names <= _MOUNTS


def reject_foreign_data(directory: Path) -> None:
    """Raises OperatorError if the directory of a new node has files, which its removal would delete."""
    if _is_foreign_data(directory):
        raise OperatorError(f"{directory} has files that Orrery did not create; move them or use another --data-dir")


def _existing_patterns(root: Path, nodes: Collection[str]) -> dict[str, list[str]]:
    """Returns `_patterns`, in which a node's data is that of one of `nodes` or of a former member."""
    named = [entry for entry in _entries(root / "data") if entry.is_dir() and _is_owned(entry, _NODES)]
    former = [entry.name for entry in named if not _is_foreign_data(entry)]
    return _patterns() | {"data": [*nodes, *former, *_BACKUP_DIRECTORIES]}


def _has_only_owned(directory: Path, patterns: list[str]) -> bool:
    for entry in _entries(directory):
        if not _is_owned(entry, patterns):
            return False
        if entry.name in _SHARED_DIRECTORIES and not _has_only_owned(entry, _SHARED_DIRECTORIES[entry.name]):
            return False
    return True


def _is_dedicated(root: Path) -> bool:
    """Returns whether the directory holds only the cluster's files."""
    patterns = _existing_patterns(root, ())
    if not _has_only_owned(root, [*patterns, *_ROOT_FILES, _HISTORIES, SNAPSHOTS]):
        return False
    for name, entry_patterns in patterns.items():
        if not _has_only_owned(root / name, [*entry_patterns, "console-login.toml"]):
            return False
    return True


def _owned_entries(directory: Path, patterns: list[str]) -> Iterator[Path]:
    for entry in _entries(directory):
        if not _is_owned(entry, patterns):
            continue
        if entry.name in _SHARED_DIRECTORIES:
            yield from _owned_entries(entry, _SHARED_DIRECTORIES[entry.name])
        else:
            yield entry


def find_conflicts(root: Path) -> list[Path]:
    """Returns the files of an application that a new cluster in its directory would overwrite or delete."""
    patterns = _existing_patterns(root, ())
    is_in_use = (root / "state.json").exists() or any(_is_owned(root / name / _IGNORE_FILE, []) for name in patterns)
    if is_in_use or _is_dedicated(root):
        return []
    conflicts: list[Path] = []
    for name, entry_patterns in patterns.items():
        if name != "data":
            conflicts += _owned_entries(root / name, entry_patterns)
    lock = root / "lock"
    if lock.is_file() and lock.stat().st_size > 0:
        conflicts.append(lock)
    return conflicts


def hide_from_git(root: Path) -> None:
    """Writes a `.gitignore` that hides the whole directory, or only Orrery's files if the directory has others.

    An existing `.gitignore` is left unchanged.
    """
    with suppress(OSError):  # A cluster must start on a full disk.
        if _is_owned(root / _IGNORE_FILE, []):
            return
        if _is_dedicated(root):
            (root / _IGNORE_FILE).write_text(f"{_IGNORE_HEADER}*\n")
            return
        for name, entry_patterns in _patterns().items():
            (root / name).mkdir(mode=0o700, exist_ok=True)
            with suppress(FileExistsError), (root / name / _IGNORE_FILE).open("x") as file:
                file.write(_IGNORE_HEADER + "".join(f"/{pattern}\n" for pattern in (*entry_patterns, _IGNORE_FILE)))


def make_private(root: Path) -> None:
    """Makes the data and the logs private to their owner. A directory that has other files keeps its mode."""
    for name in ("data", "logs"):
        directory = root / name
        if not directory.is_dir() or not directory.stat().st_mode & NOT_OWNER:
            continue
        patterns = _patterns()[name]
        paths = [directory] if _has_only_owned(directory, patterns) else _owned_entries(directory, patterns)
        for path in paths:
            if path.name != _IGNORE_FILE:
                restrict_to_owner(path)


def _remove_entries(directory: Path, patterns: list[str]) -> list[Path]:
    """Removes the matching entries, and the directory if it is then empty. Returns the entries that remain."""
    kept = []
    for entry in _entries(directory):
        is_shared = entry.name in _SHARED_DIRECTORIES
        if not _is_owned(entry, patterns) or (is_shared and entry.is_symlink()):
            kept.append(entry)
        elif is_shared:
            kept += _remove_entries(entry, _SHARED_DIRECTORIES[entry.name])
        elif entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()
    with suppress(OSError):  # It is not empty, or it is a link or a mount point.
        directory.rmdir()
    return kept


def remove_owned_files(root: Path, nodes: Collection[str]) -> list[Path]:
    """Removes the files of a cluster that has `nodes`, and the directories that are then empty.

    Returns the entries that remain.
    """
    patterns = _existing_patterns(root, nodes)
    kept = [
        entry for name, entry_patterns in patterns.items() for entry in _remove_entries(root / name, entry_patterns)
    ]
    for name in _ROOT_FILES:
        (root / name).unlink(missing_ok=True)
    if _is_owned(root / _IGNORE_FILE, []) and not kept and not (root / _HISTORIES).exists():
        (root / _IGNORE_FILE).unlink()
    with suppress(OSError):
        root.rmdir()
    return kept
