"""Resumable snapshot transfer between hosts: the transport-independent sender, and the receiver.

Each attempt first queries how much the target already has (an announcement without data), then sends the rest. The
target keeps partial data while its process runs, and makes the snapshot durable before announcing it to its core.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import dataclass

import google_crc32c

from cluster.raft.core.types import MessageKind, SnapshotMeta
from cluster.raft.driver.errors import ReplicaCorrupted
from cluster.raft.driver.snapshots import OpenSnapshotFile, SnapshotStore
from cluster.raft.driver.transport import GroupMessage, SnapshotChunk, SnapshotReceipt
from runtime import File

STREAM_CHUNK_BYTES = 256 << 10
ATTEMPTS_MAX = 5
"""Maximum number of consecutive attempts without progress before the transfer fails."""
SNAPSHOT_BYTES_MAX = 1 << 40
CHUNK_BYTES_MAX = 4 << 20
TRANSFERS_MAX = 64
"""Maximum number of partly received snapshots. Beyond this, the oldest is discarded."""
ABANDONED_S = 600.0
"""Seconds without progress after which a partly received snapshot is discarded."""

Spawn = Callable[[Coroutine[object, None, None], str], object]
"""A function that runs a coroutine as a named background task."""
OpenStream = Callable[[AsyncIterator[SnapshotChunk]], Awaitable[SnapshotReceipt]]
"""A function that streams snapshot chunks and returns the receiver's response. Raises ConnectionError."""


async def stream_snapshot(
    open_stream: OpenStream, announcement: GroupMessage, source: OpenSnapshotFile, *, retry_pause_s: float = 0.1
) -> bool:
    """Sends a snapshot, with retries. Returns whether the target installed it."""
    failures = 0
    received_max = 0
    while failures < ATTEMPTS_MAX:
        try:
            receipt = await open_stream(_metadata_only_stream(announcement, source.size))
            received = receipt.received_bytes
            if not receipt.installed and received <= source.size:
                receipt = await open_stream(_chunks_from_offset(announcement, source, received))
            if receipt.installed:
                return True
        except ConnectionError:
            received = received_max
        failures = 0 if received > received_max else failures + 1
        received_max = max(received, received_max)
        await asyncio.sleep(retry_pause_s)
    return False


async def _metadata_only_stream(announcement: GroupMessage, total: int) -> AsyncIterator[SnapshotChunk]:
    yield SnapshotChunk(announcement, total_bytes=total, offset=0, data=b"", crc=0)


async def _chunks_from_offset(
    announcement: GroupMessage, source: OpenSnapshotFile, offset: int
) -> AsyncIterator[SnapshotChunk]:
    """Yields the chunks from `offset` on, at least one. Only the first has the announcement and the total size."""
    is_first = True
    while is_first or offset < source.size:
        data = await source.read(STREAM_CHUNK_BYTES, offset)
        crc = google_crc32c.value(data)
        if is_first:
            yield SnapshotChunk(announcement, source.size, offset, data, crc)
        else:
            yield SnapshotChunk(None, 0, offset, data, crc)
        if not data:
            return
        is_first = False
        offset += len(data)


@dataclass(slots=True)
class _IncomingSnapshot:
    """A partly received snapshot."""

    meta: SnapshotMeta
    total: int
    path: str
    file: File
    received: int = 0
    busy: bool = False
    """Whether a stream is writing the file, or the file is being discarded."""


