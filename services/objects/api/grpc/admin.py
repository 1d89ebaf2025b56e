"""The gRPC service `orrery.objects.v1.Admin`. The repair scanners do the actual repair and rebalancing."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TypeAlias

from google.protobuf.message import Message
from grpc import StatusCode, aio

from cluster.pb.orrery.objects.v1 import objects_pb2 as pb
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminServicer
from cluster.service.members import ClusterIdentity
from runtime import Clock
from services.objects.data import layout
from services.objects.data.drive_set import DriveSet
from services.objects.drives.interface import DriveUsage
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.cluster import ListDrives, SetDriveState
from services.objects.metadata.interface import Metadata
from services.objects.metadata.repair_state import (
    FIRST_BYTES,
    GetScanProgress,
    ScanProgress,
    blob_prefixes_to_repair,
    count_degraded_blobs,
    start_repair_scans,
)
from services.objects.metadata.uploads import GetCompletedUploadKey
from services.objects.protection.comparison import (
    INITIAL_GROUPS_PER_COMPARISON,
    ComparisonResult,
    compare_metadata_with_drives,
    next_prefix_batch_size,
)
from services.objects.records import BlobIndexEntry, Drive, DriveState

Context: TypeAlias = "aio.ServicerContext[Message, Message]"
POLL_INTERVAL_S = 1.0


class ObjectsAdmin(AdminServicer):
    """The Admin service, which every process serves."""

    def __init__(
        self,
        metadata: Metadata,
        drives: DriveSet,
        clock: Clock,
        identity: ClusterIdentity,
        directory: Callable[[int], Awaitable[str]],
    ) -> None:
        """Creates the admin servicer. `directory` returns the path of a drive on its node, given its number."""
        self._directory = directory
        self._metadata = metadata
        self._drives = drives
        self._clock = clock
        self._identity = identity

    async def Verify(self, request: pb.VerifyRequest, context: Context) -> AsyncIterator[pb.VerifyResponse]:  # noqa: N802
        unreachable: set[int] = set()
        async with _map_errors_to_status(context):
            remaining = range(FIRST_BYTES)
            batch_size = INITIAL_GROUPS_PER_COMPARISON
            while remaining:
                prefixes = remaining[:batch_size]
                comparison = await compare_metadata_with_drives(self._metadata, self._drives, prefixes, self._now_ms())
                remaining = remaining[batch_size:]
                batch_size = next_prefix_batch_size(batch_size, comparison)
                for drive in sorted(set(comparison.unreachable) - unreachable):
                    yield pb.VerifyResponse(finding=pb.Finding(kind=pb.Finding.UNREACHABLE, drive=drive))
                unreachable.update(comparison.unreachable)
                async for finding in _findings_to_proto(comparison, self._drives, self._metadata):
                    yield pb.VerifyResponse(finding=finding)
                yield pb.VerifyResponse(progress=1 - len(remaining) / FIRST_BYTES)

    async def Repair(self, request: pb.RepairRequest, context: Context) -> AsyncIterator[pb.WorkProgress]:  # noqa: N802
        async for progress in self._run_scan(context, rebalances=False):
            yield progress

    async def Rebalance(self, request: pb.RebalanceRequest, context: Context) -> AsyncIterator[pb.WorkProgress]:  # noqa: N802
        async for progress in self._run_scan(context, rebalances=True):
            yield progress

    async def _run_scan(self, context: Context, *, rebalances: bool) -> AsyncIterator[pb.WorkProgress]:
        """Starts a blob scan on all leaders and streams its progress. The scans continue if the client disconnects."""
        async with _map_errors_to_status(context):
            started = await start_repair_scans(self._metadata, self._now_ms(), rebalances=rebalances)
            is_over = False
            while not is_over:
                await asyncio.sleep(POLL_INTERVAL_S)
                scans = await self._metadata.query(GetScanProgress())
                done = [current.ended_ms >= scan.begun_ms for current, scan in zip(scans, started, strict=True)]
                is_over = all(done)
                yield _scan_progress(scans, done)

    async def Drives(self, request: pb.DrivesRequest, context: Context) -> pb.DrivesResponse:  # noqa: N802
        async with _map_errors_to_status(context):
            drives = await self._metadata.query(ListDrives())
            scans = await self._metadata.query(GetScanProgress())
        members = {member.name for member in self._identity.members}
        drives = [drive for drive in drives if drive.node in members or drive.state is not DriveState.GONE]
        lacking = sum((Counter(scan.lacking) for scan in scans), Counter[int]())
        usages = await self._drives.usages()
        messages = await asyncio.gather(
            *(self._drive_to_proto(drive, lacking[drive.number], usages.get(drive.number)) for drive in drives)
        )
        blobs_by_spare_shards = count_degraded_blobs(scans)
        if blobs_by_spare_shards is None:
            return pb.DrivesResponse(drives=messages, counting=True)
        unreadable = sum(blobs for spare_shards, blobs in blobs_by_spare_shards.items() if spare_shards < 0)
        return pb.DrivesResponse(
            drives=messages,
            endangered=blobs_by_spare_shards.total(),
            last_chance=blobs_by_spare_shards[0],
            unreadable=unreadable,
        )

    async def _drive_to_proto(self, drive: Drive, lacking: int, usage: DriveUsage | None) -> pb.Drive:
        message = pb.Drive(
            number=drive.number,
            node=drive.node,
            zone=drive.zone,
            state=pb.DriveState.Value(drive.state.name),
            capacity_bytes=drive.capacity_bytes,
            lacking=lacking,
            directory=await self._directory(drive.number),
        )
        if usage is not None:
            message.reachable = True
            message.shards, message.used_bytes, message.free_bytes = usage
        return message

    async def SetDriveState(  # noqa: N802
        self, request: pb.SetDriveStateRequest, context: Context
    ) -> pb.SetDriveStateResponse:
        state = next((state for state in DriveState if pb.DriveState.Value(state.name) == request.state), None)
        async with _map_errors_to_status(context):
            if state is None:
                raise S3Error(ErrorCode.INVALID_ARGUMENT, "A drive can be ACTIVE, DRAINING or GONE.")
            await self._metadata.propose(SetDriveState(number=request.drive, state=state))
        return pb.SetDriveStateResponse()

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)


async def _object_key(metadata: Metadata, entry: BlobIndexEntry, upload_keys: dict[bytes, str]) -> str:
    """Returns the key of the object that refers to a blob, or an empty string for an incomplete upload. `upload_keys`
    caches the results by upload ID.
    """
    if not (upload := keys.upload_id_of(entry.place)):
        return keys.object_key_of(entry.place)
    if upload not in upload_keys:
        upload_keys[upload] = await metadata.query(GetCompletedUploadKey(bucket=entry.bucket, upload=upload))
    return upload_keys[upload]


async def _findings_to_proto(
    comparison: ComparisonResult, drives: DriveSet, metadata: Metadata
) -> AsyncIterator[pb.Finding]:
    gone = {drive.number for drive in drives.drive_records if drive.state is DriveState.GONE}
    upload_keys: dict[bytes, str] = {}
    for entry in comparison.blobs:
        blob = entry.blob
        lacking = comparison.lacking.get(entry.blob.id, {})
        lost = lacking | {drive: layout.stripe_count(blob) for drive in blob.drives if drive in gone}
        # A blob that can be read without the drives that are gone only waits for their replacement.
        is_unreadable = len(blob.drives) - len(lost) < blob.data_shards
        reported = lost if is_unreadable else lacking
        key = await _object_key(metadata, entry, upload_keys) if reported else ""
        for drive, shards in reported.items():
            yield pb.Finding(
                kind=pb.Finding.MISSING,
                drive=drive,
                blob=entry.blob.id.hex(),
                bucket=entry.bucket,
                key=key,
                shards=shards,
            )
    for drive, names in (*comparison.orphans.items(), *comparison.abandoned.items()):
        for blob_id, shards in Counter(name.blob for name in names).items():
            yield pb.Finding(kind=pb.Finding.ORPHANED, drive=drive, blob=blob_id.hex(), shards=shards)


def _scan_progress(scans: Sequence[ScanProgress], done: Sequence[bool]) -> pb.WorkProgress:
    prefixes_left = 0
    for number, (scan, is_done) in enumerate(zip(scans, done, strict=True)):
        prefixes = blob_prefixes_to_repair(number, len(scans))
        if not is_done:
            prefixes_left += prefixes.stop - max(scan.position, prefixes.start)
    return pb.WorkProgress(
        progress=1 - prefixes_left / FIRST_BYTES,
        repaired=sum(scan.repaired for scan in scans),
        lacking=sum(sum(scan.lacking.values()) for scan in scans),
    )


@asynccontextmanager
async def _map_errors_to_status(context: Context) -> AsyncIterator[None]:
    try:
        yield
    except S3Error as error:
        is_invalid = error.code is ErrorCode.INVALID_ARGUMENT
        await context.abort(StatusCode.INVALID_ARGUMENT if is_invalid else StatusCode.UNAVAILABLE, error.message)
