"""An installed server that a node supervises: its directories, and the programs that run in them.

Only the keeper's commands write files below HOME, because it belongs to an unprivileged user if the node is root.
"""

import asyncio
import logging
import os
import signal
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from cluster.external.directory import DATA, HOME, INITIAL_DATA, LOCK
from cluster.external.initial_cache import store_archive
from runtime.platform import sync_directory
from runtime.process import FatalError
from runtime.real.keeper import Account, Keeper, unprivileged_account
from runtime.real.process_activity import ProcessActivity

READY_POLL_S = 0.005
STOP_POLL_S = 0.1
STALL_S_MAX = 7.0
"""Seconds without progress after which a shutdown is aborted. It is shorter than the node's own timeout."""
_INHERITED_VARIABLES = ("LD_LIBRARY_PATH", "LOCALE_ARCHIVE", "LOCPATH")
_REPLACE_EMPTY = 'set -e; [ ! -e "$1" ] || rmdir "$1"; mv "$0" "$1"'
"""Unlike mv alone, this replaces an empty directory and rejects any other."""

_log = logging.getLogger(__name__)


class ServerError(FatalError):
    """One of the server's programs failed. The message ends with its last output."""


class ExternalServer(ABC):
    """The files and processes of one server. Paths that are strings are those that the keeper's commands use."""

    def __init__(self, data_dir: str, os_user: str) -> None:
        self.node_dir = Path(data_dir).absolute()
        self.keeper = Keeper(unprivileged_account(os_user), self._log_line)
        self.environment = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
        self.server_files: dict[str, str] = {}
        """The files that only the server gets, by the variable that names each. They must be set before `open`."""
        self.fatal_line = ""
        """The latest fatal error in the output of the current or last command."""
        self._last_lines: deque[str] = deque(maxlen=4)
        self._archive: Path | None = None
        """The archive that caches the result of `_create_data`, if any. It must be set before `open`."""

    @property
    @abstractmethod
    def has_data(self) -> bool:
        """Whether DATA is initialized."""

    @property
    @abstractmethod
    def is_ready(self) -> bool:
        """Whether the server that `start` has spawned accepts connections."""

    @property
    @abstractmethod
    def unsaved_pid(self) -> int:
        """The ID of the server's main process while it has data that only a clean shutdown saves, and otherwise 0."""

    @abstractmethod
    async def _create_data(self, directory: str) -> None:
        """Creates a data directory with the server's own programs."""

    @abstractmethod
    def _log_line(self, line: str) -> None:
        """Logs a line of a command's output, and updates `_last_lines` and `fatal_line`."""

    async def open(self, shared_directories: Sequence[str] = ()) -> None:
        """Starts the keeper, and adopts INITIAL_DATA. `keeper.path` gives commands access to `shared_directories`."""
        home = self.node_dir / HOME
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        cache = [] if self._archive is None else [str(self._archive.parent)]
        shared = [str(home), *cache, *shared_directories, *self.server_files.values()]
        await self.keeper.start(str(self.node_dir / LOCK), shared)
        identity = self.node_dir / "identity.json"
        if not identity.exists():  # It marks the directory as Orrery's.
            identity.write_text('{"format": 1}\n')
        await asyncio.to_thread(_change_owner, home, self.keeper.account)
        initial = self.node_dir / INITIAL_DATA
        if initial.exists() and not self.has_data:
            await asyncio.to_thread(_change_owner, initial, self.keeper.account)
            initial.rename(self.node_dir / DATA)
            self._sync_directories()
        self.home = self.keeper.path(str(home))
        self.data = f"{self.home}/data"
        self.socket_dir = self.keeper.temporary_directory
        self.environment |= {"HOME": self.home, "TMPDIR": self.socket_dir, "LC_ALL": "C", "TZ": "UTC"}
        await self.run("rm", "-rf", f"{self.data}.new")

    async def initialize(self) -> None:
        """Creates the data directory atomically."""
        new = f"{self.data}.new"
        if not await self._extract_archive():
            await self._create_data(new)
            if self._archive is not None:
                with suppress(ServerError):
                    await self.run("tar", "-cf", f"{new}.tar", "-C", self.home, "data.new")
                    await asyncio.to_thread(store_archive, self.node_dir / f"{DATA}.new.tar", self._archive)
                await self.run("rm", "-f", f"{new}.tar")
        await self.run("sh", "-c", _REPLACE_EMPTY, new, self.data)
        sync_directory(self.node_dir / DATA)
        self._sync_directories()

    async def start(self, *command: str) -> None:
        """Starts the server, and waits until it is ready. Raises ServerError."""
        variables = {name: self.keeper.path(file) for name, file in self.server_files.items()}
        self.spawn(*command, variables=variables)
        while not self.is_ready:
            if not self.keeper.is_busy:
                raise await self.failure(command[0])
            await asyncio.sleep(READY_POLL_S)

    async def save(self, stop_signal: int) -> None:
        """Starts the shutdown of a server with unsaved data, and waits for as long as it works on saving that data.

        The node and the supervisor extend their timeouts meanwhile. A server that stalls receives SIGQUIT.
        """
        pid = self.unsaved_pid
        if not pid:
            return
        self.keeper.send_signal(stop_signal, pid)
        activity = ProcessActivity(pid)
        stalled_s = 0.0  # It counts polls, because the node may be as slow as the server.
        while self.unsaved_pid == pid and activity.is_running:
            if activity.has_worked():
                stalled_s = 0.0
                with suppress(OSError):
                    os.utime(self.node_dir / LOCK)
            elif stalled_s >= STALL_S_MAX:
                _log.error("the server's shutdown makes no progress; aborting it")
                self.keeper.send_signal(signal.SIGQUIT, pid)
                return
            await asyncio.sleep(STOP_POLL_S)
            stalled_s += STOP_POLL_S

    def spawn(self, *command: str, stdin: str = "", variables: Mapping[str, str] = {}) -> None:
        """Starts a command as the server's user."""
        self._last_lines.clear()
        self.fatal_line = ""
        self.keeper.spawn(command, {**self.environment, **variables}, stdin=stdin)

    async def run(self, *command: str, stdin: str = "") -> None:
        """Runs a command as the server's user. Raises ServerError."""
        self.spawn(*command, stdin=stdin)
        if await self.keeper.wait() != 0:
            raise await self.failure(command[0])

    async def failure(self, program: str) -> ServerError:
        """Waits for the current command, and returns an error with its exit code and its last output."""
        code = await self.keeper.wait()
        await asyncio.sleep(0.05)  # The output arrives through another pipe.
        lines = [*self._last_lines]
        if self.fatal_line not in "".join(lines):
            lines.insert(0, self.fatal_line)
        return ServerError(f"{Path(program).name} exited with code {code}: {'; '.join(lines)}")

    async def write_file(self, name: str, text: str, directory: str = "") -> str:
        """Writes a private file, by default in HOME, while no other command runs. Returns its path."""
        path = f"{directory or self.home}/{name}"
        await self.run("sh", "-c", 'cat > "$0"', path, stdin=text)
        return path

    async def _extract_archive(self) -> bool:
        if self._archive is not None and self._archive.exists():
            with suppress(ServerError):
                directory = self.keeper.path(str(self._archive.parent))
                await self.run("tar", "-xf", f"{directory}/{self._archive.name}", "-C", self.home)
                return True
            await self.run("rm", "-rf", f"{self.data}.new")
        return False

    def _sync_directories(self) -> None:
        for path in (self.node_dir / HOME, self.node_dir, self.node_dir.parent):
            sync_directory(path)


def _change_owner(directory: Path, account: Account) -> None:
    """Gives a tree to the server's user. The top is changed last, so that the user cannot interfere."""
    directory.chmod(0o700)
    if os.geteuid() == 0 and directory.stat().st_uid != account.uid:
        for _, directories, files, parent in os.fwalk(directory, topdown=False):
            for name in (*files, *directories):
                os.chown(name, *account, dir_fd=parent, follow_symlinks=False)
        os.chown(directory, *account)
