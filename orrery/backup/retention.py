"""Decides which backups expire, and deletes the files that no backup needs.

Retention applies per cluster and per service. A backup of format 1, or of a cluster that reported no identity, records
only the cluster token, which a rebuilt cluster may share. The first later backup with that token *adopts* it if the
Raft logs continue from it. Otherwise no cluster ever expires it: a rebuilt cluster's logs may catch up later.
"""

import re
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from orrery.backup.chunks import CHUNKS_FOLDER, chunk_path
from orrery.backup.disk_map import DiskMap
from orrery.backup.lock import RepositoryLock
from orrery.backup.manifest import LEGACY_DATA_FOLDER, LEGACY_FORMAT, Manifest
from orrery.backup.repository import Repository, manifest_path
from orrery.backup.storage import StoredFile
from orrery.backup.verify import BackupVerifier
from plugin.backup.concurrency import for_each_concurrently
from plugin.backup.files import DamagedBackup
from plugin.backup.service import RESTORE_TERM_INCREMENT
from runtime.terminal import print_error

_COLLECTABLE = re.compile(rf"{CHUNKS_FOLDER}/[0-9a-f]{{2}}/[0-9a-f]{{64}}|{LEGACY_DATA_FOLDER}/[0-9a-f]{{16}}/")
"""Matches the names of files that backups write. Others are never deleted: they may be a cluster's data."""


def find_earlier_backups_of_cluster(earlier: Sequence[Manifest], new: Manifest) -> list[Manifest]:
    """Returns the backups in `earlier` that belong to the same cluster as `new`, oldest first."""
    predecessors = []
    adopted = set[str]()
    # The (token, service) pairs for which a later backup has already decided whether to adopt the earlier ones.
    decided = set[tuple[str, str]]()
    for old in reversed(earlier):
        services = {(old.cluster.token, service) for service in old.services}
        if old.cluster.identity:
            is_same_cluster = old.cluster.identity == new.cluster.identity
        elif old.name in adopted:
            is_same_cluster = True
        else:
            is_same_cluster = decided.isdisjoint(services) and _has_same_log_history(new, old)
        if is_same_cluster:
            predecessors.append(old)
            adopted.update(old.adopted)
        if old.format != LEGACY_FORMAT:
            decided |= services
    return predecessors[::-1]


def _has_same_log_history(new: Manifest, old: Manifest) -> bool:
    """Returns whether the backups share a Raft group, and every log of their common services continues in `new`."""
    if new.cluster.token != old.cluster.token:
        return False
    has_common_group = False
    for service in old.services.keys() & new.services:
        for group, before in old.services[service].groups.items():
            after = new.services[service].groups.get(group)
            if after is None or after.index < before.index or after.term < before.term:
                return False
            was_restored = after.term - before.term >= RESTORE_TERM_INCREMENT // 2
            if was_restored:
                return False
            has_common_group = True
    return has_common_group


async def find_expired(
    repository: Repository, predecessors: Sequence[Manifest], new: Manifest, keep: int, scratch: Path | None
) -> list[str]:
    """Returns the names of the `predecessors` that are not among the newest `keep` for any of their services.

    If `new` lacks one of a backup's services, the backup expires only if the newest backup of that service is intact.
    """
    counts = Counter[str]()
    newest = dict[str, Manifest]()
    expired = []
    is_intact = dict.fromkeys(new.services, True)
    with closing(BackupVerifier(repository, scratch)) as verifier:
        for manifest in (new, *reversed(predecessors)):
            services = {*manifest.cluster.services, *manifest.services}
            counts.update(services)
            for service in manifest.services:
                newest.setdefault(service, manifest)
            if any(counts[service] <= keep for service in services):
                continue
            for service in manifest.services:
                if service not in is_intact:
                    is_intact[service] = await _is_intact(repository, verifier, newest[service].name, service)
            if all(is_intact[service] for service in manifest.services):
                expired.append(manifest.name)
    return expired


async def _is_intact(repository: Repository, verifier: BackupVerifier, name: str, service: str) -> bool:
    errors: deque[str] = deque(maxlen=1)
    await verifier.check_service(await repository.load_manifest(name), service, errors.append)
    if errors:
        print_error(f"warning: older backups of {service} are kept, because in backup {name}, {errors[0]}")
    return not errors


async def remove_backups(repository: Repository, lock: RepositoryLock, names: Sequence[str]) -> None:
    """Durably removes manifests. Raises LockLost, OSError."""
    for name in names:
        await lock.ensure_held()
        await repository.storage.remove(manifest_path(name))
    await repository.storage.sync()


async def collect_garbage(repository: Repository, lock: RepositoryLock, scratch: Path | None) -> None:
    """Deletes the files that no backup refers to, including those of interrupted backups. Raises LockLost, OSError.

    Deletes nothing while a manifest or a file index is unreadable, because the files that it needs are unknown.
    """
    with closing(DiskMap(scratch)) as needed:
        indexes: set[tuple[str, ...]] = set()
        for name in await repository.list_names():
            try:
                manifest = await repository.load_manifest(name)
                await _mark_needed_files(repository, manifest, needed, indexes)
            except DamagedBackup as damage:
                print_error(
                    f"warning: backup {name} cannot be read: {damage}. No space is freed until it expires or you remove"
                    f" it with `orrery backup remove REPOSITORY --copy {name}`"
                )
                return

        async def delete_if_unused(file: StoredFile) -> None:
            if _COLLECTABLE.match(file.name) and needed.get(file.name) is None:
                await lock.ensure_held()
                await repository.storage.remove(file.name)

        for folder in (CHUNKS_FOLDER, LEGACY_DATA_FOLDER):
            await for_each_concurrently(repository.storage.list(folder), delete_if_unused)


async def _mark_needed_files(
    repository: Repository, manifest: Manifest, needed: DiskMap, indexes: set[tuple[str, ...]]
) -> None:
    """Adds a backup's file and chunk paths to `needed`. `indexes` tracks the file indexes already visited."""
    for path in manifest.files:
        needed.put(path)
    for record in manifest.services.values():
        key = tuple(chunk.id for chunk in record.index)
        if key not in indexes:
            indexes.add(key)
            for chunk in record.index:
                needed.put(chunk_path(chunk))
            async for entry in repository.chunk_store(manifest).read_index(record.index):
                for chunk in entry.chunks:
                    needed.put(chunk_path(chunk))
