"""Restores a backup as a new local cluster."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from cluster.deployment.catalog import SERVICES, config_class, services_with_module
from cluster.raft.driver import ReplicaCorrupted
from cluster.service.members import cluster_id, member_id
from orrery.backup.clock import restore_clock_offset, restored_profile
from orrery.backup.manifest import Manifest
from orrery.backup.repository import Repository
from orrery.backup.secret_files import restore_secrets
from orrery.backup.service import USER_STORE, service_backup
from orrery.backup.settings import secret_file_settings
from orrery.backup.staging import conflicting_file_names, staged_directory
from orrery.configuration.shared_settings import AWS
from orrery.supervision.layout import services_with_dependencies
from orrery.supervision.owned_files import hide_from_git
from orrery.supervision.supervisor import Supervisor
from plugin.backup.files import DamagedBackup
from plugin.backup.service import RestoredMember
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.config import iter_values
from runtime.real import RealDisk, real_runtime
from runtime.terminal import print_error, show_status

HOST = "127.0.0.1"


async def restore(
    repository: Repository,
    name: str,
    directory: ClusterDirectory,
    services: Sequence[str],
    port_base: int | None,
    *,
    exact: bool,
) -> Manifest:
    """Creates a cluster from a backup. Raises OperatorError, OSError."""
    async with _staging_directories(directory) as (unfinished, scratch):
        manifest = await repository.find_manifest(name)
        original = manifest.cluster
        wanted = services or original.services
        missing = [service for service in wanted if service not in original.services]
        if missing:
            raise OperatorError(
                f"{manifest.name} has no {', '.join(missing)}; it has {', '.join(original.services)}", code=2
            )
        if original.has_users and USER_STORE in manifest.services:
            wanted = [USER_STORE, *wanted]
        elif original.has_users:
            print_error(f"warning: {manifest.name} has no {USER_STORE}, so the users and their grants are not restored")
        profile = restored_profile(manifest)
        settings = {}
        for service in services_with_dependencies(wanted, profile):
            if values := _restored_settings(manifest, service):
                settings[service] = values
        settings[AWS] = original.settings.get(AWS, {})
        state = Supervisor(directory).prepare_state(
            wanted, HOST, port_base, profile, original.is_secure, settings, users=original.has_users
        )
        unfinished.save(state)
        restore_secrets(manifest, state.services, unfinished.secrets)
        await restore_nodes(repository, manifest, state, unfinished.root / "data", scratch, exact=exact)
    return manifest


async def restore_nodes(
    repository: Repository, manifest: Manifest, state: ClusterState, parent: Path, scratch: Path, *, exact: bool
) -> None:
    """Writes a data directory into `parent` for each node whose service is in the backup.

    Raises DamagedBackup, ReplicaCorrupted, OperatorError, OSError.
    """
    disk = RealDisk(str(scratch))
    with closing(repository.open_reader(manifest, scratch)) as backup:
        for service, record in manifest.services.items():
            if service in state.services:
                nodes = [name for name, node in state.nodes.items() if node.service == service]
                members = _members_to_restore(parent, state, nodes)
                async with repository.detect_concurrent_removal(manifest.name):
                    await service_backup(service, is_exact=exact).restore(backup, record.groups, members, disk)
                await restore_clock_offset(manifest, members)
    show_status("")


async def restore_foreign_snapshot(
    path: Path, directory: ClusterDirectory, port_base: int | None, *, exact: bool
) -> str:
    """Creates a cluster from another program's snapshot, and returns its service. Raises OperatorError, OSError."""
    async with _staging_directories(directory) as (unfinished, _):
        for service in services_with_module("operations.backup"):
            if not SERVICES[service].has_members:
                continue
            state = Supervisor(directory).prepare_state([service], HOST, port_base, None)
            unfinished.save(state)
            members = _members_to_restore(unfinished.root / "data", state, list(state.nodes))
            backup = service_backup(service, is_exact=exact)
            if seeds := backup.read_foreign_snapshot(path, members):
                if backup.has_foreign_users:
                    state.users_keys_file = str(directory.membership_keys)
                    unfinished.save(state)
                await backup.bootstrap_members(members, seeds)
                return service
        raise OperatorError(f"{path} is neither a backup nor a file that a service can read")


@asynccontextmanager
async def _staging_directories(directory: ClusterDirectory) -> AsyncIterator[tuple[ClusterDirectory, Path]]:
    """Yields the directory in which the new cluster is built, and one for scratch files. The cluster appears in
    `directory` only if the block succeeds. Raises OperatorError if `directory` is not empty.
    """
    if directory.state_file.exists() or conflicting_file_names(directory.root):
        raise OperatorError(f"{directory.root} is not empty; --data-dir names the folder of the new cluster", code=2)
    try:
        with staged_directory(directory.root, directory.state_file.name) as (data, scratch):
            with suppress(PermissionError):  # A mount point may belong to another user.
                directory.root.chmod(0o700)
            unfinished = ClusterDirectory(str(data))
            unfinished.create()
            hide_from_git(data)
            yield unfinished, scratch
    except (DamagedBackup, ReplicaCorrupted) as damage:
        raise OperatorError(f"{damage}; nothing was restored") from damage


def _restored_settings(manifest: Manifest, service: str) -> dict[str, Any]:
    """Returns a service's settings from the backup, plus those that its data requires, which old backups lack."""
    settings = dict(manifest.cluster.settings.get(service, {}))
    for key in secret_file_settings(SERVICES[service]):
        settings.pop(key, None)
    if hold_setting := SERVICES[service].hold_setting:
        settings[hold_setting] = True
    return settings | missing_settings(manifest, service, settings)


def missing_settings(manifest: Manifest, service: str, settings: Mapping[str, object]) -> dict[str, int]:
    """Returns the settings that a service's data in the backup requires, and that differ from the given ones."""
    if service not in manifest.services:
        return {}
    default_config = config_class(SERVICES[service])()  # type: ignore[call-arg]  # every service has defaults
    defaults = {key: value for key, _, value in iter_values(default_config)}
    required = service_backup(service).required_settings(manifest.services[service].groups)
    return {key: value for key, value in required.items() if value != settings.get(key, defaults[key])}


def _members_to_restore(parent: Path, state: ClusterState, nodes: Sequence[str]) -> list[RestoredMember]:
    token = state.cluster_token
    paths = {node: str(parent / node) for node in nodes}
    return [
        RestoredMember(
            node,
            member_id(token, node),
            cluster_id(token),
            real_runtime(path),
            data_dir=path,
            settings=state.settings.get(state.nodes[node].service, {}),
        )
        for node, path in paths.items()
    ]
