"""Restores one member of a new cluster, on its own machine and with its own configuration."""

import asyncio
import os
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import Any

import grpc.aio
import msgspec

from cluster.deployment.catalog import SERVICES
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.orrery.replica.v1.snapshots_pb2 import GroupsRequest
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from cluster.raft.driver import ReplicaCorrupted
from cluster.service.config import ReplicatedConfig, ServiceConfig
from cluster.service.fixed_settings import record_fixed_settings
from cluster.service.restore_generation import write_restore_generation
from net.security.generation import GENERATION_BYTES, RestoreGeneration
from net.security.handshake import OTHER_GENERATION
from net.security.tls import TlsFiles, TlsNet
from orrery.backup.clock import require_no_future_data
from orrery.backup.manifest import Manifest
from orrery.backup.repository import Repository
from orrery.backup.service import service_backup
from orrery.backup.staging import conflicting_file_names, staged_directory
from orrery.node.serve import load_service
from plugin.backup.files import DamagedBackup
from plugin.backup.service import RestoredMember, ServiceBackup
from plugin.backup.source import RPC_TIMEOUT_S, PeerClient, PeerReplicaHost
from plugin.errors import OperatorError
from runtime import Net
from runtime.config import iter_values
from runtime.real import EventLoopNet, RealDisk, SystemClock, SystemRandomness, real_runtime
from runtime.terminal import print_error, show_status


def member_config(
    service: str, file: str | None = None, node: str | None = None, data_dir: str | None = None
) -> ServiceConfig:
    """Returns the configuration that `orrery serve` would use with the same options. Raises OperatorError."""
    options = {"ORRERY_NODE": node, "ORRERY_DATA_DIR": data_dir}
    environment = dict(os.environ) | {key: value for key, value in options.items() if value is not None}
    try:
        _, config = load_service(service, file or environment.get("ORRERY_CONFIG"), environment, insecure=True)
    except (OSError, ValueError) as error:
        raise OperatorError(str(error), code=2) from error
    if not SERVICES[service].stores_data:
        raise OperatorError(f"{service} stores no data", code=2)
    return config


async def restore_member(
    repository: Repository, name: str, service: str, config: ServiceConfig, *, exact: bool
) -> Manifest:
    """Restores backup `name` into a member's data directory that has no log. Raises OperatorError, OSError."""
    root = Path(config.data_dir)
    handler = service_backup(service, is_exact=exact)
    if conflicts := conflicting_file_names(root):
        # For example, a node has lost only its log, and the other nodes still depend on its drives.
        missing = "database" if SERVICES[service].external else "log"
        raise OperatorError(f"{root} has {', '.join(conflicts)} but no {missing}; nothing was restored")
    if isinstance(config, ReplicatedConfig) and config.added_member_id:
        raise OperatorError(
            f"{config.node} is configured as an added member, but restored members found a new cluster: remove"
            f" {service}.member_id and {service}.added_members, and list all of them in {service}.members",
            code=2,
        )
    try:
        with staged_directory(root, handler.restored_entry) as (data, scratch):
            manifest = await repository.find_manifest(name)
            _require_compatible_backup(manifest, service, config)
            require_no_future_data(manifest, service)
            runtime = real_runtime(str(data))
            generation = None
            members = [RestoredMember(config.node, 0, 0, runtime, data_dir=str(data), settings=_settings(config))]
            if isinstance(config, ReplicatedConfig):
                identity = config.identity()
                generation, is_late = await _choose_generation(manifest, config, handler)
                members = []
                for member in identity.members:
                    member_runtime = runtime if member == identity.member else None
                    members.append(RestoredMember(member.name, member.id, identity.cluster_id, member_runtime, is_late))
            with closing(repository.open_reader(manifest, scratch)) as backup:
                async with repository.detect_concurrent_removal(manifest.name):
                    await handler.restore(backup, manifest.services[service].groups, members, RealDisk(str(scratch)))
            if generation is not None:
                await write_restore_generation(runtime.disk, generation, manifest.name)
            required = handler.required_settings(manifest.services[service].groups)
            fixed = {key: required[key] for key in SERVICES[service].fixed_settings if key in required}
            if fixed:
                await record_fixed_settings(runtime.disk, fixed)
    except (DamagedBackup, ReplicaCorrupted) as damage:
        raise OperatorError(f"{damage}; nothing was restored") from damage
    finally:
        show_status("")
    return manifest


