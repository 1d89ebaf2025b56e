"""A test command's process, and its descendants."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from orrery.project.leftovers import end_leftovers, find_processes
from plugin.errors import OperatorError

OUTPUT_BYTES_MAX = 64 << 10
_MARKER = "_ORRERY_EXPLORE_JOB"
_ALL_SESSIONS = range(1 << 31)


class CommandProcess:
    """A command in a process group of its own, so that Ctrl-C does not look like a test's failure."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Starts the command. Raises OperatorError."""
        data_dir = environment["ORRERY_DATA_DIR"]
        self._variable = f"{_MARKER}={data_dir}"
        self._output = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - `close` closes it
        try:
            self._process = subprocess.Popen(
                command,
                env={**environment, _MARKER: data_dir},
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=subprocess.STDOUT,
                process_group=0,
            )
        except (OSError, ValueError) as error:
            self._output.close()
            cause = "command not found" if isinstance(error, FileNotFoundError) else getattr(error, "strerror", error)
            raise OperatorError(f"{command[0]}: {cause}", code=2) from error
        self.pid = self._process.pid

    def wait(self, timeout_s: float) -> int | None:
        """Returns the exit code, or None after the timeout."""
        with suppress(subprocess.TimeoutExpired):
            return self._process.wait(timeout_s)
        return None

    def take_output(self) -> str:
        """Returns the end of the output since the last call."""
        descriptor = self._output.fileno()
        data = os.pread(descriptor, OUTPUT_BYTES_MAX, max(0, os.fstat(descriptor).st_size - OUTPUT_BYTES_MAX))
        os.ftruncate(descriptor, 0)
        return data.decode(errors="replace")

    def list_processes(self) -> set[tuple[int, str]]:
        """Returns the ID and the start time of the command and of each descendant. It is empty without /proc."""
        return set(find_processes(self._variable, _ALL_SESSIONS))

    def has_descendant(self, pid: int) -> bool:
        """Returns whether a process is the command or descends from it. Without /proc, it assumes so."""
        with suppress(OSError):
            while pid not in (self.pid, 0):
                pid = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
        return pid == self.pid or not Path("/proc/self/stat").exists()

    def end_processes_except(self, kept: set[tuple[int, str]]) -> None:
        end_leftovers(self._variable, (), self.list_processes() - kept)

    def kill(self) -> None:
        """Sends SIGKILL to the command and its process group."""
        with suppress(OSError):
            os.killpg(self.pid, signal.SIGKILL)
        self._process.kill()

    def close(self) -> None:
        """Ends the command and its descendants. A worker that survived would disturb the next run."""
        self.kill()
        self._process.wait()
        end_leftovers(self._variable, _ALL_SESSIONS, ())
        self._output.close()


def describe_exit(code: int) -> str:
    """Returns a phrase such as `exited with code 1`."""
    return f"exited with code {code}" if code >= 0 else f"was ended by signal {-code}"
