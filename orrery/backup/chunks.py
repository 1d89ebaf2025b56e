"""The content-addressed chunks of a repository, and the file indexes that are stored in them."""

import errno
from collections.abc import AsyncGenerator, AsyncIterator, Sequence

import msgspec

from orrery.backup.encryption import Cipher, DecryptionFailed
from orrery.backup.manifest import Chunk
from orrery.backup.storage import Storage, read_all
from plugin.backup.files import DamagedBackup
from runtime.decode_errors import DECODE_ERRORS

CHUNKS_FOLDER = "orrery-chunks"
"""The folder of all chunks. It is separate from format 1 backups, whose garbage collection would delete them."""
CHUNK_BYTES = 2 << 20


class IndexEntry(msgspec.Struct, frozen=True, array_like=True):
    """The name and the chunks of one backed-up file."""

    name: str
    chunks: list[Chunk]


decode_entry = msgspec.json.Decoder(IndexEntry).decode


def chunk_path(chunk: Chunk) -> str:
    """Returns a chunk's path in the repository."""
    return f"{CHUNKS_FOLDER}/{chunk.id[:2]}/{chunk.id}"


class ChunkStore:
    """Reads and writes chunks with one cipher. Every method may raise OSError."""

    def __init__(self, storage: Storage, cipher: Cipher) -> None:
        self.storage = storage
        self.cipher = cipher

    async def write(self, chunk: Chunk, data: bytes) -> None:
        """Stores a chunk. This repairs every backup that refers to a damaged copy of it."""
        await self.storage.put(chunk_path(chunk), self.cipher.encrypt(data, chunk.id))

    async def read(self, chunk: Chunk) -> bytes:
        """Returns a chunk's content after checking it against its address. Raises DamagedBackup."""
        path = chunk_path(chunk)
        try:
            data = self.cipher.decrypt(await read_all(self.storage, path), chunk.id)
        except DecryptionFailed as error:
            raise DamagedBackup(f"{path} is damaged") from error
        except OSError as error:
            raise to_damaged_backup_error(error, path) from error
        if self.cipher.chunk_id(data) != chunk.id:
            raise DamagedBackup(f"{path} is damaged")
        return data

    async def read_index(self, index: Sequence[Chunk]) -> AsyncGenerator[IndexEntry, None]:
        """Yields the entries of a file index. Raises DamagedBackup."""
        rest = b""
        for chunk in index:
            data = rest + await self.read(chunk)
            start = 0
            while (end := data.find(b"\n", start)) >= 0:
                try:
                    entry = decode_entry(data[start:end])
                except DECODE_ERRORS as error:
                    raise DamagedBackup(f"{chunk_path(chunk)} is not a file index: {error}") from error
                yield entry
                start = end + 1
            rest = data[start:]


def to_damaged_backup_error(error: OSError, path: str) -> DamagedBackup:
    """Converts a missing-file or bad-sector error to DamagedBackup. Re-raises any other error."""
    if isinstance(error, FileNotFoundError):
        return DamagedBackup(f"{path} is missing")
    if error.errno == errno.EIO:
        return DamagedBackup(f"{path} is unreadable: {error.strerror}")
    raise error


async def split_into_chunks(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    """Cuts a stream into chunks at fixed offsets, so that a log segment that has grown keeps its earlier chunks."""
    buffer = bytearray()
    async for piece in pieces:
        buffer += piece
        while len(buffer) >= CHUNK_BYTES:
            data = bytes(memoryview(buffer)[:CHUNK_BYTES])
            buffer = buffer[CHUNK_BYTES:]
            yield data
    if buffer:
        yield bytes(buffer)