async def _choose_generation(manifest: Manifest, config: ReplicatedConfig, handler: ServiceBackup) -> tuple[int, bool]:
    """Returns a member's restore generation, and whether the other members of that generation have a leader."""
    skipped = 0 if handler.is_exact else handler.skipped_log_entries
    generation = compute_restore_generation(manifest, config, exact=handler.is_exact, skipped=skipped)
    has_leader, rejecting = await _probe_members(handler.service, config, generation)
    if skipped and rejecting and not has_leader:
        # Release 0.4 skipped no entries. The logs that it restored differ, and can be joined only if there is a leader.
        unskipped = compute_restore_generation(manifest, config, exact=False)
        has_leader, others = await _probe_members(handler.service, config, unskipped)
        if has_leader:
            generation = unskipped
            rejecting = others
    for node in rejecting:
        by_release = " by this release" if skipped else ""
        print_error(
            f"warning: {node} is running and was not restored from this backup{by_release}, so"
            f" it will reject {config.node}. To replace a lost disk, start {config.node} with an empty data directory"
            " instead"
        )
    return generation, has_leader


def compute_restore_generation(manifest: Manifest, config: ReplicatedConfig, *, exact: bool, skipped: int = 0) -> int:
    """Returns the restore generation: an ID that members restored from the same data share and verify."""
    identity = config.identity()
    voters = sorted(member.name for member in identity.members)
    origin = manifest.name, manifest.cluster.token, manifest.cluster.identity, identity.cluster_id, voters, exact
    encoded = msgspec.json.encode((*origin, skipped) if skipped else origin)
    digest = blake2b(encoded, digest_size=GENERATION_BYTES).digest()
    return int.from_bytes(digest, "big") or 1  # 0 is the generation of a cluster that was never restored.


async def _probe_members(service: str, config: ReplicatedConfig, generation: int) -> tuple[bool, list[str]]:
    """Returns whether another member of this restore generation leads a Raft group, and the running members of other
    generations. Without cluster keys, members do not report their generation, so neither is found.
    """
    if not config.membership.keys or not config.membership.seal_outgoing:
        return False, []
    rejecting: list[str] = []
    local_generation = RestoreGeneration()
    random = SystemRandomness()
    local_generation.bind(generation)
    net: Net = EventLoopNet()
    if config.tls.certificate_file:
        net = TlsNet(net, TlsFiles(config.tls), certificates_required=False)
    addresses = {member.name: member.peer_address for member in config.identity().others}
    authenticated_net = wrap_with_cluster_auth(config.membership, net, random, local_generation)
    source = PeerClient(service, addresses, authenticated_net, SystemClock(), random)

    async def is_leader(member: PeerReplicaHost) -> bool:
        try:
            response = await SnapshotsStub(member.channel).Groups(GroupsRequest(), timeout=RPC_TIMEOUT_S)
            return bool(response.leads)
        except grpc.aio.AioRpcError as error:
            if OTHER_GENERATION in (error.details() or ""):
                rejecting.append(member.node)
            return False

    try:
        leader_flags = await asyncio.gather(*map(is_leader, source.members))
        return any(leader_flags), sorted(rejecting)
    finally:
        await source.close()


def _require_compatible_backup(manifest: Manifest, service: str, config: ServiceConfig) -> None:
    """Raises OperatorError unless the backup has the service and the configuration can read its data."""
    if service not in manifest.services:
        raise OperatorError(f"{manifest.name} has no {service}; it has {', '.join(manifest.services)}", code=2)
    configured = _settings(config)
    for key, value in service_backup(service).required_settings(manifest.services[service].groups).items():
        if configured[key] != value:
            raise OperatorError(
                f"{manifest.name} needs {key} = {value}, but {config.node} has {configured[key]}; nothing was restored",
                code=2,
            )


def reason_to_skip(service: str, config: ServiceConfig) -> str:
    """Returns why a member needs no restore, or an empty string."""
    if service_backup(service).has_data(Path(config.data_dir)):
        return f"{config.node} already has data; it was not changed."
    members = _settings(config)[f"{service}.members"] if SERVICES[service].has_external_replication else ()
    if members:
        first, _, _ = members[0].partition("=")
        if first != config.node:
            return f"{config.node} copies its data from {first} when it starts; restore only {first}."
    return ""


def _settings(config: ServiceConfig) -> dict[str, Any]:
    return {key: value for key, _, value in iter_values(config)}
