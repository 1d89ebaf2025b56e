"""Backs up the object store: its metadata, and one copy of each blob without erasure coding.

Blobs are immutable, so a backup reuses those of the previous one. If a blob is deleted before the backup has read it,
the metadata is read again, until every blob that it refers to is in the backup.
"""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Sequence

from msgspec.msgpack import Decoder

from cluster.replica.bootstrap import BootstrapState
from cluster.replica.record_machine import decode_snapshot_records
from cluster.service.free_space import DiskSection
from net.rpc.bulk import BulkChannel
from net.rpc.response_budget import ResponseBudget
from plugin.backup.concurrency import run_concurrently
from plugin.backup.files import BackupReader, BackupWriter, GroupRecord
from plugin.backup.service import RestoredMember, ServiceBackup, StateChunks
from plugin.backup.source import PeerClient
from plugin.errors import OperatorError
from runtime import Disk
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.data.stripes import StripeIo, stripe_buffer_size
from services.objects.drives.opening import open_drive, write_drive_label
from services.objects.drives.remote import RemoteDrive
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.cluster import DRIVES
from services.objects.metadata.objects import GetObject
from services.objects.metadata.replicated import NAME, RemoteMetadata
from services.objects.records import Blob, BlobIndexEntry, Drive, DriveState

ATTEMPTS_MAX = 5
DATA_BYTES_MAX = 128 << 20
_index_entry_decoder = Decoder(BlobIndexEntry)
_drive_decoder = Decoder(Drive)


class ObjectsBackup(ServiceBackup):
    """Backs up and restores the object store."""

    first_group_directory = "metadata/0"
    skipped_log_entries = 1 << 32  # A version ID is a log index.

    def required_settings(self, groups: Collection[int]) -> dict[str, int]:
        return {"objects.shards": len(groups)}

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        reason = ""
        for _ in range(ATTEMPTS_MAX):
            backup.begin_service()
            records = await self._back_up_metadata(source, backup)
            states = []
            for group, record in records.items():
                _, state = await self.read_group_snapshot(backup, group, record, scratch)
                states.append(state)
            drives = DriveSet()
            channels = list[BulkChannel]()
            for drive in await _read_drives(states):
                address = next((member.address for member in source.members if member.node == drive.node), None)
                if address is not None:
                    channel = BulkChannel(address, net=source.net, random=source.random)
                    channels.append(channel)
                    drives.put(drive, RemoteDrive(channel, drive.number, scratch))
            data = BlobStore(drives, source.random, ResponseBudget(DATA_BYTES_MAX), lambda blob, drive: None)
            try:
                async for blobs in _live_blobs(states):
                    await run_concurrently(_back_up_blob(data, backup, blob) for blob in blobs)
                return records
            except S3Error as error:
                reason = str(error)
            finally:
                await data.close()
                for channel in channels:
                    await channel.close()
        raise OperatorError(f"some objects cannot be read: {reason}; `orrery objects verify` lists them")

    async def _back_up_metadata(self, source: PeerClient, backup: BackupWriter) -> dict[int, GroupRecord]:
        # The first shard is read last, because it has the drives and the users to which the others refer.
        groups = sorted(await source.list_groups(), reverse=True)
        records = {group: await self.back_up_group(source, group, backup.add_file) for group in groups}
        return dict(sorted(records.items()))

    async def find_object_etag(self, source: PeerClient, bucket: str, key: str) -> str | None:
        channels = [member.channel for member in source.members]
        metadata = RemoteMetadata(NAME, channels.__getitem__, range(len(channels)))
        try:
            found = await metadata.query(GetObject(bucket=bucket, key=key, with_data=False))
        except S3Error as error:
            if error.code == ErrorCode.NO_SUCH_BUCKET:
                return None
            raise OperatorError(f"the object store does not respond: {error}") from error
        return None if found.version is None else found.version.etag

    async def restore_external_data(
        self, backup: BackupReader, members: Sequence[RestoredMember], seeds: Sequence[BootstrapState]
    ) -> None:
        states = [seed.state for seed in seeds if seed.state is not None]
        drive_counts = defaultdict[str, int](int)
        drives = DriveSet()
        opened = []
        runtimes = {
            member.node: (member.runtime, f"{member.cluster_id:016x}")
            for member in members
            if member.runtime is not None
        }
        for drive, node in assign_drives_to_nodes(await _read_drives(states), [member.node for member in members]):
            if node not in runtimes:
                continue
            runtime, cluster = runtimes[node]
            directory = f"drives/{drive_counts[node]}"
            drive_counts[node] += 1
            await runtime.disk.make_directory(directory)
            await write_drive_label(runtime.disk, directory, drive.id, drive.capacity_bytes, cluster)
            local_drive = (await open_drive(runtime, directory, cluster, DiskSection())).drive
            opened.append(local_drive)
            drives.put(drive, local_drive, is_local=True)
        if not opened:  # The backup has fewer drives than there are members.
            return
        # A member that is restored alone cannot count the fragments on the others, so it must store all of its own.
        required_drives = frozenset[int]()
        if len(runtimes) < len(members):
            required_drives = frozenset(drive.number for drive in drives.drive_records)
        stripes = StripeIo(drives, lambda blob, drive: None)
        try:
            async for blobs in _live_blobs(states):
                await run_concurrently(_restore_blob(stripes, backup, blob, required_drives) for blob in blobs)
        finally:
            for local_drive in opened:
                await local_drive.close()


