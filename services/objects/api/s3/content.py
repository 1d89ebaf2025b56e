"""Writes and reads object data."""

from collections.abc import AsyncIterator
from typing import NamedTuple

from cluster.replica.commands import ResultT
from runtime.failpoints import failpoint, register
from services.objects.api.s3.chunks import BodySource
from services.objects.api.s3.operation import ObjectStore, S3Request
from services.objects.api.s3.payload import Payload
from services.objects.data.interface import ChunkReader, Fill
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.interface import Command
from services.objects.metadata.objects import GetParts
from services.objects.records import Blob, Checksum, Content, InlineData, Part, Parts, Version
from services.objects.rules.encryption import DataKey

UPLOAD_BYTES_MAX = 5 << 30
"""Maximum size of an object or part in a single upload or copy."""
PARTS_PER_QUERY = 100

BEFORE_KEEP = register("objects.keep.before")
AFTER_KEEP = register("objects.keep.after")

_INDETERMINATE_ERRORS = frozenset({ErrorCode.SERVICE_UNAVAILABLE, ErrorCode.INTERNAL_ERROR})
"""Errors after which the metadata command may still have been applied."""


class UncommittedContent(NamedTuple):
    """The durably stored data of an upload that no object metadata references yet."""

    content: Blob | InlineData
    size: int
    etag: str
    checksum: Checksum


async def store_payload(store: ObjectStore, payload: Payload, sealing: DataKey | None = None) -> UncommittedContent:
    """Stores a request body, encrypted if `sealing` is given. Small bodies are inlined in the metadata.
    Raises S3Error.
    """
    if payload.length is not None and payload.length > UPLOAD_BYTES_MAX:
        raise S3Error(
            ErrorCode.ENTITY_TOO_LARGE, ProposedSize=str(payload.length), MaxSizeAllowed=str(UPLOAD_BYTES_MAX)
        )
    fill = payload.fill if sealing is None else _with_encryption(payload.fill, sealing)
    content: Blob | InlineData
    if payload.length is None:
        content = await _store_body_of_unknown_length(store, payload, fill)
    elif payload.length <= store.inline_max:
        data = await payload.read(store.inline_max) or b""
        content = InlineData(data if sealing is None else sealing.cipher().apply(data))
    else:
        content = await store.data.write(fill, payload.length, store.redundancy, payload.received_bytes)
    return UncommittedContent(content, payload.size, payload.etag, payload.checksum)


def _with_encryption(fill: Fill, sealing: DataKey) -> Fill:
    cipher = sealing.cipher()

    async def encrypt(buffer: memoryview) -> int:
        # Not in place: the plaintext may still be hashed while the next chunk is read.
        plaintext = memoryview(bytearray(len(buffer)))
        size = await fill(plaintext)
        cipher.transform_into(plaintext[:size], buffer[:size])
        return size

    return encrypt


async def _store_body_of_unknown_length(store: ObjectStore, payload: Payload, read: Fill) -> Blob | InlineData:
    """Inlines a body that ends within `inline_max` bytes. Otherwise streams it, starting with the bytes read so far."""
    head = memoryview(bytearray(store.inline_max + 1))
    size = await read(head)
    if size <= store.inline_max:
        return InlineData(bytes(head[:size]))

    async def fill(buffer: memoryview) -> int:
        nonlocal head
        taken = min(len(head), len(buffer))
        buffer[:taken] = head[:taken]
        head = head[taken:]
        size = taken
        if taken < len(buffer):
            size += await read(buffer[taken:])
        if payload.size > UPLOAD_BYTES_MAX:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE, MaxSizeAllowed=str(UPLOAD_BYTES_MAX))
        return size

    return await store.data.write(fill, None, store.redundancy, payload.received_bytes)


async def discard_if_bucket_recreated(call: S3Request, stored: UncommittedContent) -> None:
    """Deletes `stored` and raises S3Error unless the bucket for which the request was authorized still exists."""
    try:
        await call.reject_if_bucket_recreated()
    except S3Error:
        if isinstance(stored.content, Blob):
            await call.store.data.delete(stored.content)
        raise


async def commit_content(store: ObjectStore, stored: UncommittedContent, command: Command[ResultT]) -> ResultT:
    """Proposes the metadata command that references `stored`. Raises S3Error. Deletes the blob if the command
    definitely failed.
    """
    failpoint(BEFORE_KEEP)
    try:
        result = await store.metadata.propose(command)
    except S3Error as error:
        if isinstance(stored.content, Blob) and error.code not in _INDETERMINATE_ERRORS:
            await store.data.delete(stored.content)
        raise
    failpoint(AFTER_KEEP)
    return result


async def read_content(
    store: ObjectStore, bucket: str, content: Content, start: int, end: int, sealing: DataKey | None = None
) -> AsyncIterator[bytes | memoryview]:
    """Yields the bytes in [`start`, `end`) in chunks. Raises S3Error."""
    if isinstance(content, InlineData):
        data = content.data[start:end]
        yield data if sealing is None else sealing.cipher(start).apply(data)
    elif isinstance(content, Parts):
        with store.data.readers.pin(content.upload):
            async for part, part_start, part_end in _parts_in_range(store, bucket, content, start, end):
                part_key = sealing and DataKey(sealing.key, part.nonce)
                async for chunk in read_content(store, bucket, part.content, part_start, part_end, part_key):
                    yield chunk
    else:
        cipher = None if sealing is None else sealing.cipher(start)
        with store.data.readers.pin(content.id):
            async for chunk in store.data.read(content, start, end):
                yield chunk if cipher is None else cipher.apply(chunk)


async def _parts_in_range(
    store: ObjectStore, bucket: str, content: Parts, start: int, end: int
) -> AsyncIterator[tuple[Part, int, int]]:
    """Yields each part that overlaps the range, with the start and end offsets within that part."""
    ranges: list[tuple[int, int, int]] = []
    offset = 0
    for number, size in zip(content.numbers, content.sizes, strict=True):
        if offset < end and offset + size > start:
            part_start = max(0, start - offset)
            part_end = min(size, end - offset)
            ranges.append((number, part_start, part_end))
        offset += size
    for first in range(0, len(ranges), PARTS_PER_QUERY):
        group = ranges[first : first + PARTS_PER_QUERY]
        numbers = tuple(number for number, _, _ in group)
        parts = await store.metadata.query(GetParts(bucket=bucket, upload=content.upload, numbers=numbers))
        for part, (_, part_start, part_end) in zip(parts, group, strict=True):
            yield part, part_start, part_end


async def prefetch_first_chunk(pieces: AsyncIterator[bytes | memoryview]) -> AsyncIterator[bytes | memoryview]:
    """Prefetches the first chunk, so that an early read error can still be reported as an HTTP status."""
    try:
        first = await anext(pieces)
    except StopAsyncIteration:
        first = b""

    async def all_chunks() -> AsyncIterator[bytes | memoryview]:
        yield first
        async for chunk in pieces:
            yield chunk

    return all_chunks()


class ContentSource(ChunkReader, BodySource):
    """Exposes the data of an object version as a request body (`BodySource`), for copy operations."""

    def __init__(
        self, store: ObjectStore, bucket: str, version: Version, start: int, end: int, sealing: DataKey | None = None
    ) -> None:
        assert version.content is not None
        super().__init__(read_content(store, bucket, version.content, start, end, sealing))
        self.length = end - start
