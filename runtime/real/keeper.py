"""Runs external programs that must not outlive this process, optionally as an unprivileged user.

`keeper_process.py` is the other side.
"""

import asyncio
import fcntl
import json
import os
import pwd
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from runtime.real import keeper_process

LOCK_S_MAX = keeper_process.QUIT_S_MAX + 2.0
"""The maximum seconds to wait for the keeper of a process that has just exited."""
TEMPORARY_PARENT_BYTES_MAX = 50
"""The longest usable TMPDIR. The path of a Unix socket is limited to 103 bytes on macOS."""
LINE_BYTES_MAX = 1 << 16


class Account(NamedTuple):
    """An operating system user."""

    uid: int
    gid: int


def unprivileged_account(name: str) -> Account:
    """Returns the current user, or the user `name` if the current one is root. Raises ValueError."""
    if os.geteuid() != 0:
        return Account(os.geteuid(), os.getegid())
    with suppress(KeyError):
        entry = pwd.getpwnam(name)
        if entry.pw_uid != 0:
            return Account(entry.pw_uid, entry.pw_gid)
    raise ValueError(f"there is no unprivileged operating system user {name!r}")


class Keeper:
    """The client of a keeper process, which runs one command at a time."""

    def __init__(self, account: Account, on_output: Callable[[str], None]) -> None:
        """Creates the client. `on_output` receives each line that a command writes to its standard error."""
        self.account = account
        self.temporary_directory = ""
        """A private directory with a short path, which is removed when the keeper exits."""
        self._on_output = on_output
        self._shared_descriptors: dict[str, int] = {}
        self._resources = ExitStack()
        self._process: asyncio.subprocess.Process | None = None
        self._idle = asyncio.Event()
        self._exit_code: int | None = None
        """The last exit code that the keeper reported; it reports 0 when it starts. None if it is not running."""

    async def start(self, lock_file: str, shared_paths: Sequence[str]) -> None:
        """Starts the keeper, which locks `lock_file` until all commands have ended. Raises OSError.

        `path` makes the directories and files in `shared_paths` accessible to commands, even if their parents are not.
        """
        lock = self._open(lock_file, os.O_RDONLY | os.O_CREAT)
        await _acquire(lock, lock_file)
        self._shared_descriptors = {path: self._open(path, os.O_RDONLY) for path in shared_paths}
        parent = tempfile.gettempdir()
        is_usable = len(os.fsencode(parent)) <= TEMPORARY_PARENT_BYTES_MAX and self.account.uid == os.geteuid()
        if not is_usable:
            parent = "/tmp"  # noqa: S108
        self.temporary_directory = tempfile.mkdtemp(prefix="orrery-keeper-", dir=parent)
        # The keeper removes the directory itself, unless it is killed.
        self._resources.callback(shutil.rmtree, self.temporary_directory, ignore_errors=True)
        os.chown(self.temporary_directory, self.account.uid, -1)
        command = [sys.executable, "-I", "-S", keeper_process.__file__]
        arguments = [str(lock), str(self.account.uid), str(self.account.gid), self.temporary_directory]
        self._process = await asyncio.create_subprocess_exec(
            *command,
            *arguments,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            pass_fds=[lock, *self._shared_descriptors.values()],
            cwd="/",
            env={name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"},
        )
        self._readers = asyncio.gather(self._read_exit_codes(self._process), self._read_output(self._process))
        await self.wait()

    def path(self, shared_path: str) -> str:
        """Returns the path by which commands reach a shared directory or file. It differs for each keeper."""
        assert self._process is not None
        if not os.path.isdir("/proc/self/fd"):
            return shared_path
        return f"/proc/{self._process.pid}/fd/{self._shared_descriptors[shared_path]}"

    def spawn(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        *,
        stdin: str = "",
        abort_signal: int = signal.SIGQUIT,
        pid_file: str = "",
    ) -> None:
        """Starts a command and discards its standard output. The previous command must have ended.

        The command receives `abort_signal` if this process exits. Its descendants receive SIGQUIT then, and also when
        the command exits. Only on Linux are daemons among them; elsewhere, the keeper finds one through `pid_file`.
        """
        assert not self.is_busy, "the keeper runs one command at a time"
        if self._exit_code is not None:
            self._idle.clear()
        self._send(command=command, environment=environment, input=stdin, abort_signal=abort_signal, pid_file=pid_file)

    @property
    def is_busy(self) -> bool:
        """Whether a command is running."""
        return self._process is not None and not self._idle.is_set()

    async def wait(self) -> int:
        """Waits for the command and its descendants, and returns its exit code. Raises ChildProcessError."""
        await self._idle.wait()
        if self._exit_code is None:
            raise ChildProcessError("the keeper process exited unexpectedly")
        return self._exit_code

    def send_signal(self, number: int, pid: int = 0) -> None:
        """Signals the running command, or else the process `pid`, with the privileges of the commands."""
        self._send(signal=number, pid=pid)

    async def stop(self, number: int, within_s: float) -> None:
        """Signals the command, if one is running, and waits at most `within_s` seconds for its exit."""
        if self.is_busy:
            self.send_signal(number)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._idle.wait(), within_s)

    async def close(self) -> None:
        """Aborts the command, and waits for the keeper to exit."""
        with self._resources:
            if self._process is not None and self._process.stdin is not None:
                self._process.stdin.close()
                await self._process.wait()
                self._readers.cancel()
                await asyncio.wait([self._readers])

    def _open(self, path: str, flags: int) -> int:
        descriptor = os.open(path, flags, 0o600)
        self._resources.callback(os.close, descriptor)
        return descriptor

    def _send(self, **request: object) -> None:
        assert self._process is not None
        if self._exit_code is not None and self._process.stdin is not None:
            self._process.stdin.write(json.dumps(request).encode() + b"\n")

    async def _read_exit_codes(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        with suppress(ConnectionError):
            async for line in process.stdout:
                self._exit_code = int(line)
                self._idle.set()
        self._exit_code = None
        self._idle.set()

    async def _read_output(self, process: asyncio.subprocess.Process) -> None:
        assert process.stderr is not None
        pending = b""
        while data := await process.stderr.read(LINE_BYTES_MAX):
            *lines, pending = (pending[:LINE_BYTES_MAX] + data).split(b"\n")
            for line in lines:
                self._on_output(line[:LINE_BYTES_MAX].decode(errors="replace"))


async def _acquire(lock: int, path: str) -> None:
    for _ in range(round(LOCK_S_MAX / keeper_process.POLL_S)):
        with suppress(BlockingIOError):
            return fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        await asyncio.sleep(keeper_process.POLL_S)
    raise OSError(f"another process uses the data directory and holds {path}")
