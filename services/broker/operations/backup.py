"""Backs up the broker's shards and the segments of their partitions. `restore_fixups.py` describes what restore
changes.

The shards are read one after another. Transaction decisions and moves between queues are held meanwhile, so that each
transaction has ended in all shards or in none, and each message is in a queue. The catalog is read last, so that it has
the topics of all records.
"""

from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from functools import partial

import grpc
import grpc.aio
import msgspec

from cluster.pb.orrery.broker.v1 import segments_pb2 as pb
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import SegmentsStub
from cluster.replica.bootstrap import BootstrapState
from cluster.replica.sessions import DeduplicationTable
from plugin.backup.concurrency import run_concurrently
from plugin.backup.files import BackupReader, BackupWriter, GroupRecord, read_stream_from_disk, write_stream_to_disk
from plugin.backup.service import RestoredMember, ServiceBackup, StateChunks
from plugin.backup.source import PeerClient, PeerReplicaHost
from plugin.errors import OperatorError
from runtime import Disk
from services.broker.catalog import CATALOG_GROUP
from services.broker.operations.backup_hold import ClusterHold
from services.broker.operations.restore_fixups import fix_up_restored_shards
from services.broker.recovery import recovery_commands
from services.broker.shard.checkpoint import ShardDisk, Snapshot
from storage.log import Segment

PAUSE_MS = 10_000
"""The initial milliseconds after which the brokers resume if the backup process dies; doubled for each attempt."""
ATTEMPTS_MAX = 5
"""Maximum backup attempts. An attempt fails if something passes between the shards or a segment is deleted."""
CHUNK_BYTES = 1 << 20


