"""Makes a directory equal to another one, by copying only the files that have changed since the last time.

A copy and its original get a modification time in 1970, which any write replaces. Either tree may belong to a less
privileged user, so all access is relative to open directories, and no link is followed.
"""

import os
import shutil
import stat
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_CHUNK_BYTES = 1 << 20


def mirror(source: Path, target: Path, excluded: Collection[str] = ()) -> None:
    """Gives `target` exactly the files and directories of `source`, which must not change while it has copies.

    The top-level entries in `excluded` are left as they are.
    Raises OSError, also for a link or a special file in `source`.
    """
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _opened(source, os.O_DIRECTORY) as source_fd, _opened(target, os.O_DIRECTORY) as target_fd:
        _mirror(source_fd, target_fd, excluded)
        _copy_owner(source_fd, target_fd)


def forget_copies(directory: Path) -> None:
    """Marks all files as changed, so that the directory can become the copy of another source."""
    for _, _, files, parent in os.fwalk(directory):
        for name in files:
            with suppress(FileNotFoundError):
                os.utime(name, dir_fd=parent, follow_symlinks=False)


def _mirror(source: int, target: int, excluded: Collection[str] = ()) -> None:
    wanted = {each.name: each.is_dir(follow_symlinks=False) for each in os.scandir(source) if each.name not in excluded}
    kept = set()
    for entry in [each for each in os.scandir(target) if each.name not in excluded]:
        is_directory = entry.is_dir(follow_symlinks=False)
        is_unchanged = is_directory or entry.stat(follow_symlinks=False).st_mtime == _stamp(entry.name)
        if is_unchanged and wanted.get(entry.name) == is_directory:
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


def _copy_file(name: str, source: int, target: int) -> None:
    with (
        _opened(name, os.O_NONBLOCK, source) as old,
        _opened(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, target) as new,
    ):
        if not stat.S_ISREG(os.fstat(old).st_mode):
            raise OSError(f"{name} is not a regular file")
        os.utime(old, (_stamp(name), _stamp(name)))  # This precedes the read, so that no later write is missed.
        while chunk := os.read(old, _CHUNK_BYTES):
            while chunk:
                chunk = chunk[os.write(new, chunk) :]
        _copy_owner(old, new)
        os.utime(new, (_stamp(name), _stamp(name)))


def _stamp(name: str) -> int:
    """Returns the modification time of a copy. It depends on the name, so that a renamed file counts as changed."""
    return zlib.crc32(os.fsencode(name)) & 0xFFFFFF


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
