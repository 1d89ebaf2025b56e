"""Assembles the object store process.

`open` opens the metadata first, then the drives and the APIs that use it. `start_tasks` starts the background tasks.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import grpc.aio

from cluster.aws.authentication import root_access_of
from cluster.aws.endpoint import AwsEndpoint
from cluster.aws.regions import SEPARATE_REGIONS
from cluster.delivery import Target, TargetSender
from cluster.delivery.permissions import may_send
from cluster.discovery.polled import PolledSource
from cluster.jobs import spawn_job
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import add_AdminServicer_to_server
from cluster.replica.remote import serve_state
from cluster.service import Process
from cluster.service.members import Member
from cluster.service.placed import PlacedService
from cluster.service.savepoints import UNKNOWN_COUNT
from cluster.telemetry import Check
from net.rpc.bulk import BulkServer
from net.rpc.response_budget import ResponseBudget
from runtime.clock_offset import Stage
from runtime.tasks import TaskScope
from services.objects.access.root import ensure_root_user
from services.objects.access.shared_users import SharedUser, SharedUsers
from services.objects.api.grpc.admin import ObjectsAdmin
from services.objects.api.s3.handler import LIMITS, S3Handler
from services.objects.api.s3.operation import ObjectStore
from services.objects.config import ObjectsConfig
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_discovery import DriveDiscovery
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.drives.local import LocalDrive
from services.objects.drives.remote import drive_handlers
from services.objects.errors import S3Error
from services.objects.expirer import LifecycleExpirer
from services.objects.metadata.interface import FIRST_GROUP, Metadata, ShardState
from services.objects.metadata.placed import PlacedMetadata
from services.objects.metadata.replicated import NAME, RemoteMetadata
from services.objects.metrics import BucketMetrics, RepairMetrics, ShardMetrics
from services.objects.notifications.duplicates import DuplicateEvents
from services.objects.notifications.notifier import Notifier
from services.objects.protection.collector import UNKNOWN_READS_GRACE_MS, GarbageCollector
from services.objects.protection.draining import drain_node
from services.objects.protection.lost_drives import DriveMonitor
from services.objects.protection.repair_scanner import RepairScanner
from services.objects.protection.repairs import RepairQueue
from services.objects.protection.reports import DamageReporter
from services.objects.protection.scrubber import Scrubber
from services.objects.protection.shard_count import ShardCountCheck
from services.objects.records import Blob, DriveState, User
from services.objects.spec import SPEC
from storage.lsm.options import LsmOptions

_log = logging.getLogger(__name__)

ENGINE_OPTIONS = LsmOptions(memtable_bytes_max=96 << 20, row_cache_bytes=48 << 20)
"""The engine options. The memory limits apply to all shards of a process together."""
SHARDS_DIRECTORY = "metadata"
DATA_BYTES_MAX = 128 << 20
"""The memory limit in bytes for object data in flight between clients and drives."""
UNUSED = {DriveState.DRAINING: "is draining", DriveState.GONE: "is marked gone: remove it, or set it active again"}
"""The notice for a local drive in each state in which it receives no new data."""


class ObjectsService(PlacedService[ObjectsConfig]):
    """The object store service: metadata replicas, drives and listeners."""

    name = "objects"
    features = (SEPARATE_REGIONS,)
    established_features = (
        "conditional-bucket-settings",
        "lifecycle-transitions",
        "multipart-checksums-2026",
        "multi-service-user-policies",
        "bucket-notifications",
        "null-condition-in-any-case",
        "sns-targets",
    )
    data_format = 2
    """The on-disk format version. Format 1 has no blob ID index, so its blobs would be garbage-collected."""
    fixed_settings = SPEC.fixed_settings
    _metadata: Metadata | None = None
    replicas: PlacedMetadata | None = None
    """The metadata with its local replicas, or None if `objects.metadata_nodes` excludes this process."""
    _root_user_task: "asyncio.Task[None] | None" = None

    def __init__(self, process: Process, config: ObjectsConfig) -> None:
        super().__init__(process, config, ENGINE_OPTIONS)
        self._admin = process.internal_port(config.objects.grpc_listen)
        self._redundancy = Redundancy(config.objects.data_shards, config.objects.parity_shards)
        self.drives = DriveSet()
        self._reports = DamageReporter(process.runtime.clock)
        self._scanners: list[RepairScanner] = []
        # A full drive must fail instead of waiting for space, so that other drives are used.
        runtime = replace(process.runtime, disk=process.disk)
        self._roster = DriveDiscovery(
            self.drives, runtime, process.inner_net, self.identity, config.objects.zone, config.disk
        )
        handlers = drive_handlers(self._roster.local, self._roster.directories, self._roster.numbered)
        self._bulk = BulkServer(self.internal_port.server, handlers)
        budget = ResponseBudget(DATA_BYTES_MAX)
        self.data = BlobStore(
            self.drives, process.runtime.random, budget, self._on_fragments_missing, self._refresh_drives
        )
        self.data.readers.register_rpc_handler(self.internal_port.server)
        self._duplicate_events = DuplicateEvents(lambda: [self.channel(member.id) for member in self.identity.others])
        self._duplicate_events.register_rpc(self.internal_port.server)
        section = config.objects
        brokers = section.brokers or PolledSource(lambda: process.presence.member_addresses("broker", "grpc"))
        self._sender = TargetSender.for_process(
            process, section.networks_denied, brokers, section.target_ca_file, process.presence
        )

    def settings_for_last_group(self, group: int) -> Mapping[str, object]:
        return {"objects.shards": group - FIRST_GROUP + 1}

    async def open(self) -> None:
        await super().open()
        self.data.readers.has_recent_backup = self._has_recent_backup
        disk = self.process.runtime.disk
        shard_directories: Sequence[str] = ()
        if await disk.exists(SHARDS_DIRECTORY):
            shard_directories = await disk.list(SHARDS_DIRECTORY)
        self._shard_count = ShardCountCheck(
            self.config.objects.shards,
            shard_directories,
            lambda: {member.name: self.channel(member.id) for member in self.identity.others},
        )
        self._shard_count.register_rpc(self.internal_port.server)
        members = self._metadata_members()
        if self.identity.member in members:
            self.replicas = await self._open_replicas()
            self._metadata = self.replicas
            serve_state(self.internal_port.server, NAME, ShardState, self.replicas)
        else:
            # This node must also reject the removal of a metadata node, before it drains that node's drives.
            self.replica_nodes[FIRST_GROUP] = self.config.objects.metadata_nodes
            self._metadata = RemoteMetadata(NAME, self.channel, [member.id for member in members])
        await self._roster.open(self.config.objects.drives)
        admin = ObjectsAdmin(
            self._metadata, self.drives, self.process.runtime.clock, self.identity, self._roster.directory
        )
        add_AdminServicer_to_server(admin, self._admin.server)
        self._add_s3_port(self._metadata)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        assert self._metadata is not None
        scope.spawn(self._bulk.run(), name="fragment server")
        spawn_job(scope, "drive discovery", partial(self._roster.run, self._metadata, self._drive_list_version))
        spawn_job(scope, "damage reports", partial(self._reports.run, self._metadata))
        section = self.config.objects
        runtime = self.process.runtime
        scrubbers: list[Scrubber] = []

        def start_drive_tasks(drive: LocalDrive) -> None:
            scope.spawn(drive.run(), name="space of deleted shards")
            scrubber = Scrubber(
                drive, runtime.disk, section.scrub_bytes_per_s, section.check_interval_s, self._reports.add
            )
            spawn_job(scope, "scrubber", scrubber.run)
            scrubbers.append(scrubber)

        for drive in self._roster.open_drives():
            start_drive_tasks(drive)
        if self._roster.open_errors:
            scope.spawn(self._roster.retry_failed_opens(start_drive_tasks), name="drive open retries")
        self._start_repair_tasks(scrubbers, scope)
        if section.root_secret_key or self.process.dev.any_credentials:
            root = ensure_root_user(
                self._metadata,
                self.process.runtime.clock,
                section.root_access_key,
                section.root_secret_key,
                section.revoked_access_keys,
            )
            self._root_user_task = scope.spawn(root, name="root user")
        if self.replicas is not None:
            self._start_maintenance(self.replicas, scope)

    async def still_needed(self, member: Member) -> str:
        assert self._metadata is not None
        try:
            return await drain_node(member.name, self._metadata, self.drives, self._redundancy)
        except S3Error as error:
            return str(error)

    def _start_maintenance(self, replicas: PlacedMetadata, scope: TaskScope) -> None:
        """Starts leader balancing, lifecycle expiration, garbage collection and notifications."""
        scope.spawn(replicas.shards.run(), name="balance")
        offset = self.process.clock_offset
        clock = offset.shift_wall(self.retention_clock)
        expirer = LifecycleExpirer(replicas, clock, replicas.leads, self.config.objects.lifecycle_day_s)
        spawn_job(scope, "lifecycle rules", expirer.run)
        offset.on_advance(Stage.EXPIRY, expirer.scan_buckets)
        collector = GarbageCollector(replicas, self.data.delete, clock, self._blob_ids_being_read)
        spawn_job(scope, "garbage collection", collector.run)
        runtime = replace(self.process.runtime, clock=offset.shift_wall(self.process.runtime.clock))
        notifier = Notifier(replicas, self._sender, runtime, self.config.objects.region, self._duplicate_events)
        offset.on_advance(Stage.CONSEQUENCES, partial(notifier.wait_for_new_events, replicas.shards.shards))
        self.process.metrics.register(notifier)
        scope.spawn(replicas.shards.run_on_leaders(notifier.run), name="notifications")

    async def _blob_ids_being_read(self) -> set[bytes]:
        return await self.data.readers.pinned_blob_ids(self._peer_channels())

    def _has_recent_backup(self) -> bool:
        age_s = asyncio.get_running_loop().time() - self.snapshot_service.exported_s
        return age_s * 1000 < UNKNOWN_READS_GRACE_MS

    def _peer_channels(self) -> list[grpc.aio.Channel]:
        others = [self.channel(member.id) for member in self.identity.members if member.id != self.identity.member.id]
        return [channel for channel in others if channel is not None]

    def _drive_list_version(self) -> int | None:
        """Returns the applied index of the local replica that stores the drives, or None if there is none."""
        shard = None if self.replicas is None else self.replicas.shards.local(0)
        return None if shard is None else shard.replica.status.applied_index

    def _start_repair_tasks(self, scrubbers: Sequence[Scrubber], scope: TaskScope) -> None:
        section = self.config.objects
        clock = self.process.runtime.clock
        replicas = self.replicas
        if replicas is None:
            RepairMetrics(self.process.metrics, None, [], scrubbers)
            return
        # Garbage has the time of the metadata. Scans keep real time, or an upload's fragments could look orphaned.
        data_clock = self.process.clock_offset.shift_wall(clock)
        repairs = RepairQueue(
            replicas, self.data, self.drives, self._redundancy, data_clock, section.repair_bytes_per_s
        )
        self._scanners = [
            RepairScanner(
                number,
                replicas,
                self.drives,
                repairs,
                self._redundancy,
                clock,
                self.retention_clock,
                section.check_interval_s,
                self._shard_count.has_all_shards,
            )
            for number in range(replicas.shard_count)
        ]
        monitor = DriveMonitor(
            replicas,
            self.drives,
            clock,
            section.drive_lost_s,
            partial(replicas.leads, 0),
            self._shard_count.has_all_shards,
        )
        scope.spawn(repairs.run(), name="repairs")
        spawn_job(scope, "drive monitor", monitor.run)
        for scanner in self._scanners:
            spawn_job(scope, "repair scan", scanner.run)
        RepairMetrics(self.process.metrics, repairs, self._scanners, scrubbers)

    def _metadata_members(self) -> list[Member]:
        names = self.config.objects.metadata_nodes
        return [member for member in self.identity.members if not names or member.name in names]

    async def _open_replicas(self) -> PlacedMetadata:
        section = self.config.objects
        shards = await self.replicate_shards(
            FIRST_GROUP, SHARDS_DIRECTORY, ShardState, section.shards, nodes=section.metadata_nodes
        )
        BucketMetrics(self.process.metrics, shards.by_group)
        ShardMetrics(self.process.metrics, shards.by_group)
        metadata = PlacedMetadata(shards)
        self.host.on_replica_opened.append(metadata.on_replica_opened)
        return metadata

    def _add_s3_port(self, metadata: Metadata) -> None:
        section = self.config.objects
        runtime = self.process.runtime
        store = ObjectStore(
            metadata,
            self.data,
            runtime.clock,
            runtime.random,
            self.retention_clock,
            clock_offset=self.process.clock_offset,
            domains=section.domains,
            region=section.region,
            has_random_version_ids=section.random_version_ids,
            follows_minio=section.dialect == "minio",
            scheme=self.config.http_scheme.removesuffix("://"),
            redundancy=self._redundancy,
            sender=self._sender,
            may_send=self._may_send,
            disk_full_reason=lambda: self.full_disks.reject_reason,
            supports=self.feature_gate.check,
            users=self.process.users,
            shared_users=None if self.process.users is None else SharedUsers(self.process.users.access),
            root_access=root_access_of(self.process, section.root_secret_key),
            web_guard=self.process.dev.web_guard(),
            immediate_delivery=self.process.dev.immediate_delivery,
            duplicate_events=self._duplicate_events,
        )
        handler = S3Handler(self.process.pipeline, store)
        self.process.metrics.register(handler.metrics)
        endpoint = AwsEndpoint(self.process, self.config, self.name, handler, LIMITS, has_bucket=handler.has_bucket)
        endpoint.listen(section.listen)

    def _may_send(self, user: User | None, target: Target) -> bool:
        if self.process.users is None or (user is not None and user.is_root):
            return True
        principal = user.principal if isinstance(user, SharedUser) else None
        return may_send(self.process.users.access, principal, target)

    async def _refresh_drives(self) -> None:
        assert self._metadata is not None
        await self._roster.refresh(self._metadata)

    def _on_fragments_missing(self, blob: Blob, drive: int) -> None:
        _log.info("a blob has missing fragments", extra={"blob": blob.id.hex(), "drive": drive})
        self._reports.add(blob.id)

    def checks(self) -> list[Check]:
        _, chosen_drives = self.drives.choose_drives(0, self._redundancy)
        takes_data = bool(chosen_drives)
        is_storing_root = self._root_user_task is not None and not self._root_user_task.done()
        checks = list(super().checks())
        if is_storing_root:
            checks.append(Check("root key stored", False, "waiting for the root key to be stored"))
        detail = "" if takes_data else f"waiting for drives ({self.drives.usable_count} usable)"
        checks.append(Check("takes data", takes_data, detail))
        return checks

    def count_changes(self) -> int:
        """Does not count the progress of repair scans, because one begins after every start."""
        if any(scanner.is_saving for scanner in self._scanners):
            return UNKNOWN_COUNT
        return super().count_changes() - sum(scanner.save_count for scanner in self._scanners)

    def notices(self) -> list[str]:
        unused = [
            f"drive {drive.number} ({self._roster.directories[drive.number]}) {UNUSED[drive.state]}"
            for drive in self.drives.drive_records
            if drive.state in UNUSED and drive.number in self._roster.directories
        ]
        failing = [
            (drive.directory, drive.failure) for drive in self._roster.open_drives() if drive.failure is not None
        ]
        endangered = [scanner.status_message for scanner in self._scanners if scanner.status_message]
        unrepairable = sum(scanner.unrepairable_count for scanner in self._scanners)
        failed = sum(scanner.failed_count for scanner in self._scanners)
        notices = [
            *super().notices(),
            *unused,
            *(f"drive {drive.number} is also on {drive.node}: remove one copy" for drive in self._roster.duplicates),
            *(f"{directory} cannot be opened: {error}" for directory, error in self._roster.open_errors.items()),
            *(f"{directory} rejects writes: {reason}" for directory, reason in failing),
            *endangered,
        ]
        if failed:
            notices.append(f"{failed} blobs could not be repaired: see the log")
        if unrepairable:
            notices.append(f"{unrepairable} blobs have reduced redundancy: add a drive")
        return notices

    async def finish(self) -> None:
        self._bulk.close()
        await super().finish()

    async def close(self) -> None:
        await super().close()
        await self._sender.close()
        await self.data.close()
        await self._roster.close()
