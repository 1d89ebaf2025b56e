"""The files of one backup, as a service reads and writes them. A name starts with the service: `kv/1/8812-3`."""

from collections.abc import AsyncGenerator, AsyncIterator

import msgspec

from runtime import Disk
from runtime.terminal import format_size, show_status

READ_BYTES = 1 << 20


class DamagedBackup(Exception):
    """A file of a backup is missing or differs from what was written. The message names the file."""


class GroupRecord(msgspec.Struct, frozen=True):
    """The backup manifest's record of one Raft group's snapshot."""

    file: str
    """The name of the snapshot file, which has the format of `cluster/raft/driver/snapshots.py`."""
    index: int
    term: int
    taken_ms: tuple[int, int]
    """The start and end of the interval in which the snapshot was taken, in Unix milliseconds."""


class BackupReader:
    """Reads the files of one backup from the repository."""

    def __init__(self) -> None:
        self._progress_bytes = 0

    def read(self, name: str) -> AsyncGenerator[bytes, None]:
        """Yields a file's content, which is verified only once the iteration ends. Raises DamagedBackup, OSError."""
        raise NotImplementedError

    async def read_all(self, name: str) -> bytes:
        """Returns the content of a small file. Raises DamagedBackup, OSError."""
        return b"".join([piece async for piece in self.read(name)])

    async def copy_to_disk(self, name: str, disk: Disk, path: str) -> None:
        """Copies a file to a new file on `disk`. Raises DamagedBackup, OSError."""
        await write_stream_to_disk(self.read(name), disk, path)

    def close(self) -> None:
        """Releases temporary files."""

    def _show_progress(self, name: str, size: int) -> None:
        self._progress_bytes += size
        show_status(f"{format_size(self._progress_bytes)}: {name}")


class BackupWriter(BackupReader):
    """Adds one service's files to a new backup. It can also read the files that have been added."""

    def begin_service(self) -> None:
        """Starts or retries the backup of a service. `try_reuse_file` can reuse the files of a failed attempt."""
        raise NotImplementedError

    async def try_reuse_file(self, name: str) -> bool:
        """Adds file `name` from an earlier backup or attempt.

        Returns False if no intact copy exists. The name must determine the content, as a blob's random ID does.
        """
        raise NotImplementedError

    async def add_file(self, name: str, pieces: AsyncIterator[bytes]) -> None:
        """Adds a file. Raises OSError, and the errors of `pieces`."""
        raise NotImplementedError

    async def add_bytes(self, name: str, content: bytes) -> None:
        """Adds a small file. Raises OSError."""

        async def pieces() -> AsyncIterator[bytes]:
            yield content

        await self.add_file(name, pieces())


async def write_stream_to_disk(pieces: AsyncIterator[bytes], disk: Disk, path: str) -> None:
    """Writes a stream to a file on `disk`, replacing any file of that name."""
    if await disk.exists(path):
        await disk.remove(path)
    file = await disk.open(path, create=True)
    position = 0
    try:
        async for piece in pieces:
            await file.pwrite([piece], position)
            position += len(piece)
        await file.sync()
    finally:
        await file.close()


async def read_stream_from_disk(disk: Disk, path: str) -> AsyncIterator[bytes]:
    """Yields the content of a file on `disk`."""
    file = await disk.open(path)
    position = 0
    try:
        while piece := await file.pread(READ_BYTES, position):
            position += len(piece)
            yield piece
    finally:
        await file.close()
