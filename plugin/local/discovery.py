"""Finds the project file and the cluster's directory from the working directory. See docs/decisions/0119-projects.md.

The nearest directory that has a cluster or a project file is used. Every command imports this module, so it imports
little.
"""

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.deployment.catalog import NAMES

DATA_DIR = ".orrery"
"""The name of a local cluster's default directory."""
PROJECT_FILE = "orrery.toml"
PROJECT_BYTES_MAX = 256 * 1024
_PROJECT_KEYS = ("services", "profile", "ports", "create", "env", "settings")
_NODE_SECTIONS = (*NAMES, "admin", "aws", "disk", "log", "membership", "registration", "requests", "tls", "users")


class ParentCluster(str):
    """The directory of a cluster that was found in a parent directory, without a project file next to it."""

    __slots__ = ()


class NamedDirectory(str):
    """The directory of a cluster that --data-dir names."""

    __slots__ = ()


class OptionAddress(str):
    """An address that an option of the command line gives, as opposed to a variable of the shell."""

    __slots__ = ()


class Location(NamedTuple):
    """The result of a search."""

    data_dir: str
    project_file: Path | None
    foreign_files: list[Path]
    """The project files that were ignored because another user owns them."""


def default_data_dir() -> str:
    """Returns the cluster's directory for a command without --data-dir."""
    return os.environ.get("ORRERY_DATA_DIR") or locate().data_dir


def locate(start: Path | None = None) -> Location:
    """Searches `start` (by default, the working directory) and its parents."""
    foreign: list[Path] = []
    try:
        start = (start or Path()).resolve()
    except OSError:  # The working directory has been deleted.
        return Location(DATA_DIR, None, foreign)
    has_left_repository = False
    for directory in (start, *start.parents):
        data_dir = DATA_DIR if directory == start else str(directory / DATA_DIR)
        file = directory / PROJECT_FILE
        if is_project_file(file):
            return Location(data_dir, file, foreign)
        if os.path.isfile(file) and not _is_own(file):  # noqa: PTH113 - it never raises
            foreign.append(file)
        if directory == start:
            if os.path.isdir(start / DATA_DIR):  # noqa: PTH112
                break
        elif not has_left_repository and _has_cluster_for_subdirectories(directory):
            return Location(ParentCluster(data_dir), None, foreign)
        if _is_linked_worktree(directory):
            break
        if os.path.lexists(directory / ".git"):
            has_left_repository = True
    return Location(DATA_DIR, None, foreign)


def is_project_file(file: Path) -> bool:
    """Returns whether the file belongs to this user and is not a node's configuration. It may still be invalid."""
    if not os.path.isfile(file) or not _is_own(file):  # noqa: PTH113
        return False
    from runtime.real.text_file import decode_text, read_bytes_blocking
    from runtime.toml import parse_toml

    with suppress(OSError, ValueError):
        content = read_bytes_blocking(str(file), PROJECT_BYTES_MAX)
        document = parse_toml(decode_text(content, ""))
        return not is_node_configuration(document)
    return True


def is_node_configuration(document: Mapping[str, object]) -> bool:
    """Returns whether a TOML document is meant for `orrery serve`, or lists the gateway's routes."""
    if any(key in document for key in _PROJECT_KEYS):
        return False
    has_section = any(isinstance(document.get(name), dict) for name in _NODE_SECTIONS)
    return has_section or any(key in document for key in ("node", "data_dir", "routes", "upstreams"))


def _is_linked_worktree(directory: Path) -> bool:
    """Returns whether `git worktree add` created the directory. Unlike a submodule, it is a checkout of its own."""
    try:
        if not (directory / ".git").is_file():
            return False
        with (directory / ".git").open("rb") as file:
            link = os.fsdecode(file.readline(PROJECT_BYTES_MAX))
    except OSError:
        return False
    return Path(link.strip()).parent.name == "worktrees"


def _is_own(path: Path) -> bool:
    try:
        return path.lstat().st_uid == path.stat().st_uid == os.geteuid()
    except OSError:
        return False


def _has_cluster_for_subdirectories(directory: Path) -> bool:
    """Returns False for directories that hold unrelated projects: the home directory, its parents, and /tmp."""
    if not (_is_own(directory / DATA_DIR) and _is_own(directory / DATA_DIR / "state.json")):
        return False
    home = Path(os.path.expanduser("~")).resolve()  # noqa: PTH111 - it never raises
    if home.is_relative_to(directory):
        return False
    has_sticky_bit = directory.stat().st_mode & stat.S_ISVTX
    return not has_sticky_bit
