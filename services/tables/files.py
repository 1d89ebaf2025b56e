"""Reads and writes the catalog's files in the object store."""

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol
from urllib.parse import unquote_plus

from cluster.clients.objects import S3Client, S3Failure, S3Reply
from services.tables import errors
from services.tables.errors import CatalogError, require
from services.tables.metadata.documents import FILE_BYTES_MAX
from services.tables.warehouse import split_location

ATTEMPTS_MAX = 4
RETRY_PAUSE_S = 0.1
DELETES_IN_PARALLEL = 8
_GZIP_MAGIC = b"\x1f\x8b"
_GZIP_WBITS = zlib.MAX_WBITS | 16
"""The `wbits` value with which zlib expects a gzip header and trailer."""


class FileStore(Protocol):
    """The storage of the warehouse. Its methods raise CatalogError."""

    async def create_bucket(self, bucket: str) -> None:
        """Creates a bucket unless it exists."""

    async def read(self, location: str) -> bytes:
        """Returns the content of a file of at most FILE_BYTES_MAX bytes."""

    async def write(self, location: str, data: bytes) -> None:
        """Stores a file durably. After an error, the file may exist."""

    async def delete_directory(self, location: str, may_delete: Callable[[], Awaitable[bool]]) -> None:
        """Deletes all files below a location. Stops if `may_delete`, which is called after each listing, is false."""


class S3FileStore:
    """A `FileStore` that uses one node of the object store until that node fails."""

    def __init__(self, clients: Sequence[S3Client], first: int = 0) -> None:
        self._clients = clients
        self._current = first % len(clients)

    async def create_bucket(self, bucket: str) -> None:
        try:
            await self._send("HEAD", bucket)
        except CatalogError as error:
            if error.code != errors.NOT_FOUND:
                raise
            await self._send("PUT", bucket, tolerated=("BucketAlreadyOwnedByYou", "BucketAlreadyExists"))

    async def read(self, location: str) -> bytes:
        bucket, key = split_location(location)
        # The range turns an oversized file into a complete response, which is distinct from a failed transfer.
        headers = {"range": f"bytes=0-{FILE_BYTES_MAX}"}
        reply = await self._send("GET", bucket, key, headers=headers, tolerated=("InvalidRange",))
        data = bytes(reply.body) if reply else b""
        require(len(data) <= FILE_BYTES_MAX, f"The metadata file exceeds {FILE_BYTES_MAX} bytes")
        return data

    async def write(self, location: str, data: bytes) -> None:
        await self._send("PUT", *split_location(location), headers={"content-type": "application/json"}, body=data)

    async def delete_directory(self, location: str, may_delete: Callable[[], Awaitable[bool]]) -> None:
        bucket, prefix = split_location(location)
        query = {"list-type": "2", "prefix": f"{prefix}/", "encoding-type": "url"}
        while reply := await self._send("GET", bucket, query=query, tolerated=("NoSuchBucket",)):
            try:
                contents = reply.document("ListBucketResult").find_all("Contents")
            except S3Failure as failure:
                raise CatalogError(errors.UNAVAILABLE, f"The object store failed: {failure}") from failure
            keys = [unquote_plus(item.child_text("Key") or "") for item in contents]
            if not keys or not await may_delete():
                return
            for start in range(0, len(keys), DELETES_IN_PARALLEL):
                batch = keys[start : start + DELETES_IN_PARALLEL]
                await asyncio.gather(*(self._send("DELETE", bucket, key) for key in batch))

    async def _send(
        self,
        method: str,
        bucket: str,
        key: str = "",
        *,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        tolerated: Sequence[str] = (),
    ) -> S3Reply | None:
        """Sends an idempotent request, and returns the response, or None for an error code in `tolerated`."""
        attempt = 1
        while True:
            index = self._current
            try:
                client = self._clients[index]
                return await client(method, bucket, key, query, headers, body, bytes_max=FILE_BYTES_MAX + 1)
            except S3Failure as failure:
                if failure.code in tolerated:
                    return None
                if failure.status == 404:
                    message = f"Failed to open input stream for file: s3://{bucket}/{key} ({failure.code})"
                    raise CatalogError(errors.NOT_FOUND, message) from failure
                if not failure.is_transient or attempt == ATTEMPTS_MAX:
                    raise CatalogError(errors.UNAVAILABLE, f"The object store failed: {failure}") from failure
            self._current = (index + 1) % len(self._clients)
            await asyncio.sleep(RETRY_PAUSE_S * (attempt - 1))
            attempt += 1


def decompress_file(data: bytes) -> bytes:
    """Returns the JSON of a metadata file, which may be compressed with gzip. Raises CatalogError."""
    if not data.startswith(_GZIP_MAGIC):
        return data
    try:
        data = zlib.decompressobj(_GZIP_WBITS).decompress(data, FILE_BYTES_MAX + 1)
    except zlib.error as error:
        raise CatalogError(errors.BAD_REQUEST, f"The metadata file is not valid gzip: {error}") from None
    require(len(data) <= FILE_BYTES_MAX, f"The metadata file exceeds {FILE_BYTES_MAX} bytes")
    return data