def assign_drives_to_nodes(drives: Iterable[Drive], nodes: Sequence[str]) -> list[tuple[Drive, str]]:
    """Assigns each drive to its old node, or, if the new cluster lacks that node, to the one with fewest drives."""
    live_drives = [drive for drive in drives if drive.state is not DriveState.GONE]
    assignments = [(drive, drive.node) for drive in live_drives if drive.node in nodes]
    for drive in live_drives:
        if drive.node not in nodes:
            drive_counts = Counter(node for _, node in assignments)
            assignments.append((drive, min(nodes, key=drive_counts.__getitem__)))
    return assignments


async def _values_with_prefix(states: Sequence[StateChunks], prefix: bytes) -> AsyncIterator[list[bytes]]:
    for state in states:
        async for chunk in state():
            yield [value for key, value in decode_snapshot_records(chunk) if key.startswith(prefix)]


async def _read_drives(states: Sequence[StateChunks]) -> list[Drive]:
    return [
        _drive_decoder.decode(value)
        async for values in _values_with_prefix(states, keys.cluster_record_key(DRIVES))
        for value in values
    ]


async def _live_blobs(states: Sequence[StateChunks]) -> AsyncIterator[list[Blob]]:
    """Yields batches of the blobs that are not garbage."""
    async for values in _values_with_prefix(states, keys.blob(b"")):
        yield [entry.blob for entry in map(_index_entry_decoder.decode, values) if entry.place]


def _blob_file_name(blob: Blob) -> str:
    name = blob.id.hex()
    return f"objects/blobs/{name[:2]}/{name}"


async def _back_up_blob(data: BlobStore, backup: BackupWriter, blob: Blob) -> None:
    if not await backup.try_reuse_file(_blob_file_name(blob)):
        await backup.add_file(_blob_file_name(blob), (bytes(chunk) async for chunk in data.read(blob, 0, blob.size)))


async def _restore_blob(stripes: StripeIo, backup: BackupReader, blob: Blob, required_drives: frozenset[int]) -> None:
    """Writes a blob's fragments to the drives that the metadata names, or only to `required_drives` if any are given.

    The running cluster rebuilds the fragments of drives that no longer exist.
    """
    if required_drives and required_drives.isdisjoint(blob.drives):
        return
    parity_shards = len(blob.drives) - blob.data_shards
    unwritten = bytearray()
    stripe = 0
    async for chunk in backup.read(_blob_file_name(blob)):
        unwritten += chunk
        while True:
            remaining_bytes = blob.size - stripe * blob.stripe_bytes
            length = min(blob.stripe_bytes, remaining_bytes)
            if length <= 0 or len(unwritten) < length:
                break
            buffer = unwritten[:length]
            del unwritten[:length]
            buffer += bytes(stripe_buffer_size(blob.data_shards, len(blob.drives), length) - length)
            failed_drives = await stripes.write(blob, stripe, buffer, length)
            is_unreadable = not required_drives and len(failed_drives) > parity_shards
            if failed_drives & required_drives or is_unreadable:
                raise OperatorError("cannot write the objects' data: the disks are too slow or full")
            stripe += 1


BACKUP = ObjectsBackup
