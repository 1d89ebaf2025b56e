"""Snapshot files: one per snapshot, published atomically.

    <directory>/<group>/<index>-<term>.snap            complete
    <directory>/<group>/<index>-<term>.snap.tmp        being written locally; discarded after a crash
    <directory>/<group>/<index>-<term>-<sender>.part   being received from a leader; discarded after a crash

    header   magic 8s, version u16, group u64, index u64, term u64, auto_leave u8, member sets (see records),
             CRC32C u32 of all that; preceded by its length u32
    chunk    length u32 > 0, CRC32C u32, data; repeated
    footer   length u32 = 0, CRC32C u32 of the rest; data bytes u64, chunks u64, end magic 8s

A file is written under its temporary name, synced and renamed, and the directory is synced, before anything references
it. The current snapshot is determined by the latest MARK in the log (see records), not by file names. Unreferenced
files are removed when the group is opened.
"""

import asyncio
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager, suppress

import google_crc32c

from cluster.raft.core.types import SnapshotMeta
from cluster.raft.driver.errors import ReplicaCorrupted
from cluster.raft.driver.group import GroupStateMachine
from cluster.raft.driver.records import InvalidWalRecord, decode_members, encode_members
from runtime import Disk, File

CHUNK_BYTES_MAX = 64 << 20
BUFFER_BYTES = 1 << 20

_MAGIC = b"ORRYSNAP"
_END_MAGIC = b"ORRYDONE"
_VERSION = 1
_LENGTH = struct.Struct("<I")
_HEADER = struct.Struct("<8sHQQQB")
_CHUNK = struct.Struct("<II")
_TOTALS = struct.Struct("<QQ8s")
_FOOTER_BYTES = _CHUNK.size + _TOTALS.size
_HEADER_BYTES_MAX = 64 << 10


class OpenSnapshotFile:
    """An open, complete snapshot file, from which one transfer reads."""

    def __init__(self, file: File, size: int) -> None:
        self._file = file
        self.size = size

    async def read(self, length: int, offset: int) -> bytes:
        return await self._file.pread(length, offset)

    async def close(self) -> None:
        await self._file.close()


