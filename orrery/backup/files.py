"""Implements the interfaces of `plugin.backup.files` on a repository."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from orrery.backup.chunks import (
    CHUNKS_FOLDER,
    ChunkStore,
    IndexEntry,
    chunk_path,
    decode_entry,
    split_into_chunks,
    to_damaged_backup_error,
)
from orrery.backup.disk_map import DiskMap
from orrery.backup.manifest import LEGACY_DATA_FOLDER, Chunk, LegacyFile, Manifest
from orrery.backup.storage import Storage
from plugin.backup.files import (
    BackupReader,
    BackupWriter,
    DamagedBackup,
)

_INTACT = b"intact"


class LegacyReader(BackupReader):
    """The files of a backup of format 1."""

    def __init__(self, storage: Storage, manifest: Manifest) -> None:
        super().__init__()
        self._storage = storage
        self._manifest = manifest

    async def read(self, name: str) -> AsyncGenerator[bytes, None]:
        path = f"{LEGACY_DATA_FOLDER}/{self._manifest.cluster.token}/{name}"
        async for piece in read_legacy_file(self._storage, path, self._manifest.files.get(path)):
            self._show_progress(name, len(piece))
            yield piece


class ChunkedReader(BackupReader):
    """Reads the files of a backup in the current format, which stores them as chunks."""

    def __init__(self, chunks: ChunkStore, indexes: Mapping[str, Sequence[Chunk]], scratch: Path | None) -> None:
        """Initializes the reader. `indexes` has the chunks of each service's file index, which is loaded lazily."""
        super().__init__()
        self._chunks = chunks
        self._unloaded = dict(indexes)
        self._loading = asyncio.Lock()
        self._entries = DiskMap(scratch)

    async def read(self, name: str) -> AsyncGenerator[bytes, None]:
        entry = await self._find_entry(name)
        if entry is None:
            raise DamagedBackup(f"the backup has no file {name}")
        for chunk in entry.chunks:
            data = await self._chunks.read(chunk)
            self._show_progress(name, len(data))
            yield data

    def close(self) -> None:
        self._entries.close()

    async def _find_entry(self, name: str) -> IndexEntry | None:
        service = name.partition("/")[0]
        async with self._loading:
            if service in self._unloaded:
                await self._load_index(self._unloaded[service])
                del self._unloaded[service]
        line = self._entries.get(name)
        return None if line is None else decode_entry(line)

    async def _load_index(self, index: Sequence[Chunk]) -> None:
        async for entry in self._chunks.read_index(index):
            self._entries.put(entry.name, msgspec.json.encode(entry))


class ChunkedWriter(ChunkedReader, BackupWriter):
    """Writes the files of a new backup, one service after another. The caller must hold the repository lock.

    Every chunk that the backup refers to was either written by this process or read back and checked by it.
    """

    def __init__(
        self,
        chunks: ChunkStore,
        previous: Mapping[str, Sequence[Chunk]],
        scratch: Path | None,
        *,
        verifies: bool = True,
    ) -> None:
        """Creates a writer. `previous` holds the file indexes of this cluster's latest backups. Unless `verifies` is
        set, the writer assumes that an existing chunk of the right size is intact.
        """
        super().__init__(chunks, previous, scratch)
        self.new_bytes = 0
        self.repaired = 0
        """The number of existing chunks that were damaged and have been rewritten."""
        self._verifies = verifies
        self._files = DiskMap(scratch)
        self._stored = DiskMap(scratch)
        """The size in bytes of each file in the chunk directory, or _INTACT once the file is known to be valid."""

    async def scan_existing_chunks(self) -> None:
        async for file in self._chunks.storage.list(CHUNKS_FOLDER):
            self._stored.put(file.name, b"%d" % file.size)

    def begin_service(self) -> None:
        self._files.clear()

    async def try_reuse_file(self, name: str) -> bool:
        entry = await self._find_entry(name)
        if entry is None:
            return False
        for chunk in entry.chunks:
            if not await self._is_intact(chunk):
                return False
            self._show_progress(name, chunk.size)
        self._files.put(name, msgspec.json.encode(entry))
        return True

    async def add_file(self, name: str, pieces: AsyncIterator[bytes]) -> None:
        await self._find_entry(name)  # The previous index must not be loaded over this entry later.
        chunks = await self._store_chunks(name, pieces)
        line = msgspec.json.encode(IndexEntry(name, chunks))
        self._entries.put(name, line)
        self._files.put(name, line)

    async def write_index(self) -> tuple[list[Chunk], int]:
        """Writes the index of the files added since `begin_service`. Returns the index and the files' total size."""
        size = 0

        async def index_lines() -> AsyncIterator[bytes]:
            nonlocal size
            for line in self._files.values():
                size += sum(chunk.size for chunk in decode_entry(line).chunks)
                yield line + b"\n"

        index = await self._store_chunks("file index", index_lines())
        self.begin_service()
        return index, size

    def close(self) -> None:
        super().close()
        self._files.close()
        self._stored.close()

    async def _load_index(self, index: Sequence[Chunk]) -> None:
        # Files that a damaged index no longer lists are read from the cluster again.
        with suppress(DamagedBackup):
            await super()._load_index(index)

    async def _store_chunks(self, name: str, pieces: AsyncIterator[bytes]) -> list[Chunk]:
        chunks = []
        async for data in split_into_chunks(pieces):
            chunk = Chunk(self._chunks.cipher.chunk_id(data), len(data))
            if not await self._is_intact(chunk):
                is_damaged = self._stored.get(chunk_path(chunk)) not in (None, _INTACT)
                if is_damaged:
                    self.repaired += 1
                await self._chunks.write(chunk, data)
                self._stored.put(chunk_path(chunk), _INTACT)
                self.new_bytes += chunk.size
            self._show_progress(name, chunk.size)
            chunks.append(chunk)
        return chunks

    async def _is_intact(self, chunk: Chunk) -> bool:
        path = chunk_path(chunk)
        state = self._stored.get(path)
        if state == _INTACT:
            return True
        stored_bytes = chunk.size + self._chunks.cipher.overhead_bytes
        if state != b"%d" % stored_bytes:
            return False
        if self._verifies:
            try:
                await self._chunks.read(chunk)
            except DamagedBackup:
                return False
        self._stored.put(path, _INTACT)
        return True


async def read_legacy_file(storage: Storage, path: str, expected: LegacyFile | None) -> AsyncGenerator[bytes, None]:
    """Yields a format 1 backup file in chunks. Raises DamagedBackup (at the end for a bad checksum), OSError."""
    digest = hashlib.sha256()
    size = 0
    try:
        async for piece in storage.get(path):
            digest.update(piece)
            size += len(piece)
            yield piece
    except OSError as error:
        raise to_damaged_backup_error(error, path) from error
    if LegacyFile(size, digest.hexdigest()) != expected:
        raise DamagedBackup(f"{path} is damaged")
