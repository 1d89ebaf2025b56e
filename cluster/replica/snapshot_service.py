"""Serves snapshots of this process's Raft groups to `orrery backup`, and records when a backup last succeeded."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import suppress
from math import inf

import grpc
import grpc.aio
from prometheus_client import CollectorRegistry, Gauge

from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsServicer
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import ReplicaError, ReplicaStopped
from runtime import Disk
from storage.atomic_file import replace_file

BARRIER_S = 5.0
CHUNK_BYTES = 1 << 20
LAST_BACKUP = "last-backup"
"""The file that stores the last backup's time in milliseconds, so that the backup alert survives restarts."""


class BackupTimeRecorder(SnapshotsServicer):
    """The part of the gRPC service that stores the time of the last backup, and exports it as a metric."""

    def __init__(self, disk: Disk, metrics: CollectorRegistry) -> None:
        self._disk = disk
        self._saving = asyncio.Lock()
        self._last_backup = Gauge(
            "orrery_backup_last_success_timestamp_seconds",
            "Unix time of the data in this service's last complete backup; 0 if this process knows of none.",
            registry=metrics,
        )

    async def load_last_backup_time(self) -> None:
        with suppress(OSError, ValueError):
            self._last_backup.set(int(await self._disk.read(LAST_BACKUP)) / 1000)

    async def RecordBackup(  # noqa: N802
        self, request: pb.RecordBackupRequest, context: "grpc.aio.ServicerContext[object, object]"
    ) -> pb.RecordBackupResponse:
        self._last_backup.set(request.taken_ms / 1000)
        # With a full disk, the metric is correct until the next restart.
        with suppress(OSError):
            async with self._saving:
                await replace_file(self._disk, LAST_BACKUP, b"%d" % request.taken_ms)
        return pb.RecordBackupResponse()


class SnapshotService(BackupTimeRecorder):
    """The gRPC service that streams snapshots of any replica in this process."""

    def __init__(self, host: ReplicaHost, disk: Disk, metrics: CollectorRegistry) -> None:
        super().__init__(disk, metrics)
        self._host = host
        self.exported_s = -inf
        """The loop time at which this process last began to export a snapshot."""
        self.initial_shards: Callable[[], Collection[int]] = lambda: ()
        """Returns the shards that no split created, including those whose replicas are on other members."""
        self.is_in_transit: Callable[[int], bool] = lambda group: False
        """Returns whether the local replica of a group is still arriving, or is obsolete."""

    async def Groups(  # noqa: N802
        self, request: pb.GroupsRequest, context: "grpc.aio.ServicerContext[object, object]"
    ) -> pb.GroupsAnswer:
        return pb.GroupsAnswer(
            groups=sorted({*self.initial_shards(), *(self._host.replicas.keys() - self._host.split_groups)}),
            leads=sorted(number for number, replica in self._host.replicas.items() if replica.leadership.is_self),
        )

    async def Read(  # noqa: N802
        self, request: pb.ReadSnapshotRequest, context: "grpc.aio.ServicerContext[object, object]"
    ) -> AsyncIterator[pb.SnapshotPiece]:
        replica = self._host.replicas.get(request.group)
        if replica is None or self.is_in_transit(request.group):
            await context.abort(grpc.StatusCode.NOT_FOUND, f"it has no usable replica of Raft group {request.group}")
        # The host forgets this function if the replica moves away during the export.
        list_children = self._host.child_groups.get(request.group)
        self.exported_s = asyncio.get_running_loop().time()
        try:
            await replica.read_barrier(timeout_s=BARRIER_S)
            if self._host.is_removed(request.group):
                raise ReplicaStopped("the replica has moved to another node")
            meta, source = await self._host.raft.snapshots.export(replica.group)
        except (ReplicaError, FileNotFoundError) as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        children = list_children(meta.index) if list_children is not None else []
        try:
            for position in range(0, source.size, CHUNK_BYTES):
                data = await source.read(CHUNK_BYTES, position)
                piece = pb.SnapshotPiece(index=meta.index, term=meta.term, total_bytes=source.size, data=data)
                if children:
                    piece.child_groups.extend(children)
                yield piece
        finally:
            await source.close()
