"""Backup storage in an S3 bucket."""

from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

from net.s3.client.bucket import BucketClient, Download
from net.s3.client.errors import StoreError
from orrery.backup.storage import PreconditionFailed, StoredFile

RANGE_BYTES = 16 << 20
_CONFLICT = 409
_PRECONDITION_FAILED = 412
_RANGE_NOT_SATISFIABLE = 416
_NOT_IMPLEMENTED = 501


class S3Storage:
    """A `Storage` under a prefix in a bucket of any S3-compatible store."""

    def __init__(self, client: BucketClient, prefix: str) -> None:
        """Creates backup storage under a key prefix of a bucket. `prefix` must be empty or end with a slash."""
        self._client = client
        self.endpoint = client.endpoint
        self.bucket = client.name
        self.prefix = prefix
        self._has_conditional_writes = True

    async def put(self, name: str, data: bytes) -> None:
        await self._client.put(self.prefix + name, data, {})

    async def get(self, name: str) -> AsyncIterator[bytes]:
        position = 0
        size = 1  # Forces the first request, whose response has the real size.
        condition = dict[str, str]()
        while position < size:
            byte_range = f"bytes={position}-{position + RANGE_BYTES - 1}"
            try:
                part = await self._download(name, {"range": byte_range, **condition})
            except StoreError as error:
                if error.status == _RANGE_NOT_SATISFIABLE and not position:
                    return  # An empty file has no first byte.
                raise
            size = _parse_total_file_size(name, part, position)
            condition = {"if-match": f'"{part.etag}"'} if part.etag else {}
            position += len(part.body)
            yield part.body

    async def list(self, folder: str) -> AsyncIterator[StoredFile]:
        async for listed in self._client.list_objects(f"{self.prefix}{folder}/"):
            yield StoredFile(listed.key.removeprefix(self.prefix), listed.size)

    async def remove(self, name: str) -> None:
        await self._client.delete(self.prefix + name)

    async def get_versioned(self, name: str) -> tuple[bytes, str]:
        download = await self._download(name, {})
        return download.body, download.etag

    async def put_if_version(self, name: str, data: bytes, version: str | None) -> str:
        """Writes if the ETag is `version`, or raises PreconditionFailed. Atomic only if the store supports it."""
        if self._has_conditional_writes:
            condition = {"if-none-match": "*"} if version is None else {"if-match": f'"{version}"'}
            try:
                return await self._client.put(self.prefix + name, data, condition)
            except StoreError as error:
                if error.status in (_CONFLICT, _PRECONDITION_FAILED) or error.code == "NoSuchKey":
                    raise PreconditionFailed(name) from error
                if error.status != _NOT_IMPLEMENTED and error.code != "NotImplemented":
                    raise
            self._has_conditional_writes = False
        current = None
        with suppress(FileNotFoundError):
            _, current = await self.get_versioned(name)
        if current != version:
            raise PreconditionFailed(name)
        return await self._client.put(self.prefix + name, data, {})

    async def sync(self) -> None:
        """Does nothing, because an S3 store acknowledges only durable writes."""

    async def _download(self, name: str, headers: Mapping[str, str]) -> Download:
        try:
            return await self._client.get(self.prefix + name, headers, bytes_max=RANGE_BYTES)
        except StoreError as error:
            if error.code == "NoSuchKey":
                raise FileNotFoundError(name) from error
            raise


def _parse_total_file_size(name: str, part: Download, position: int) -> int:
    """Returns the file size from the ranged download `part`. Raises StoreError unless it starts at `position`."""
    content_range = part.headers.get("content-range")
    if content_range is None and not position:
        return len(part.body)
    span, _, total = (content_range or "").partition("/")
    is_size = total.isdecimal() and len(total) < 20
    is_empty_file = is_size and int(total) == 0
    is_expected_range = bool(part.body) and span == f"bytes {position}-{position + len(part.body) - 1}"
    if is_empty_file or (is_size and is_expected_range):
        return int(total)
    raise StoreError(f"the store returned the range {content_range!r} of {name} instead of one from {position}")