class BrokerBackup(ServiceBackup):
    """Backs up and restores the broker."""

    def required_settings(self, groups: Collection[int]) -> dict[str, int]:
        return {"broker.shards": len(groups) - 1}  # One group is the catalog.

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        for _ in range(ATTEMPTS_MAX):
            backup.begin_service()
            try:
                records = await self._back_up_shards(source, backup, scratch)
                for group, record in records.items():
                    _, state = await self.read_group_snapshot(backup, group, record, scratch)
                    segments = _nonempty_segments(await _decode_snapshot(state))
                    await run_concurrently(
                        self._back_up_segment(source, backup, group, log, segment) for log, segment in segments
                    )
                return records
            except FileNotFoundError:
                continue
        raise OperatorError("the broker keeps deleting segments before the backup can read them; try again")

    async def _back_up_shards(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        # The catalog has the lowest group number, and must be read last.
        groups = sorted(await source.list_groups(), reverse=True)
        for attempt in range(ATTEMPTS_MAX):
            hold = ClusterHold(source.members, PAUSE_MS << attempt)
            async with hold.held():
                # The snapshots go to the local disk first, so that a slow repository does not prolong the pause.
                records = {
                    group: await self.back_up_group(source, group, partial(_download_snapshot, scratch, group))
                    for group in groups
                }
                was_held = await hold.is_intact()
            if was_held:
                for group, record in records.items():
                    await backup.add_file(record.file, read_stream_from_disk(scratch, f"shard-{group}"))
                return records
        raise OperatorError(
            "a broker keeps ending transactions or moving messages during the backup; check that all brokers are"
            " reachable and run this release, and try again"
        )

    async def _back_up_segment(
        self, source: PeerClient, backup: BackupWriter, group: int, log: str, segment: Segment
    ) -> None:
        """Adds a segment to the backup. Raises FileNotFoundError if it has been deleted."""
        name = _segment_file_name(group, log, segment)
        # Earlier releases did not verify a segment, so a copy without this empty file is read again.
        marker = f"{name}.verified"
        if await backup.try_reuse_file(name) and await backup.try_reuse_file(marker):
            return

        async def read(member: PeerReplicaHost) -> None:
            encoded = msgspec.msgpack.encode(segment)
            request = pb.ReadSegmentRequest(group=group, log=log, segment=encoded, verify=True)
            call = SegmentsStub(member.channel).Read(request)
            is_verified = False

            async def chunks() -> AsyncIterator[bytes]:
                nonlocal is_verified
                async for piece in call:
                    is_verified = piece.is_verified
                    if piece.data:
                        yield piece.data

            try:
                await backup.add_file(name, chunks())
                if is_verified:
                    await backup.add_file(marker, _no_chunks())
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.NOT_FOUND:
                    raise FileNotFoundError(error.details()) from error
                raise
            finally:
                call.cancel()

        await source.call_any_member(read)

    def recovery_commands(self, group: int) -> Sequence[bytes]:
        return recovery_commands(is_catalog=group == CATALOG_GROUP)

    async def transform_snapshots_for_restore(self, seeds: list[BootstrapState], taken_ms: int) -> list[BootstrapState]:
        self._shards = {seed.group: await _decode_snapshot(seed.state) for seed in seeds if seed.state is not None}
        commands = {} if self.is_exact else fix_up_restored_shards(self._shards, taken_ms)
        return [seed._replace(state=None, commands=commands.get(seed.group, ())) for seed in seeds]

    async def restore_external_data(
        self, backup: BackupReader, members: Sequence[RestoredMember], seeds: Sequence[BootstrapState]
    ) -> None:
        for seed in seeds:
            # The first disk is restored from the backup. It stays open, because the others copy its segments.
            first: ShardDisk | None = None
            for member in members:
                if member.runtime is None:
                    continue
                disk = await ShardDisk.open(member.runtime.disk, f"shards/{seed.group}", keep=False)
                await self._restore_shard(backup, seed, disk, first)
                if first is None:
                    first = disk
                else:
                    await disk.close()
            if first is not None:
                await first.close()

    async def _restore_shard(
        self, backup: BackupReader, seed: BootstrapState, disk: ShardDisk, first: ShardDisk | None
    ) -> None:
        """Restores a shard on `disk`, with segments from `first`, an already restored disk, or from the backup."""
        shard = self._shards[seed.group]

        async def install(log: str, segment: Segment) -> None:
            chunks: AsyncIterator[bytes]
            if first is None:
                chunks = backup.read(_segment_file_name(seed.group, log, segment))
            else:
                chunks = _read_segment_chunks(first, log, segment)
            await disk.store.install_segment(log, segment, chunks)

        await run_concurrently(install(log, segment) for log, segment in _nonempty_segments(shard))
        await disk.store.restore({partition.log_name: partition.log for partition in shard.partitions})
        disk.partitions.load(shard.partitions)
        disk.save_sections = lambda: shard.sections
        await disk.commit_restore(seed.meta.index, DeduplicationTable().encode())


async def _download_snapshot(scratch: Disk, group: int, name: str, pieces: AsyncIterator[bytes]) -> None:
    await write_stream_to_disk(pieces, scratch, f"shard-{group}")


async def _decode_snapshot(state: StateChunks) -> Snapshot:
    return msgspec.msgpack.decode(b"".join([chunk async for chunk in state()]), type=Snapshot)


def _nonempty_segments(shard: Snapshot) -> Iterator[tuple[str, Segment]]:
    """Yields the log name and the metadata of each segment that has data."""
    for partition in shard.partitions:
        for segment in partition.log.segments:
            if segment.size_bytes:
                yield partition.log_name, segment


def _segment_file_name(group: int, log: str, segment: Segment) -> str:
    """Returns a segment's file name, which contains the topic's random id and the segment's size and checksum."""
    return f"broker/{group}/{segment.data_name(log)}-{segment.size_bytes}-{segment.sum:08x}"


async def _no_chunks() -> AsyncIterator[bytes]:
    yield b""


async def _read_segment_chunks(disk: ShardDisk, log: str, segment: Segment) -> AsyncIterator[bytes]:
    for position in range(0, segment.size_bytes, CHUNK_BYTES):
        yield await disk.store.read_segment(log, segment, position, CHUNK_BYTES)


BACKUP = BrokerBackup
