"""Writes and reads the file of `orrery run --requests`.

Each line is an entry, as `orrery requests --json` prints it. The last line is `{"is_complete": BOOLEAN}`, so a file
that was cut off is recognized.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from cluster.pipeline.log_entry import LogEntry
from orrery.requests.cluster_log import local_nodes
from plugin.admin_client import Unreachable
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.real.shared_log import INCOMPLETE_SUFFIX
from runtime.terminal import print_error

LINE_BYTES_MAX = 1 << 20
SECONDS_MAX = 1e11
"""The limit of an entry's time and duration. A later time is not a valid date."""

_COMPLETE = b'{"is_complete":true}\n'
_INCOMPLETE = b'{"is_complete":false}\n'
_decode_entry = msgspec.json.Decoder(LogEntry).decode


class LogSaver:
    """Copies the requests that the nodes have appended to their file since `start`."""

    def __init__(self, path: str) -> None:
        """Creates or empties the file, so that a wrong path fails before the command runs. Raises OperatorError."""
        self._path = path
        self._start = 0
        try:
            self._output = Path(path).open("wb")  # noqa: SIM115 - `save` closes it
        except OSError as error:
            raise OperatorError(f"--requests: cannot write {path}: {error.strerror}", code=2) from error

    def start(self, directory: ClusterDirectory) -> None:
        """Skips the requests so far, which are those of the seed steps."""
        with suppress(FileNotFoundError):
            self._start = directory.requests_file.stat().st_size

    def save(self, directory: ClusterDirectory) -> None:
        """Writes and closes the file, and warns if it is incomplete."""
        flush_requests(directory)
        source = directory.requests_file
        is_complete = source.exists()
        if not is_complete:
            source = Path(f"{source}{INCOMPLETE_SUFFIX}")
        try:
            with self._output, source.open("rb") as lines:
                lines.seek(self._start)
                self._output.writelines(line for line in lines if line.endswith(b"\n"))
                self._output.write(_COMPLETE if is_complete else _INCOMPLETE)
        except OSError as error:
            print_error(f"warning: {self._path} is incomplete: {error}")
            return
        if not is_complete:
            print_error(f"warning: {self._path} is incomplete: a node could not write to {source.parent}")


def flush_requests(directory: ClusterDirectory) -> None:
    """Calls each running node once. A node may log a request just after its response, but before this call."""
    with suppress(OperatorError, OSError):
        states = directory.require_state().nodes
        for node in local_nodes(str(directory.root)):
            if states[node.name].is_active:
                with suppress(Unreachable):
                    node.open()


def read_saved_log(path: str) -> Iterator[LogEntry]:
    """Yields the entries of a file, and then warns unless it is known to be complete. Raises OperatorError."""
    line = b""
    entry_count = 0
    invalid_count = 0
    try:
        with Path(path).open("rb") as file:
            for line in iter(partial(file.readline, LINE_BYTES_MAX), b""):
                if len(line) == LINE_BYTES_MAX:
                    raise OperatorError(f"{path} is not a request log: it has a line of 1 MiB or more", code=2)
                entry = _decode_line(line)
                if entry is not None:
                    entry_count += 1
                    yield entry
                elif line not in (_COMPLETE, _INCOMPLETE):
                    invalid_count += 1
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
    if invalid_count and not entry_count:
        raise OperatorError(f"{path} is not a request log; `orrery run --requests FILE` writes one", code=2)
    if invalid_count:
        print_error(f"warning: {path} is incomplete: {invalid_count} of its lines cannot be decoded")
    elif line == _INCOMPLETE:
        print_error(f"warning: {path} is incomplete: a node could not record all requests")
    elif line != _COMPLETE:
        print_error(f"warning: {path} may be incomplete: it lacks the last line that `orrery run --requests` writes")


def _decode_line(line: bytes) -> LogEntry | None:
    """Returns the entry of a line, or None if it has no valid one."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        entry = _decode_entry(line)
        has_valid_times = 0 <= entry.time < SECONDS_MAX and 0 <= entry.duration_s < SECONDS_MAX
        return entry if has_valid_times else None
    return None
