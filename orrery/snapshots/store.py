"""The names of a cluster's snapshots. Nodes and the console import this module, so it imports no backup code.

A snapshot is a backup repository in `snapshots/NAME`, with a record that names one of its backups. Replacing the record
commits a save, so a folder without one is not a snapshot.
"""

import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import msgspec

from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, write_atomically
from runtime.decode_errors import DECODE_ERRORS
from runtime.platform import sync_directory

START = "start"
"""The snapshot of a temporary cluster's state after its seed steps, and the ID of that state's checkpoint."""
BEFORE_RESTORE = "before-restore"
"""The snapshot of the state that the last restore replaced. Temporary clusters do not save it."""
BEFORE_UNDO = "before-undo"
"""The snapshot of the state that a restore of BEFORE_RESTORE replaced."""
RECORD_FILE = "snapshot.json"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


class UnknownSnapshot(OperatorError):
    """The cluster has no snapshot with the name."""


class Snapshot(msgspec.Struct, frozen=True):
    """The content of RECORD_FILE. Later releases read it."""

    checkpoint_id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-z]{1,32}\Z")]
    """An ID that each save changes, so that the checkpoint of an earlier save is never restored."""
    saved_wall_s: Annotated[float, msgspec.Meta(ge=0, le=1e11)]
    backup: str = ""
    """The name of the backup. It is empty if the snapshot is only a name for the checkpoint START."""
    size_bytes: int | None = None


def undo_name(restored: str) -> str:
    """Returns the name under which a restore saves the current state. It is never that of the restored snapshot."""
    return BEFORE_UNDO if restored == BEFORE_RESTORE else BEFORE_RESTORE


def is_valid_name(name: str) -> bool:
    """Returns whether a snapshot may have this name."""
    return _NAME.fullmatch(name) is not None


def snapshot_path(directory: ClusterDirectory, name: str) -> Path:
    """Returns the folder of a snapshot, which need not exist. Raises OperatorError if the name is invalid."""
    if not is_valid_name(name):
        raise OperatorError(
            f"{name!r} is not a valid snapshot name: use up to 64 letters, digits, '.', '_' and '-', and start with a"
            " letter or a digit",
            code=2,
        )
    return directory.snapshots / name


def snapshot_names(directory: ClusterDirectory) -> list[str]:
    """Returns the sorted names of the snapshots, including damaged ones."""
    folders = [record.parent for record in directory.snapshots.glob(f"*/{RECORD_FILE}")]
    return sorted(folder.name for folder in folders if is_valid_name(folder.name))


def require_snapshot_path(directory: ClusterDirectory, name: str) -> Path:
    """Returns the folder of an existing snapshot. Raises UnknownSnapshot, OperatorError."""
    path = snapshot_path(directory, name)
    if not (path / RECORD_FILE).exists():
        existing = ", ".join(snapshot_names(directory)) or "none"
        raise UnknownSnapshot(f"there is no snapshot {name} in {directory.root}; it has: {existing}", code=2)
    return path


def find_snapshot(directory: ClusterDirectory, name: str) -> Snapshot:
    """Returns the record of a snapshot. Raises UnknownSnapshot, OperatorError, OSError."""
    return read_record(require_snapshot_path(directory, name))


def read_record(path: Path) -> Snapshot:
    """Returns the record in a snapshot's folder. Raises OperatorError if it is damaged, and OSError."""
    try:
        return msgspec.json.decode((path / RECORD_FILE).read_bytes(), type=Snapshot)
    except DECODE_ERRORS as error:
        raise OperatorError(
            f"{path / RECORD_FILE} is damaged: {error}; delete the snapshot or save it again"
        ) from error


def write_record(path: Path, snapshot: Snapshot) -> None:
    """Atomically and durably replaces the record in a snapshot's folder. Raises OSError."""
    write_atomically(path / RECORD_FILE, msgspec.json.encode(snapshot))
    sync_directory(path)


def name_start_checkpoint(directory: ClusterDirectory, name: str = START) -> None:
    """Makes a temporary cluster's checkpoint START a snapshot, without a backup. Raises OSError."""
    path = snapshot_path(directory, name)
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_record(path, Snapshot(START, time.time()))


def describe_snapshot(directory: ClusterDirectory, name: str) -> dict[str, object]:
    """Returns a snapshot's `name`, `time` (ISO 8601) and `size_bytes`. A value that is unknown is None."""
    row: dict[str, object] = {"name": name, "time": None, "size_bytes": None}
    with suppress(OperatorError, OSError):
        snapshot = find_snapshot(directory, name)
        row["time"] = datetime.fromtimestamp(snapshot.saved_wall_s, UTC).isoformat(timespec="seconds")
        row["size_bytes"] = snapshot.size_bytes
    return row


def list_snapshots(directory: ClusterDirectory) -> list[dict[str, object]]:
    """Returns `describe_snapshot` for each snapshot, ordered by name."""
    return [describe_snapshot(directory, name) for name in snapshot_names(directory)]