class SnapshotStore:
    """Stores the snapshot files of all Raft groups of a host."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory

    def path(self, group: int, meta: SnapshotMeta) -> str:
        return f"{self._directory}/{group}/{meta.index}-{meta.term}.snap"

    async def has_snapshot(self, group: int) -> bool:
        """Returns whether the group has any complete snapshot, whether or not the log references it."""
        folder = f"{self._directory}/{group}"
        if not await self._disk.exists(folder):
            return False
        return any(name.endswith(".snap") for name in await self._disk.list(folder))

    async def prepare_directory(self, group: int, keep: SnapshotMeta) -> None:
        """Creates the group's snapshot directory and removes all files except snapshot `keep`, if there is one."""
        folder = f"{self._directory}/{group}"
        await self._disk.make_directory(folder)
        await self._disk.sync_directory(self._directory)
        kept = f"{keep.index}-{keep.term}.snap"
        for name in await self._disk.list(folder):
            if name != kept:
                await self._disk.remove(f"{folder}/{name}")

    async def remove_older(self, group: int, keep: SnapshotMeta) -> None:
        """Removes complete snapshots older than `keep`. Newer ones are kept because an install may be using one."""
        folder = f"{self._directory}/{group}"
        for name in await self._disk.list(folder):
            index, _, rest = name.partition("-")
            if rest.endswith(".snap") and int(index) < keep.index:
                await self._remove(f"{folder}/{name}")

    async def remove_all(self, group: int) -> None:
        """Removes the complete and partial snapshots of a removed group."""
        folder = f"{self._directory}/{group}"
        if await self._disk.exists(folder):
            for name in await self._disk.list(folder):
                await self._remove(f"{folder}/{name}")

    async def remove(self, group: int, meta: SnapshotMeta) -> None:
        await self._remove(self.path(group, meta))

    async def _remove(self, path: str) -> None:
        # A sent snapshot may be removed concurrently by its sender and by the cleanup after the next snapshot.
        with suppress(FileNotFoundError):
            await self._disk.remove(path)

    async def write(self, group: int, meta: SnapshotMeta, chunks: Iterable[bytes]) -> int:
        """Writes a snapshot durably, yielding to the event loop after each chunk. Returns the file size in bytes.

        Raises OSError, or SyncFailed if a sync fails.
        """
        async with self.writer(group, meta) as writer:
            for chunk in chunks:
                await writer.add(chunk)
                await asyncio.sleep(0)
        return writer.size

    @asynccontextmanager
    async def writer(self, group: int, meta: SnapshotMeta) -> AsyncIterator["SnapshotWriter"]:
        """Yields a writer for a snapshot, and makes the snapshot durable on exit. Raises OSError, SyncFailed."""
        path = self.path(group, meta)
        temporary = path + ".tmp"
        if await self._disk.exists(temporary):
            await self._disk.remove(temporary)
        file = await self._disk.open(temporary, create=True)
        try:
            writer = SnapshotWriter(file, encode_header(group, meta))
            yield writer
            await writer.finish()
            await file.sync()
        finally:
            await file.close()
        await self.publish(group, temporary, meta)

    async def publish(self, group: int, temporary: str, meta: SnapshotMeta) -> None:
        """Renames a synced temporary snapshot file to its final name, and syncs the directory."""
        await self._disk.rename(temporary, self.path(group, meta))
        await self._disk.sync_directory(f"{self._directory}/{group}")

    async def open_for_sending(self, group: int, meta: SnapshotMeta) -> OpenSnapshotFile:
        """Opens a snapshot for sending. Raises OSError."""
        file = await self._disk.open(self.path(group, meta))
        return OpenSnapshotFile(file, await file.size())

    async def free_bytes(self) -> int:
        return await self._disk.free_bytes(self._directory)

    async def create_partial_file(self, group: int, meta: SnapshotMeta, sender: int) -> tuple[str, File]:
        """Creates an empty file for a snapshot that a leader streams to this member."""
        path = f"{self._directory}/{group}/{meta.index}-{meta.term}-{sender}.part"
        if await self._disk.exists(path):
            await self._disk.remove(path)
        return path, await self._disk.open(path, create=True)

    async def remove_partial_file(self, path: str) -> None:
        if await self._disk.exists(path):
            await self._disk.remove(path)

    async def verify(self, path: str, group: int, meta: SnapshotMeta) -> None:
        """Reads an entire file and verifies it. Raises ReplicaCorrupted."""
        async with aclosing(self.read(path, group, meta)) as chunks:
            async for _ in chunks:
                pass

    async def read(self, path: str, group: int, meta: SnapshotMeta) -> AsyncGenerator[bytes, None]:
        """Yields the chunks of a snapshot, verifying each one first. Raises ReplicaCorrupted."""
        try:
            file = await self._disk.open(path)
        except FileNotFoundError as error:
            raise ReplicaCorrupted(path, 0, "the snapshot that the log names is missing") from error
        try:
            reader = _Reader(file, path, await file.size())
            file_group, file_meta = await reader.read_header()
            if file_group != group or file_meta != meta:
                raise reader.corruption_error(
                    f"holds group {file_group} at {file_meta.index}, not group {group} at {meta.index}"
                )
            while (chunk := await reader.read_chunk()) is not None:
                yield chunk
        finally:
            await file.close()

    async def restore(self, machine: GroupStateMachine, group: int, meta: SnapshotMeta) -> int:
        """Restores a state machine from a snapshot, and returns the size of its data. Raises ReplicaCorrupted."""
        path = self.path(group, meta)
        size_bytes = 0

        async def counted(chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
            nonlocal size_bytes
            async for chunk in chunks:
                size_bytes += len(chunk)
                yield chunk

        async with aclosing(self.read(path, group, meta)) as chunks, aclosing(counted(chunks)) as counted_chunks:
            try:
                await machine.restore(counted_chunks, meta.index)
            except ValueError as error:
                raise ReplicaCorrupted(path, 0, f"the state machine rejected the snapshot: {error}") from error
        return size_bytes

    async def read_header(self, path: str) -> tuple[int, SnapshotMeta]:
        """Returns the group and the metadata of a snapshot file. Raises ReplicaCorrupted, OSError."""
        file = await self._disk.open(path)
        try:
            return await _Reader(file, path, await file.size()).read_header()
        finally:
            await file.close()


class SnapshotWriter:
    """A sequential writer of one snapshot file."""

    def __init__(self, file: File, header: bytes) -> None:
        self._file = file
        self._parts = [header]
        self._buffered = len(header)
        self._offset = 0
        """The file offset at which the buffered data will be written."""
        self._data_bytes = 0
        self._chunk_count = 0

    @property
    def size(self) -> int:
        """The current size of the file, including buffered data."""
        return self._offset + self._buffered

    async def add(self, chunk: bytes) -> None:
        if len(chunk) > CHUNK_BYTES_MAX:
            raise ValueError(f"the state machine yielded a chunk of {len(chunk)} bytes")
        if not chunk:
            return
        self._parts += (_CHUNK.pack(len(chunk), google_crc32c.value(chunk)), chunk)
        self._buffered += _CHUNK.size + len(chunk)
        self._data_bytes += len(chunk)
        self._chunk_count += 1
        if self._buffered >= BUFFER_BYTES:
            await self._write()

    async def finish(self) -> None:
        """Writes the footer and flushes the buffered data to the file."""
        totals = _TOTALS.pack(self._data_bytes, self._chunk_count, _END_MAGIC)
        self._parts += (_CHUNK.pack(0, google_crc32c.value(totals)), totals)
        self._buffered += _FOOTER_BYTES
        await self._write()

    async def _write(self) -> None:
        await self._file.pwrite(self._parts, self._offset)
        self._offset += self._buffered
        self._parts = []
        self._buffered = 0


def encode_header(group: int, meta: SnapshotMeta) -> bytes:
    """Encodes the header of a snapshot file."""
    fixed_fields = _HEADER.pack(_MAGIC, _VERSION, group, meta.index, meta.term, meta.configuration.auto_leave)
    body = fixed_fields + encode_members(meta.configuration)
    return _LENGTH.pack(len(body)) + body + _LENGTH.pack(google_crc32c.value(body))


class _Reader:
    """A buffered sequential reader of one snapshot file."""

    def __init__(self, file: File, path: str, size: int) -> None:
        self._file = file
        self._path = path
        self._size = size
        self._buffer = b""
        self._buffer_offset = 0
        self._offset = 0
        self._data_bytes = 0
        self._chunk_count = 0

    async def read_header(self) -> tuple[int, SnapshotMeta]:
        (length,) = _LENGTH.unpack(await self._read_exactly(_LENGTH.size))
        if length > _HEADER_BYTES_MAX:
            raise self.corruption_error(f"a header of {length} bytes")
        body = await self._read_exactly(length)
        (crc,) = _LENGTH.unpack(await self._read_exactly(_LENGTH.size))
        if google_crc32c.value(body) != crc or length < _HEADER.size:
            raise self.corruption_error("the header's checksum is wrong")
        magic, version, group, index, term, auto_leave = _HEADER.unpack_from(body)
        if magic != _MAGIC or version != _VERSION:
            raise self.corruption_error(f"not a snapshot of version {_VERSION}")
        try:
            configuration, _ = decode_members(body, _HEADER.size, auto_leave=bool(auto_leave))
        except InvalidWalRecord as error:
            raise self.corruption_error(str(error)) from error
        return group, SnapshotMeta(index, term, configuration)

    async def read_chunk(self) -> bytes | None:
        """Returns the next chunk, or None after the last one and a valid footer."""
        length, crc = _CHUNK.unpack(await self._read_exactly(_CHUNK.size))
        if length == 0:
            totals = await self._read_exactly(_TOTALS.size)
            is_intact = google_crc32c.value(totals) == crc
            totals_match = _TOTALS.unpack(totals) == (self._data_bytes, self._chunk_count, _END_MAGIC)
            is_end_of_file = self._offset == self._size
            if not (is_intact and totals_match and is_end_of_file):
                raise self.corruption_error("the footer does not match the file's contents")
            return None
        if length > CHUNK_BYTES_MAX:
            raise self.corruption_error(f"a chunk of {length} bytes")
        data = await self._read_exactly(length)
        if google_crc32c.value(data) != crc:
            raise self.corruption_error("a chunk's checksum is wrong")
        self._data_bytes += length
        self._chunk_count += 1
        return data

    async def _read_exactly(self, length: int) -> bytes:
        if self._offset + length > self._size:
            raise self.corruption_error("the file is cut short")
        begin = self._offset - self._buffer_offset
        if begin + length > len(self._buffer):
            self._buffer = await self._file.pread(max(length, BUFFER_BYTES), self._offset)
            self._buffer_offset = self._offset
            begin = 0
            if len(self._buffer) < length:
                raise self.corruption_error("the file is cut short")
        self._offset += length
        return self._buffer[begin : begin + length]

    def corruption_error(self, reason: str) -> ReplicaCorrupted:
        return ReplicaCorrupted(self._path, self._offset, reason)
