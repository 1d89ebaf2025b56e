"""The list of a user's clusters: a directory with a link to each cluster that is running.

Its path depends on no variable, because the shells of one user can differ in all of them.
"""

import hashlib
import os
import stat
from contextlib import suppress
from pathlib import Path

from plugin.local.state import ClusterDirectory


def _list_directory() -> Path:
    """Returns the list's directory. Raises OSError, also if another user controls it."""
    path = Path(f"/tmp/orrery.clusters.{os.geteuid()}")  # noqa: S108 - its owner is checked
    path.mkdir(mode=0o700, exist_ok=True)
    status = path.lstat()
    if status.st_uid != os.geteuid() or not stat.S_ISDIR(status.st_mode):
        raise PermissionError(f"{path} belongs to another user")
    return path


def _entry(directory: ClusterDirectory) -> Path:
    return _list_directory() / hashlib.sha256(bytes(directory.root)).hexdigest()


def add_to_list(directory: ClusterDirectory) -> None:
    """Lists a cluster. A cluster must start without a writable /tmp, so errors are ignored."""
    with suppress(OSError):
        _entry(directory).symlink_to(directory.root)


def remove_from_list(directory: ClusterDirectory) -> None:
    """Removes a stopped cluster, so that other commands need not read its state."""
    with suppress(OSError):
        _entry(directory).unlink()


def listed_directories() -> list[Path]:
    """Returns the directories of the listed clusters, and removes the entries of deleted ones."""
    links = []
    with suppress(OSError):
        links = sorted(_list_directory().iterdir())
    directories = []
    for link in links:
        with suppress(OSError):  # Another command has just removed it.
            if link.exists():
                directories.append(link.readlink())
            else:
                link.unlink()
    return directories
