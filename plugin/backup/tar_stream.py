"""Reads a tar archive from a stream, without holding a whole file in memory."""

import tarfile
from collections.abc import AsyncIterator

from plugin.backup.files import DamagedBackup


async def read_tar(pieces: AsyncIterator[bytes]) -> AsyncIterator[tuple[tarfile.TarInfo, AsyncIterator[bytes]]]:
    """Yields the header and the content of each entry of a ustar archive. The caller must read each content to its end.

    Raises DamagedBackup, and the errors of `pieces`, also those that follow the end of the archive.
    """
    buffer = memoryview(b"")

    async def read(size: int) -> AsyncIterator[bytes]:
        nonlocal buffer
        while size:
            if not buffer:
                buffer = memoryview(await anext(pieces, b""))
            if not buffer:
                raise DamagedBackup("the archive is truncated")
            data = bytes(buffer[:size])
            buffer = buffer[size:]
            size -= len(data)
            yield data

    while True:
        header = b"".join([data async for data in read(tarfile.BLOCKSIZE)])
        if not any(header):  # A block of zeros ends the archive.
            break
        try:
            entry = tarfile.TarInfo.frombuf(header, "utf-8", "strict")
        except (tarfile.HeaderError, UnicodeDecodeError) as error:
            raise DamagedBackup(f"the archive has an invalid header: {error}") from error
        yield entry, read(entry.size)
        async for _padding in read(-entry.size % tarfile.BLOCKSIZE):
            pass
    async for _padding in pieces:
        pass
