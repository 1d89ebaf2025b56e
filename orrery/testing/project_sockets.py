"""Finds the sockets of projects and of clusters, which a private network must not forward.

A process in a new user namespace cannot inspect the user's other processes. So this file also runs as an observer
process that stays outside. It is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

_MARKERS = (("cwd", "orrery.toml"), ("fd/1", "secrets/membership.keys"))
"""A link of a process, and a file that must be above its target. A node's output goes into its cluster's directory."""
_lock = threading.Lock()


@lru_cache(maxsize=None)
def start_observer() -> subprocess.Popen[bytes]:
    """Starts the observer, unless it exists. It exits with this process."""
    return subprocess.Popen(
        [sys.executable, "-I", "-S", __file__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        bufsize=0,
        start_new_session=True,
    )


def find_project_sockets() -> set[str]:
    """Returns the inodes of the sockets of nodes, and of processes that run in a project. Raises OSError."""
    with _lock:
        observer = start_observer()
        assert observer.stdin is not None
        assert observer.stdout is not None
        observer.stdin.write(b"\n")
        response = observer.stdout.readline()
    if not response.endswith(b"\n"):
        raise OSError("the observer of sockets has exited")
    return set(response.decode().split())


def _belongs_to_project(process: Path) -> bool:
    for link, marker in _MARKERS:
        with suppress(OSError):  # It has exited, or belongs to another user.
            target = Path(os.readlink(process / link))
            is_file_or_directory = target.is_absolute()
            directories = (target, *target.parents)
            if is_file_or_directory and any(os.path.lexists(directory / marker) for directory in directories):
                return True
    return False


def _list_sockets(process: Path) -> Iterator[str]:
    with suppress(OSError):
        for descriptor in (process / "fd").iterdir():
            with suppress(OSError):
                kind, _, inode = os.readlink(descriptor).partition(":")
                if kind == "socket":
                    yield inode.strip("[]")


def _observe() -> None:
    """Answers each line of the input with a line of inodes."""
    for _ in sys.stdin:
        processes = filter(_belongs_to_project, Path("/proc").glob("[0-9]*"))
        inodes = [inode for process in processes for inode in _list_sockets(process)]
        print(" ".join(inodes), flush=True)


if __name__ == "__main__":
    _observe()
