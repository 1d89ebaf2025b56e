"""Makes a directory equal to another one, by copying only the files that have changed since the last time.

A file that is copied gets a random modification time before 1987, its stamp, which any write replaces. Copies keep the
stamp, so two files with the same stamp and size are equal. Either tree may belong to a less privileged user, so all
access is relative to open directories, and no link is followed.
"""

import os
import secrets
import shutil
import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from runtime.platform import sync_file

_CHUNK_BYTES = 1 << 20
_STAMP_S_MAX = 1 << 29


def mirror(source: Path, target: Path, excluded: Collection[str] = ()) -> None:
    """Gives `target` exactly the files and directories of `source`, and syncs them.

    The top-level entries in `excluded` are left as they are.
    Raises OSError, also for a link or a special file in `source`.
    """
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _opened(source, os.O_DIRECTORY) as source_fd, _opened(target, os.O_DIRECTORY) as target_fd:
        _mirror(source_fd, target_fd, excluded)
        _copy_owner(source_fd, target_fd)


def _mirror(source: int, target: int, excluded: Collection[str] = ()) -> None:
    wanted = {each.name: each.is_dir(follow_symlinks=False) for each in os.scandir(source) if each.name not in excluded}
    kept = set()
    for entry in [each for each in os.scandir(target) if each.name not in excluded]:
        is_directory = entry.is_dir(follow_symlinks=False)
        is_wanted = wanted.get(entry.name) == is_directory
        if is_wanted and (is_directory or _is_same_file(entry.name, source, target)):
            kept.add(entry.name)
        elif is_directory:
            shutil.rmtree(entry.name, dir_fd=target)
        else:
            os.unlink(entry.name, dir_fd=target)
    for name, is_directory in wanted.items():
        if is_directory:
            if name not in kept:
                os.mkdir(name, 0o700, dir_fd=target)
            with _opened(name, os.O_DIRECTORY, source) as old, _opened(name, os.O_DIRECTORY, target) as new:
                _mirror(old, new)
                if name not in kept:
                    _copy_owner(old, new)
        elif name not in kept:
            _copy_file(name, source, target)
    sync_file(target)


def _is_same_file(name: str, source: int, target: int) -> bool:
    old = os.stat(name, dir_fd=source, follow_symlinks=False)
    new = os.stat(name, dir_fd=target, follow_symlinks=False)
    has_stamp = old.st_mtime < _STAMP_S_MAX
    return has_stamp and old.st_mtime == new.st_mtime and old.st_size == new.st_size  # Orrery's truncations keep times.


def _copy_file(name: str, source: int, target: int) -> None:
    with (
        _opened(name, os.O_NONBLOCK, source) as old,
        _opened(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, target) as new,
    ):
        status = os.fstat(old)
        if not stat.S_ISREG(status.st_mode):
            raise OSError(f"{name} is not a regular file")
        stamp_s = status.st_mtime
        if stamp_s >= _STAMP_S_MAX:
            stamp_s = secrets.randbelow(_STAMP_S_MAX)
            os.utime(old, (stamp_s, stamp_s))  # This precedes the read, so that no later write is missed.
        while chunk := os.read(old, _CHUNK_BYTES):
            while chunk:
                chunk = chunk[os.write(new, chunk) :]
        _copy_owner(old, new)
        sync_file(new)
        os.utime(new, (stamp_s, stamp_s))


def _copy_owner(old: int, new: int) -> None:
    if os.geteuid() == 0:
        status = os.fstat(old)
        os.fchown(new, status.st_uid, status.st_gid)


@contextmanager
def _opened(path: str | Path, flags: int, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags | os.O_NOFOLLOW, 0o600, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
