"""A shard's on-disk state: the logs of its partitions and a checkpoint file with everything else.

    <directory>/logs/...      segments
    <directory>/checkpoint    CRC32C, then the state as of a Raft index, including the end of each partition's log

The checkpoint is replaced atomically, after the logs are durable up to the ends that it records. After a crash, later
changes are replayed from the Raft log.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping

import google_crc32c
import msgspec

from runtime import Disk, SyncFailed
from runtime.decode_errors import DECODE_ERRORS
from runtime.failpoints import failpoint, register
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.machine import ShardMachine, ShardSection, ShardSectionId
from services.broker.shard.partitions import PartitionRecord, Partitions
from storage.atomic_file import replace_file
from storage.log import LogCorrupted, LogState, LogStore, MissingSegment, RemoteSegmentRead

_log = logging.getLogger(__name__)

BEFORE_CHECKPOINT = register("shard.before_checkpoint")
AFTER_CHECKPOINT = register("shard.after_checkpoint")
OBSOLETE_RETENTION_S = 60.0
"""Seconds for which obsolete segments are retained for a broker that may be copying them."""
RETRY_S = 1.0
_CRC_BYTES = 4


class DamagedCheckpoint(Exception):
    """The checkpoint file is corrupt."""


class Checkpoint(msgspec.Struct, frozen=True):
    """A checkpoint of a shard's state. It excludes the Kafka records, which are stored in log segments."""

    index: int
    """The Raft index up to which the state is applied."""
    note: bytes
    """Replica metadata that is stored with the checkpoint."""
    partitions: list[PartitionRecord]
    sections: dict[int, bytes]
    """The serialized groups, transactions and queues of the shard, by `ShardSectionId`."""


class ShardDisk:
    """A shard's partition logs and checkpoint file. Implements `cluster.replica.interface.DurableState`."""

    def __init__(self, disk: Disk, directory: str, store: LogStore, checkpoint: Checkpoint) -> None:
        self._retain_obsolete_until_s = 0.0
        self._storing = asyncio.Lock()
        self._is_invalidated = False
        self.initial_checkpoint = checkpoint
        self.checkpointed_logs: Mapping[str, LogState] = {
            partition.log_name: partition.log for partition in checkpoint.partitions
        }
        """The logs as of the last checkpoint, which is the state that survives a crash."""
        self.store = store
        self.pending_logs: Collection[str] = ()
        """The partition logs whose segments are still being copied to install a snapshot."""
        self.partitions = Partitions(store, checkpoint.partitions)
        self.index = checkpoint.index
        self.replica_metadata = checkpoint.note
        self.save_sections: Callable[[], dict[int, bytes]] = lambda: {}  # noqa: PIE807
        self.pause = store.pause
        self.close = store.close
        self._disk = disk
        self._path = f"{directory}/checkpoint"
        self._applied_position: Callable[[], tuple[int, bytes]] = lambda: (checkpoint.index, checkpoint.note)
        """Returns the Raft index and the replica metadata for the next checkpoint."""

    @staticmethod
    async def open(
        disk: Disk, directory: str, *, keep: bool, elsewhere: RemoteSegmentRead | None = None
    ) -> "ShardDisk":
        """Opens a shard's stored state, or discards it unless `keep` is true.

        The callback `elsewhere` reads segments that only other brokers store. Raises DamagedCheckpoint and OSError.
        """
        await disk.make_directory(directory)
        parent, _, _ = directory.rpartition("/")
        await disk.sync_directory(parent or ".")
        checkpoint = Checkpoint(index=0, note=b"", partitions=[], sections={})
        if keep and await disk.exists(f"{directory}/checkpoint"):
            checkpoint = _decode_checkpoint(await disk.read(f"{directory}/checkpoint"))
        states = {partition.log_name: partition.log for partition in checkpoint.partitions}
        store = await LogStore.open(disk, f"{directory}/logs", RecordBatchFraming(), states, elsewhere=elsewhere)
        return ShardDisk(disk, directory, store, checkpoint)

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        self._applied_position = lambda: (index, note())

    async def commit_restore(self, index: int, note: bytes) -> None:
        self._applied_position = lambda: (index, note)
        await self.persist()

    async def persist(self) -> None:
        # No await until everything is captured, so the checkpoint is consistent.
        index, note = self._applied_position()
        logs = self.store.capture_checkpoint()
        data = msgspec.msgpack.encode(
            Checkpoint(index, note, self.partitions.checkpoint_records(), self.save_sections())
        )
        await self.store.persist()
        failpoint(BEFORE_CHECKPOINT)
        async with self._storing:
            if self._is_invalidated:
                return
            checksum = google_crc32c.value(data).to_bytes(_CRC_BYTES, "big")
            await replace_file(self._disk, self._path, checksum + data)
        self.checkpointed_logs = logs.states
        failpoint(AFTER_CHECKPOINT)
        if self._may_remove_files():
            await self.store.finish_checkpoint(logs)

    def mark_garbage(self) -> bool:
        """Returns whether a checkpoint would remove segments. Every checkpoint does so, and needs no mark."""
        return self.store.has_obsolete_files and self._may_remove_files()

    def _may_remove_files(self) -> bool:
        return asyncio.get_running_loop().time() >= self._retain_obsolete_until_s

    async def invalidate_checkpoint(self) -> None:
        """Invalidates the checkpoint. The process must exit; the next start rebuilds the shard from other replicas."""
        async with self._storing:
            self._is_invalidated = True
            await replace_file(self._disk, self._path, b"")

    def retain_obsolete_segments(self) -> None:
        """Suspends the deletion of obsolete segments for `OBSOLETE_RETENTION_S`, because another broker is copying."""
        self._retain_obsolete_until_s = asyncio.get_running_loop().time() + OBSOLETE_RETENTION_S

    @property
    def must_pause(self) -> bool:
        return self.store.must_pause


