"""Saves, restores and deletes the snapshots of a cluster. The functions raise OperatorError or OSError.

A restore unpacks the snapshot's backup into a checkpoint, which also verifies it, before any data changes.
"""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from cluster.deployment.catalog import SERVICES
from orrery.backup.repository import Repository, read_passphrase
from orrery.backup.staging import sync_tree
from orrery.backup.storage import FolderStorage
from orrery.snapshots import checkpoints, store
from orrery.snapshots.files import checkpoint_path, remove_unneeded_checkpoints, require_saved, require_space_to_unpack
from orrery.snapshots.folder import new_snapshot, remove_folder, reporting_damage, unpack
from orrery.snapshots.store import Snapshot
from plugin.errors import OperatorError
from plugin.local.locks import hold_command_lock
from plugin.local.nodes import require_running_cluster
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.platform import disable_fsync, sync_directory
from runtime.terminal import print_error

_UNFINISHED = "unpacking"
"""The ID of a checkpoint while it is written."""


def save_snapshot(directory: ClusterDirectory, name: str) -> None:
    """Saves the data of a running cluster. A failure leaves an earlier snapshot with that name intact."""
    path = store.snapshot_path(directory, name)
    with _changing_snapshots(directory, name), directory.locked_state() as state:
        with new_snapshot(directory, path) as snapshot:
            # The savepoints follow the backup, whose own writes would count as changes.
            checkpoints.set_savepoints(directory, state, snapshot.checkpoint_id)
            if _keeps_checkpoints(state):  # The first restore runs in a test's hook, which has a short timeout.
                _prepare_checkpoint(directory, state, name, snapshot)


def delete_snapshot(directory: ClusterDirectory, name: str) -> None:
    """Deletes a snapshot, also if it is damaged or the directory has no cluster."""
    path = store.require_snapshot_path(directory, name)
    if directory.load() is None:
        remove_folder(path)
        return
    with _changing_snapshots(directory, name):
        remove_folder(path)


def restore_snapshot(directory: ClusterDirectory, name: str) -> None:
    """Replaces a running cluster's data. Unless the cluster is temporary, it first saves the current data."""
    undo_name = store.undo_name(name)
    with _changing_snapshots(directory, undo_name):
        snapshot = store.find_snapshot(directory, name)
        state = directory.require_state()
        if state.is_temporary:
            kept = _restore(directory, name, snapshot, "")
        else:
            require_running_cluster(directory, state)
            try:
                kept = _restore(directory, name, snapshot, undo_name)
            except (OperatorError, OSError):  # After Ctrl-C, a node may still be reading the files.
                remove_unneeded_checkpoints(directory)
                raise
            remove_unneeded_checkpoints(directory)
    if kept:
        print_error(f"{name} has no data of {', '.join(kept)}, which kept the current data")


def _restore(directory: ClusterDirectory, name: str, snapshot: Snapshot, undo_name: str) -> list[str]:
    """Returns the services that have kept their data. Without `undo_name`, the current data is not saved."""
    with directory.locked_state() as state:
        kept = _prepare_checkpoint(directory, state, name, snapshot)
        fallback = _save_current_data(directory, state, undo_name) if undo_name else ""
    checkpoints.restore_checkpoint(directory, snapshot.checkpoint_id, keep=kept, fallback=fallback)
    return kept


@contextmanager
def _changing_snapshots(directory: ClusterDirectory, name: str) -> Iterator[None]:
    """Excludes other snapshot commands. If the block replaces or deletes `name`, deletes its checkpoint afterwards."""
    if directory.require_state().is_temporary:
        disable_fsync()
    directory.become_owner()
    with hold_command_lock(directory.snapshots_lock_file):
        earlier_id = _checkpoint_id(directory, name)
        yield
        state = directory.require_state()
        is_unused = earlier_id not in ("", store.START, _checkpoint_id(directory, name))
        # A stopped cluster may need the files to finish an interrupted restore.
        if is_unused and any(node.is_active for node in state.nodes.values()):
            checkpoints.delete_checkpoint(directory, state, earlier_id)


def _checkpoint_id(directory: ClusterDirectory, name: str) -> str:
    """Returns a snapshot's checkpoint ID, or an empty string if the snapshot is missing or damaged."""
    with suppress(OperatorError):
        return store.find_snapshot(directory, name).checkpoint_id
    return ""


def _save_current_data(directory: ClusterDirectory, state: ClusterState, name: str) -> str:
    """Saves a snapshot before a restore, and returns the ID of its checkpoint, whose files then exist."""
    try:
        with new_snapshot(directory, store.snapshot_path(directory, name)) as snapshot:
            _prepare_checkpoint(directory, state, name, snapshot)
            checkpoints.set_savepoints(directory, state, snapshot.checkpoint_id)
    except OperatorError as error:
        raise OperatorError(
            f"nothing was restored, because the current data cannot be saved as {name}: {error}\n"
            "If nodes are down, `orrery up` starts them. `orrery reset` deletes the data, and keeps the snapshots."
        ) from error
    return snapshot.checkpoint_id


def _keeps_checkpoints(state: ClusterState) -> bool:
    """Returns whether a snapshot is unpacked only once. Other clusters last long, or can change their members."""
    return state.is_temporary and state.profile == "small"


def _prepare_checkpoint(directory: ClusterDirectory, state: ClusterState, name: str, snapshot: Snapshot) -> list[str]:
    """Unpacks a snapshot for the cluster's current nodes. Returns the services that store data, but not in it."""
    require_saved(directory, snapshot.checkpoint_id)
    path = checkpoint_path(directory, snapshot.checkpoint_id)
    has_all_nodes = all((path / node).exists() for node in state.nodes)
    if not snapshot.backup and (state.left or not has_all_nodes):
        raise OperatorError(f"{name} cannot be restored, because the cluster has other nodes than at its start")
    if not snapshot.backup or (_keeps_checkpoints(state) and has_all_nodes):
        return []
    repository = Repository(FolderStorage(store.snapshot_path(directory, name)), read_passphrase(None))
    unfinished = checkpoint_path(directory, _UNFINISHED)
    _remove_files(directory, _UNFINISHED)
    try:
        with reporting_damage(f"the snapshot {name}"):
            manifest = asyncio.run(repository.load_manifest(snapshot.backup))
            if missing := [service for service in manifest.services if service not in state.services]:
                names = ",".join(missing)
                raise OperatorError(f"{name} has data of {names}; run `orrery up --services {names}` first", code=2)
            records = [manifest.services.get(node.service) for node in state.nodes.values()]
            require_space_to_unpack(directory, sum(record.size for record in records if record))
            unfinished.mkdir(mode=0o700, parents=True)
            asyncio.run(unpack(repository, manifest, state, unfinished))
        kept = [each for each in state.services if SERVICES[each].stores_data and each not in manifest.services]
        for node, node_state in state.nodes.items():
            if node_state.service not in kept:
                (unfinished / node).mkdir(exist_ok=True)
        sync_tree(unfinished)
        _remove_files(directory, snapshot.checkpoint_id)
        unfinished.rename(path)
        sync_directory(path.parent)
    finally:
        _remove_files(directory, _UNFINISHED)
    return kept


def _remove_files(directory: ClusterDirectory, checkpoint_id: str) -> None:
    """Deletes a checkpoint's files. Its savepoints remain, so that the next restore can keep the connections."""
    shutil.rmtree(checkpoint_path(directory, checkpoint_id), ignore_errors=True)
