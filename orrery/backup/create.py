"""Creates a backup of a running cluster.

The source of a flow is read before its destination, so a restore can repeat a delivery but not lose it:

- objects and the scheduler before notifications and the broker; SNS before the inbox and the broker;
- tables before objects and the broker, so that a table has its files and a mirror's offset exists;
- buckets before object data, and the broker's records before its catalog;
- kv last, because it stores the users that own the other data.

Moves and transactions in the broker, and transactions and index updates in documents, are held instead. See
docs/decisions/0111-backup-consistency.md.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from cluster.deployment.catalog import SERVICES
from cluster.raft.driver import ReplicaCorrupted
from orrery.backup.clock import read_clock_offset_s
from orrery.backup.cluster import SourceCluster
from orrery.backup.lock import LOCK_FILE, RepositoryLock
from orrery.backup.manifest import Manifest
from orrery.backup.repository import Repository
from orrery.backup.secret_files import read_secrets
from orrery.backup.service import USER_STORE, report_backup_time, service_backup
from orrery.backup.storage import BucketStorage, Storage
from orrery.backup.transaction import begin_backup
from orrery.supervision.layout import services_with_dependencies
from plugin.backup.files import DamagedBackup
from plugin.backup.source import PeerClient
from plugin.errors import OperatorError
from plugin.local.liveness import process_start_time
from runtime.real import RealDisk
from runtime.terminal import print_error, show_status


class BackupResult(NamedTuple):
    """A committed backup."""

    manifest: Manifest
    new_bytes: int
    repaired: int
    """The number of damaged chunks in the repository that the backup has rewritten."""


async def create_backup(
    cluster: SourceCluster,
    repository: Repository,
    wanted: Sequence[str],
    keep: int | None = None,
    *,
    verifies: bool = True,
    secrets_dir: Path | None = None,
    is_monitored: bool = True,
) -> BackupResult:
    """Backs up the wanted services, or all, and applies retention. Raises OperatorError, OSError.

    Fails without committing anything unless it can read all data of every service. The services' metrics show the
    time of a backup that `is_monitored`, and an alert then expects further ones.
    """
    available = cluster.record.services
    if wanted and cluster.record.has_users and USER_STORE in available:
        wanted = [*wanted, USER_STORE]
    services = _stateful_services(available, wanted)
    # A service is covered if the backup has all the data that it and its dependencies store.
    covered = [service for service in available if set(_stateful_services(available, [service])) <= set(services)]
    record = replace(cluster.record, services=covered)
    reported = {service: report for service, report in cluster.reported.items() if service in covered}
    for service, report in reported.items():
        if report.error and service in services:
            raise OperatorError(
                f"no process of {service} responds on its admin port, which serves its settings: {report.error}"
            )
        if report.error:
            print_error(f"warning: the settings of {service} are not recorded: {report.error}")
    required = [name for report in reported.values() for name in report.secret_files]
    secrets = read_secrets(record, cluster.secrets, secrets_dir, required)
    async with AsyncExitStack() as stack:
        stack.callback(show_status, "")
        scratch = stack.enter_context(_scratch_directory(cluster.scratch))
        transaction = await stack.enter_async_context(begin_backup(repository, record, scratch, verifies=verifies))
        sources = {service: cluster.service_client(service) for service in _stateful_services(available, [])}
        for source in sources.values():
            stack.push_async_callback(source.close)
        writer = transaction.writer
        disk = RealDisk(str(scratch))
        await _reject_own_store(repository.storage, transaction.lock, sources, services)
        for service in services:
            source = sources[service]
            try:
                groups = await service_backup(service).back_up(source, writer, disk)
            except (DamagedBackup, ReplicaCorrupted) as damage:
                advice = "try again" if verifies else "a backup without --skip-verify repairs the repository"
                raise OperatorError(f"cannot back up {service}: {damage}; {advice}") from damage
            if not groups:
                raise OperatorError(f"no process that stores the data of {service} responds; nothing was backed up")
            await transaction.finish_service(service, [member.node for member in source.members], groups)
        # It is read last, so that no data has a later time.
        clock_offset_s = read_clock_offset_s(cluster)
        manifest = await transaction.commit(secrets, keep, clock_offset_s)
        if is_monitored:
            for service, service_record in manifest.services.items():
                earliest_ms = min(group.taken_ms[0] for group in service_record.groups.values())
                await report_backup_time(sources[service], earliest_ms)
        return BackupResult(manifest, writer.new_bytes, writer.repaired)


async def _reject_own_store(
    storage: Storage, lock: RepositoryLock, sources: dict[str, PeerClient], included: Sequence[str]
) -> None:
    """Raises OperatorError if the cluster itself stores the repository.

    Many URLs can lead to one store, so this asks the cluster whether it has the lock file that was just written.
    """
    if not isinstance(storage, BucketStorage):
        return
    for service, source in sources.items():
        try:
            etag = await service_backup(service).find_object_etag(source, storage.bucket, storage.prefix + LOCK_FILE)
        except OperatorError:
            if service in included:
                raise
            continue
        if etag is not None and etag in {version.strip('"') for version in lock.versions}:
            raise OperatorError(
                f"bucket {storage.bucket} is in this cluster's own object store, so the backup would be lost together"
                " with the cluster; set AWS_ENDPOINT_URL to another store, or back up to a folder",
                code=2,
            )


@contextmanager
def _scratch_directory(parent: Path | None) -> Iterator[Path]:
    """Yields a temporary directory, after removing those of killed backups."""
    if parent is None:
        with tempfile.TemporaryDirectory(prefix="orrery-backup-") as name:
            yield Path(name)
        return
    parent.mkdir(mode=0o700, exist_ok=True)
    for leftover in parent.iterdir():
        if leftover.name.isdecimal() and process_start_time(int(leftover.name)) is None:
            shutil.rmtree(leftover, ignore_errors=True)
    directory = parent / str(os.getpid())
    directory.mkdir(mode=0o700, exist_ok=True)
    try:
        yield directory
    finally:
        shutil.rmtree(directory)


def _stateful_services(available: Sequence[str], wanted: Sequence[str]) -> list[str]:
    """Returns the stateful services among `wanted` (default: all) and its dependencies. Raises OperatorError."""
    for service in wanted:
        if service not in available:
            raise OperatorError(f"the cluster has no service {service}; it has: {', '.join(available)}", code=2)
    needed = services_with_dependencies(wanted or available)
    stateful = [service for service in needed if service in available and SERVICES[service].stores_data]
    # A reference is written after its target, and a delivery is recorded after the target has accepted it. Reading the
    # target later therefore leaves no reference dangling and loses no delivery. Any service's data can name a user.
    return sorted(stateful, key=lambda service: (service == USER_STORE, -_reference_depth(service)))


def _reference_depth(service: str) -> int:
    """Returns the length of the longest chain of references that starts at a service."""
    return max((1 + _reference_depth(target) for target in SERVICES[service].refers_to), default=0)