class IncomingSnapshots:
    """Stores partly received snapshots, so that a broken stream can be resumed."""

    def __init__(self, store: SnapshotStore, spawn: Spawn, reserve_bytes: int) -> None:
        self._reserve_bytes = reserve_bytes
        self._store = store
        self._spawn = spawn
        self._transfers: dict[tuple[int, int], _IncomingSnapshot] = {}
        """The transfers by group ID and sending member, oldest first."""

    async def receive(
        self, first: SnapshotChunk, announcement: GroupMessage, rest: AsyncIterator[SnapshotChunk]
    ) -> tuple[SnapshotReceipt, bool]:
        """Receives one snapshot stream.

        Returns a receipt for the bytes so far, and whether the file is now complete and durable. Raises ValueError on a
        protocol violation, keeping earlier valid data.
        """
        transfer = await self._get_or_create_transfer(announcement, first.total_bytes)
        if transfer.busy:
            return SnapshotReceipt(transfer.received, installed=False), False
        transfer.busy = True
        try:
            await self._write_chunk(transfer, first)
            async for chunk in rest:
                await self._write_chunk(transfer, chunk)
            if transfer.received < transfer.total:
                return SnapshotReceipt(transfer.received, installed=False), False
            is_valid = await self._verify_and_publish(announcement, transfer)
            received_bytes = transfer.received if is_valid else 0
            return SnapshotReceipt(received_bytes, installed=False), is_valid
        finally:
            transfer.busy = False
            asyncio.get_running_loop().call_later(
                ABANDONED_S,
                self._discard_if_stalled,
                (announcement.group, announcement.message.source),
                transfer.received,
            )

    async def discard_group(self, group: int) -> None:
        """Discards the partly received snapshots of a group that no stream is writing."""
        keys = [(group_id, sender) for group_id, sender in self._transfers if group_id == group]
        for key in keys:
            if key in self._transfers and not self._transfers[key].busy:
                await self._discard_transfer(key)

    def _discard_if_stalled(self, key: tuple[int, int], received: int) -> None:
        """Discards a snapshot transfer that has not advanced beyond `received` bytes."""
        transfer = self._transfers.get(key)
        if transfer is not None and not transfer.busy and transfer.received == received:
            self._spawn(self._discard_transfer(key), "raft-abandoned-snapshot")

    async def _get_or_create_transfer(self, announcement: GroupMessage, total: int) -> _IncomingSnapshot:
        message = announcement.message
        meta = message.snapshot
        if message.kind is not MessageKind.SNAPSHOT or meta is None or not 0 < total <= SNAPSHOT_BYTES_MAX:
            raise ValueError("a snapshot stream must begin with its announcement")
        key = (announcement.group, message.source)
        transfer = self._transfers.get(key)
        if transfer is not None:
            is_same_snapshot = transfer.meta == meta and transfer.total == total
            if is_same_snapshot or transfer.busy:
                return transfer
            await self._discard_transfer(key)
        while len(self._transfers) >= TRANSFERS_MAX:
            await self._discard_transfer(next(iter(self._transfers)))
        free = await self._store.free_bytes()
        if total > free - self._reserve_bytes:
            raise ValueError(f"a snapshot of {total} bytes does not fit: {free} are free")
        path, file = await self._store.create_partial_file(announcement.group, meta, message.source)
        transfer = self._transfers[key] = _IncomingSnapshot(meta, total, path, file)
        return transfer

    async def _write_chunk(self, transfer: _IncomingSnapshot, chunk: SnapshotChunk) -> None:
        if not chunk.data:
            return
        if chunk.offset != transfer.received:
            raise ValueError(f"a chunk at {chunk.offset} where {transfer.received} was expected")
        if len(chunk.data) > CHUNK_BYTES_MAX or chunk.offset + len(chunk.data) > transfer.total:
            raise ValueError(f"a chunk of {len(chunk.data)} bytes at {chunk.offset} of {transfer.total}")
        if google_crc32c.value(chunk.data) != chunk.crc:
            raise ValueError(f"the chunk at {chunk.offset} was corrupted in transit")
        await transfer.file.pwrite([chunk.data], chunk.offset)
        transfer.received += len(chunk.data)

    async def _verify_and_publish(self, announcement: GroupMessage, transfer: _IncomingSnapshot) -> bool:
        """Syncs, verifies and publishes the file. An invalid file is discarded, and the leader starts over."""
        group, message = announcement
        del self._transfers[(group, message.source)]
        await transfer.file.sync()
        await transfer.file.close()
        try:
            await self._store.verify(transfer.path, group, transfer.meta)
        except ReplicaCorrupted:
            await self._store.remove_partial_file(transfer.path)
            return False
        await self._store.publish(group, transfer.path, transfer.meta)
        return True

    async def _discard_transfer(self, key: tuple[int, int]) -> None:
        transfer = self._transfers[key]
        transfer.busy = True  # Block a new transfer of this name until the file is gone.
        await transfer.file.close()
        await self._store.remove_partial_file(transfer.path)
        if self._transfers.get(key) is transfer:
            del self._transfers[key]
