"""Writes a snapshot's folder from a running cluster, and unpacks a backup into the data directories of nodes."""

import asyncio
import secrets
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster.raft.driver import ReplicaCorrupted
from orrery.backup.chunks import CHUNKS_FOLDER
from orrery.backup.cluster import local_cluster
from orrery.backup.create import create_backup
from orrery.backup.lock import hold_lock
from orrery.backup.manifest import Manifest
from orrery.backup.repository import MANIFESTS, Repository
from orrery.backup.restoring import missing_settings, restore_nodes
from orrery.backup.retention import collect_garbage, remove_backups
from orrery.backup.storage import FolderStorage
from orrery.snapshots.files import require_space_to_save
from orrery.snapshots.store import RECORD_FILE, Snapshot, write_record
from plugin.backup.files import DamagedBackup
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

_IGNORE_FILE = ".gitignore"
CHECKPOINT_ID_BYTES = 8


@contextmanager
def new_snapshot(directory: ClusterDirectory, path: Path, passphrase: bytes | None = None) -> Iterator[Snapshot]:
    """Backs up the cluster into the folder `path`, and yields the record that is committed if the block succeeds.

    Until then, the folder's earlier snapshot stays intact. Raises OperatorError, OSError.
    """
    cluster = local_cluster(directory)
    repository = Repository(FolderStorage(path), passphrase)
    # With `--data-dir .`, an application may have a folder of this name.
    if not (path / MANIFESTS).exists() and not (path / RECORD_FILE).exists() and any(path.glob("[!.]*")):
        raise OperatorError(f"{path} has files that Orrery did not create; choose another name", code=2)
    require_space_to_save(directory, directory.require_state(), path)
    try:
        for folder in (path.parent.parent, path.parent, path):
            folder.mkdir(mode=0o700, exist_ok=True)
        (path / _IGNORE_FILE).write_text("*\n")
        manifest = asyncio.run(create_backup(cluster, repository, (), is_monitored=False)).manifest
        size_bytes = sum(service.size for service in manifest.services.values())
        snapshot = Snapshot(secrets.token_hex(CHECKPOINT_ID_BYTES), time.time(), manifest.name, size_bytes)
        yield snapshot
        write_record(path, snapshot)
    except BaseException:
        if not (path / RECORD_FILE).exists():
            remove_folder(path)
        raise
    try:
        asyncio.run(_remove_other_backups(repository, snapshot.backup))
    except OSError as error:
        print_error(f"warning: the snapshot is saved, but the files of its predecessor were not removed: {error}")


async def _remove_other_backups(repository: Repository, kept: str) -> None:
    others = [name for name in await repository.list_names() if name != kept]
    if others:
        async with hold_lock(repository.storage) as lock:
            await remove_backups(repository, lock, others)
            await collect_garbage(repository, lock, None)


def remove_folder(path: Path) -> None:
    """Deletes a snapshot's folder, except for files that Orrery did not create. Raises OSError."""
    (path / RECORD_FILE).unlink(missing_ok=True)
    for name in (CHUNKS_FOLDER, MANIFESTS):
        with suppress(FileNotFoundError):
            shutil.rmtree(path / name)
    (path / _IGNORE_FILE).unlink(missing_ok=True)
    with suppress(OSError):  # They have other entries.
        path.rmdir()
        path.parent.rmdir()


@contextmanager
def reporting_damage(name: str) -> Iterator[None]:
    """Raises OperatorError if the block finds damage in the snapshot or backup that the user calls `name`."""
    try:
        yield
    except (DamagedBackup, ReplicaCorrupted) as damage:
        raise OperatorError(f"cannot read {name}: {damage}; nothing was restored") from damage


async def unpack(repository: Repository, manifest: Manifest, state: ClusterState, parent: Path) -> None:
    """Writes the exact data of a backup into `parent`, in a directory for each of this cluster's nodes.

    Raises OperatorError if the cluster cannot use the data, and DamagedBackup, ReplicaCorrupted, OSError.
    """
    if manifest.clock_offset_s and state.profile != "small":
        raise OperatorError("the snapshot's clock was advanced, which needs a cluster with --profile small", code=2)
    for service in state.services:
        for key, value in missing_settings(manifest, service, state.settings.get(service, {})).items():
            raise OperatorError(f"the snapshot needs a cluster that was created with --set {key}={value}", code=2)
    with tempfile.TemporaryDirectory(dir=parent) as scratch:
        await restore_nodes(repository, manifest, state, parent, Path(scratch), exact=True)
