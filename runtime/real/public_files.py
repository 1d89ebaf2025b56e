"""Opens the files of a published directory. All functions block, so call them in a worker thread.

A file is public if its path, after all symbolic links are resolved, lies within the directory and has no hidden
component there, unless it is one of the files with secrets that a project keeps next to its pages. The directory itself
is resolved for each request, so that a deployment can switch a link to it.
"""

import os
import stat
import tomllib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO

from runtime.real.text_file import decode_text

_PROJECT_FILE = "orrery.toml"
_SECRET_NAMES = (_PROJECT_FILE, "compose.orrery.yml", "orrery-copies", "orrery-chunks")
"""The project's files, and the folders of a backup repository."""
_CLUSTER_ENTRIES = ("state.json", "lock", "secrets", "config", "data", "logs", "chaos")


@dataclass(frozen=True, slots=True)
class PublicFile:
    """An open regular file, which the caller must close."""

    file: BinaryIO
    size: int
    modified_ns: int

    def read(self, offset: int, size: int) -> bytes:
        """Returns `size` bytes, or fewer at the end of the file. Raises OSError."""
        return os.pread(self.file.fileno(), size, offset)


def open_public_file(directory: str, names: Sequence[str], private_paths: Iterable[str] = ()) -> PublicFile:
    """Opens the file at the path `names` in `directory`, unless it is in one of `private_paths`.

    Raises PermissionError if the file is not public, IsADirectoryError for a public directory, and any other OSError.
    """
    root = Path(os.path.realpath(directory))
    path = Path(os.path.realpath(root.joinpath(*names)))
    if not path.is_relative_to(root):
        raise PermissionError("the path leads out of the directory")
    resolved_names = path.relative_to(root).parts
    if any(name.startswith(".") for name in (*names, *resolved_names)):
        raise PermissionError("the path is hidden")
    if is_within(path, private_paths) or _has_secrets(path):
        raise PermissionError("the path is private")
    descriptor = _open_without_links(root, resolved_names)
    try:
        status = os.fstat(descriptor)
        if stat.S_ISDIR(status.st_mode):
            raise IsADirectoryError(path)
        if not stat.S_ISREG(status.st_mode):
            raise PermissionError("the path is not a regular file")
    except OSError:
        os.close(descriptor)
        raise
    return PublicFile(os.fdopen(descriptor, "rb", buffering=0), status.st_size, status.st_mtime_ns)


def is_within(path: Path, others: Iterable[str]) -> bool:
    """Returns whether a resolved path is one of `others`, or lies below one. A file system may ignore case."""
    folded = Path(str(path).casefold())
    return any(folded.is_relative_to(os.path.realpath(other).casefold()) for other in others)


def _has_secrets(path: Path) -> bool:
    """Returns whether a resolved path is a project or environment file, or part of a backup or of any cluster."""
    if path.suffix.casefold() == ".env":
        return True
    for entry in (path, *path.parents):
        name = entry.name.casefold()
        parent = entry.parent
        is_in_node = os.path.exists(parent / "identity.json") and os.path.exists(parent / "lock")
        is_in_cluster = name in _CLUSTER_ENTRIES and os.path.exists(parent / "secrets/membership.keys")
        is_in_old_backup = name == "orrery-data" and os.path.exists(parent / "orrery-copies")
        if name in _SECRET_NAMES or is_in_node or is_in_cluster or is_in_old_backup:
            return True
    return any(is_within(path, _env_files(parent)) for parent in path.parents)


def _env_files(directory: Path) -> list[str]:
    """Returns the paths in `env_file` of a directory's project file. A missing or invalid file lists none."""
    project = directory / _PROJECT_FILE
    try:
        if not project.is_file():
            return []
        names = _parse_env_file_names(decode_text(project.read_bytes(), str(project)))
    except (OSError, ValueError):
        return []
    return [str(directory / name) for name in names]


@lru_cache(maxsize=16)
def _parse_env_file_names(text: str) -> tuple[str, ...]:
    names = tomllib.loads(text).get("env_file")
    return tuple(map(str, names)) if isinstance(names, list) else ()


def is_directory(path: str) -> bool:
    """Returns whether `path` is a directory, or a link to one."""
    return Path(path).is_dir()


def _open_without_links(root: Path, names: Sequence[str]) -> int:
    """Returns a descriptor for a resolved path. Fails if a component has been replaced with a link in the meantime."""
    descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    for name in names:
        parent = descriptor
        try:
            # Without O_NONBLOCK, opening a named pipe would wait for a writer.
            descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        finally:
            os.close(parent)
    return descriptor
