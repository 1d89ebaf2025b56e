"""The steps that add one backup to a repository: lock, write, commit, apply retention."""

import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from msgspec.structs import replace

from cluster.version import VERSION
from orrery.backup.files import ChunkedWriter
from orrery.backup.lock import LockLost, RepositoryLock, hold_lock
from orrery.backup.manifest import FORMAT, BackedUpCluster, Chunk, Manifest, ServiceBackupRecord
from orrery.backup.repository import BackupCatalog, Repository, next_backup_name
from orrery.backup.retention import collect_garbage, find_earlier_backups_of_cluster, find_expired, remove_backups
from orrery.backup.storage import NO_SPACE
from plugin.backup.files import DamagedBackup, GroupRecord
from runtime.terminal import print_error


class BackupTransaction:
    """A backup that is being written. Until `commit`, it consists only of chunks that no manifest refers to."""

    def __init__(
        self,
        repository: Repository,
        lock: RepositoryLock,
        catalog: BackupCatalog,
        cluster: BackedUpCluster,
        scratch: Path | None,
        *,
        verifies: bool,
    ) -> None:
        self.lock = lock
        self._repository = repository
        self._catalog = catalog
        self._cluster = cluster
        self._scratch = scratch
        self._services: dict[str, ServiceBackupRecord] = {}
        chunks = repository.chunk_store_for_new_backup(catalog)
        self._key = chunks.cipher.key
        previous: dict[str, list[Chunk]] = {}
        for manifest in catalog.manifests.values():  # Oldest first, so each service ends with its newest index.
            has_reusable_chunks = manifest.format == FORMAT and manifest.key == self._key
            if has_reusable_chunks and _may_be_same_cluster(manifest.cluster, cluster):
                previous |= {service: record.index for service, record in manifest.services.items()}
        self.writer = ChunkedWriter(chunks, previous, scratch, verifies=verifies)

    async def finish_service(self, service: str, nodes: Sequence[str], groups: Mapping[int, GroupRecord]) -> None:
        """Records a service whose files have all been passed to `writer`. Raises LockLost, OSError."""
        await self.lock.ensure_held()
        index, size = await self.writer.write_index()
        self._services[service] = ServiceBackupRecord(sorted(nodes), dict(groups), index, size)

    async def commit(self, secrets: Mapping[str, bytes], keep: int | None, clock_offset_s: float = 0.0) -> Manifest:
        """Commits the backup, then removes expired backups and unused files. Raises OperatorError, OSError.

        A failure after the commit is only a warning: the backup is complete, and the next one repeats the cleanup.
        """
        name = next_backup_name(self._catalog.names, time.time())
        manifest = Manifest(FORMAT, name, VERSION, self._cluster, self._services, secrets=dict(secrets), key=self._key)
        predecessors = find_earlier_backups_of_cluster(list(self._catalog.manifests.values()), manifest)
        # Adoption is transitive, so it needs to be repeated only if the adopting backups may expire.
        already_adopted = set[str]()
        if not keep:
            for predecessor in predecessors:
                already_adopted.update(predecessor.adopted)
        without_identity = [predecessor.name for predecessor in predecessors if not predecessor.cluster.identity]
        adopted = [backup for backup in without_identity if backup not in already_adopted]
        manifest = replace(manifest, adopted=adopted, clock_offset_s=clock_offset_s)
        await self._repository.commit(manifest, self.lock)
        try:
            if keep:
                expired = await find_expired(self._repository, predecessors, manifest, keep, self._scratch)
                await remove_backups(self._repository, self.lock, expired)
            await collect_garbage(self._repository, self.lock, self._scratch)
        except (OSError, LockLost, DamagedBackup) as error:
            print_error(f"warning: backup {name} is complete, but old backups and files were not all removed: {error}")
        return manifest


@asynccontextmanager
async def begin_backup(
    repository: Repository,
    cluster: BackedUpCluster,
    scratch: Path | None = None,
    *,
    verifies: bool = True,
    now_s: Callable[[], float] = time.time,
) -> AsyncIterator[BackupTransaction]:
    """Locks the repository for a new backup. Raises OperatorError, OSError."""
    async with hold_lock(repository.storage, now_s) as lock:
        catalog = await repository.read_catalog()
        transaction = BackupTransaction(repository, lock, catalog, cluster, scratch, verifies=verifies)
        try:
            with closing(transaction.writer):
                await transaction.writer.scan_existing_chunks()
                yield transaction
        except OSError as error:
            if error.errno in NO_SPACE:
                # Otherwise the chunks of this attempt would keep the disk full, and no later backup could commit.
                with suppress(OSError, LockLost):
                    await collect_garbage(repository, lock, None)
            raise


def _may_be_same_cluster(first: BackedUpCluster, second: BackedUpCluster) -> bool:
    """Returns whether two records may describe one cluster: by identity if both have one, else by cluster token."""
    if first.identity and second.identity:
        return first.identity == second.identity
    return first.token == second.token
