"""The files of checkpoints, and the marker that makes their restore atomic.

A restore maps services to checkpoints. While the marker exists, the nodes' data may be a mixture, so the next start of
any node first gives them the files that the marker names.
"""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from orrery.supervision.owned_files import CHECKPOINTS
from plugin.errors import OperatorError
from plugin.local.mirror import mirror
from plugin.local.state import ClusterDirectory, ClusterState, write_atomically
from runtime.failpoints import failpoint, register
from runtime.platform import sync_directory

RESTORE_STEP = register("snapshots.restore_step")
"""The failpoint between any two steps of a restore."""
SERVERS_RESERVE_BYTES = 100 << 20
"""The space that a copy leaves to the running servers. A database stops if it cannot allocate a segment of its log."""
_MARKER = "restoring.json"


def checkpoints_dir(directory: ClusterDirectory) -> Path:
    """Returns the folder that has the checkpoints and the marker."""
    return directory.root / "config" / CHECKPOINTS


def checkpoint_path(directory: ClusterDirectory, checkpoint_id: str) -> Path:
    """Returns the folder that has the checkpoint's data directory for each node."""
    return checkpoints_dir(directory) / checkpoint_id


def failure_path(directory: ClusterDirectory, checkpoint_id: str) -> Path:
    """Returns the file that has the cause if a checkpoint could not be saved."""
    return checkpoint_path(directory, checkpoint_id) / "failure.txt"


def require_saved(directory: ClusterDirectory, checkpoint_id: str) -> None:
    """Raises OperatorError if a checkpoint could not be saved."""
    failure = failure_path(directory, checkpoint_id)
    if failure.exists():
        raise OperatorError(f"cannot restore {checkpoint_id!r}, because it could not be saved: {failure.read_text()}")


def measure_bytes(directory: ClusterDirectory, checkpoint_id: str) -> int:
    """Returns the size of a checkpoint's files. Raises OperatorError if they are missing."""
    path = checkpoint_path(directory, checkpoint_id)
    if not path.is_dir():
        raise OperatorError(f"cannot restore: {path} has been deleted")
    require_saved(directory, checkpoint_id)
    return _tree_bytes(path)


def _tree_bytes(path: Path) -> int:
    size_bytes = 0
    for folder, _, names in os.walk(path):
        for name in names:
            with suppress(FileNotFoundError):  # A running node has deleted it.
                size_bytes += os.lstat(f"{folder}/{name}").st_size
    return size_bytes


def require_free_space(directory: ClusterDirectory, size_bytes: int) -> None:
    """Raises OperatorError unless the disk could hold a copy of the checkpoint."""
    _require_bytes(directory.root / "data", size_bytes, "nothing was restored")


def require_space_to_unpack(directory: ClusterDirectory, size_bytes: int) -> None:
    """Raises OperatorError unless the disk could hold a new checkpoint, and the servers keep running."""
    _require_bytes(checkpoints_dir(directory), size_bytes + SERVERS_RESERVE_BYTES, "nothing was changed")


def require_space_to_save(directory: ClusterDirectory, state: ClusterState, target: Path) -> None:
    """Raises OperatorError unless the cluster's data could be copied to `target`, and the servers keep running."""
    data = directory.root / "data"
    copies = 2 if state.profile == "small" else 1  # The savepoints store the data again.
    _require_bytes(target, copies * _tree_bytes(data) + SERVERS_RESERVE_BYTES, "nothing was saved")
    _require_bytes(data, SERVERS_RESERVE_BYTES, "nothing was saved")


def _require_bytes(path: Path, size_bytes: int, outcome: str) -> None:
    while not path.exists():
        path = path.parent
    free_bytes = shutil.disk_usage(path).free
    if free_bytes < size_bytes:
        raise OperatorError(
            f"the disk is full: {size_bytes:,} free bytes are needed in {path}, and there are {free_bytes:,}; {outcome}"
        )


def write_marker(directory: ClusterDirectory, sources: Mapping[str, str]) -> None:
    """Durably records the checkpoint of each service, for the case that the restore is interrupted."""
    failpoint(RESTORE_STEP)
    write_atomically(checkpoints_dir(directory) / _MARKER, msgspec.json.encode(sources))
    sync_directory(checkpoints_dir(directory))


def remove_marker(directory: ClusterDirectory) -> None:
    """Durably records that the restore is complete."""
    failpoint(RESTORE_STEP)
    (checkpoints_dir(directory) / _MARKER).unlink()
    sync_directory(checkpoints_dir(directory))
    failpoint(RESTORE_STEP)


def remove_unneeded_checkpoints(directory: ClusterDirectory) -> None:
    """Deletes the files of all checkpoints, unless an interrupted restore needs them. The savepoints remain."""
    if not (checkpoints_dir(directory) / _MARKER).exists():
        shutil.rmtree(checkpoints_dir(directory), ignore_errors=True)


def restore_node_files(directory: ClusterDirectory, node: str, checkpoint_id: str) -> None:
    """Gives a stopped node its files from a checkpoint, or an empty directory if the checkpoint has none."""
    failpoint(RESTORE_STEP)
    source = checkpoint_path(directory, checkpoint_id) / node
    source.mkdir(mode=0o700, exist_ok=True)
    mirror(source, directory.data_path(node))


def restore_files(directory: ClusterDirectory, state: ClusterState, sources: Mapping[str, str]) -> None:
    """Gives the stopped nodes of each service in `sources` the files of its checkpoint.

    The files record no `orrery add` or `orrery remove`, so the service's current nodes become its initial members.
    """
    if state.member_ids or state.left:
        state.member_ids = {name: each for name, each in state.member_ids.items() if _service_of(name) not in sources}
        state.left = [name for name in state.left if _service_of(name) not in sources]
        directory.save(state)
    for name, node in state.nodes.items():
        if node.service in sources:
            restore_node_files(directory, name, sources[node.service])


def _service_of(node: str) -> str:
    return node.rpartition("-")[0]


def finish_interrupted_restore(directory: ClusterDirectory, state: ClusterState) -> None:
    """Restores the files that the marker names, if there is one. No node is running then."""
    marker = checkpoints_dir(directory) / _MARKER
    if marker.exists():
        sources = msgspec.json.decode(marker.read_bytes(), type=dict[str, str])
        restore_files(directory, state, sources)
        remove_marker(directory)
