"""The file locks of a local cluster: the one that serializes commands, and those that its nodes hold."""

import fcntl
import os
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from plugin.errors import OperatorError
from plugin.wait_reporter import WaitReporter

LOCK_WAIT_S_MAX = 90.0
"""Maximum seconds to wait for another command that is changing the cluster. It exceeds the start timeout."""
RELEASE_S_MAX = 3.0
"""Maximum seconds that a process that has just exited takes to release the lock of its data directory."""
POLL_S = 0.01


@contextmanager
def hold_command_lock(path: Path) -> Iterator[None]:
    """Holds the lock file of a cluster's directory. Raises OperatorError on timeout."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        deadline_s = time.monotonic() + LOCK_WAIT_S_MAX
        report = WaitReporter()
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError as error:
                if time.monotonic() > deadline_s:
                    holder = os.pread(descriptor, 20, 0).decode(errors="replace").strip()
                    raise OperatorError(
                        f"another orrery command (pid {holder}) is changing the cluster in {path.parent}"
                    ) from error
                report(f"another orrery command is changing the cluster in {path.parent}")
                time.sleep(POLL_S)
        with suppress(OSError):  # A cluster must be stoppable on a full disk.
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        os.close(descriptor)


@contextmanager
def try_command_lock(path: Path) -> Iterator[bool]:
    """Yields whether the lock file of a cluster's directory was free. If so, the block holds it."""
    with path.open("ab") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
        else:
            yield True


def wait_for_release(paths: Collection[Path], within_s: float = RELEASE_S_MAX) -> bool:
    """Waits until no process locks any of the files. Returns False on timeout."""
    deadline_s = time.monotonic() + within_s
    while any(map(_is_locked, paths)):
        if time.monotonic() >= deadline_s:
            return False
        time.sleep(POLL_S)
    return True


def _is_locked(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