class Snapshot(msgspec.Struct, frozen=True):
    """The Raft snapshot of a shard. It lists the segments, which the receiver copies separately."""

    source: int
    """The ID of the member from which the receiver copies the log segments."""
    partitions: list[PartitionRecord]
    sections: dict[int, bytes]


CopySegment = Callable[[MissingSegment, int], Awaitable[None]]
"""A function that copies a missing segment from another broker. It prefers the member with the given ID."""


class PersistentShardMachine(ShardMachine):
    """The state machine of a shard whose records are stored on disk."""

    def __init__(
        self, disk: ShardDisk, records: Mapping[ShardSectionId, ShardSection], member_id: int, copy: CopySegment
    ) -> None:
        """Loads the partitions and the state sections `records` from the checkpoint. Raises msgspec.MsgspecError."""
        super().__init__({ShardSectionId.PARTITIONS: disk.partitions, **records})
        self._disk = disk
        self._member_id = member_id
        self._copy = copy
        self.load(disk.initial_checkpoint.sections)
        disk.save_sections = self.save

    def snapshot(self) -> Iterator[bytes]:
        self._disk.retain_obsolete_segments()
        yield msgspec.msgpack.encode(Snapshot(self._member_id, self._disk.partitions.checkpoint_records(), self.save()))

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        try:
            data = b"".join([chunk async for chunk in chunks])
            snapshot = msgspec.msgpack.decode(data, type=Snapshot)
        except DECODE_ERRORS as error:
            raise ValueError(f"not a shard's state: {error}") from error
        store = self._disk.store
        states = {partition.log_name: partition.log for partition in snapshot.partitions}
        missing = store.missing_segments(states)
        self._disk.pending_logs = {segment.log for segment in missing}
        for segment in missing:
            await self._copy_with_retry(segment, snapshot.source)
        await store.restore(states)
        self._disk.partitions.load(snapshot.partitions)
        self.load(snapshot.sections)
        self._disk.pending_logs = ()

    async def _copy_with_retry(self, missing: MissingSegment, source: int) -> None:
        """Copies a segment, retrying indefinitely because the Raft log already refers to the snapshot. Raises
        ValueError if the source has deleted the segment, in which case a newer snapshot is needed.
        """
        while True:
            try:
                return await self._copy(missing, source)
            except FileNotFoundError as error:
                raise ValueError(f"the snapshot is too old: {error}") from error
            except SyncFailed:
                raise
            except (OSError, LogCorrupted) as error:
                _log.warning("cannot copy a missing segment yet; retrying", extra={"reason": str(error)})
                await asyncio.sleep(RETRY_S)


def _decode_checkpoint(content: bytes) -> Checkpoint:
    data = content[_CRC_BYTES:]
    if google_crc32c.value(data) != int.from_bytes(content[:_CRC_BYTES], "big"):
        raise DamagedCheckpoint("the checksum of a shard's checkpoint is wrong")
    try:
        return msgspec.msgpack.decode(data, type=Checkpoint)
    except DECODE_ERRORS as error:
        raise DamagedCheckpoint(f"a shard's checkpoint: {error}") from error
