"""The calls that preview and download an object."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from msgspec import Struct

from cluster.clients.objects import S3Client, S3Failure, S3Reply
from net.s3.xml_documents import Element
from plugin.page_calls import VALUE_BYTES_MAX, CallContext, Download, Value
from services.objects.operations.browsing.connection import OfVersion, open_store

IMAGE_BYTES_MAX = 8 << 20
"""The size up to which an image is read completely, because a part of it cannot be displayed."""
_METADATA_PREFIXES = (
    *("cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"),
    *("x-amz-meta-", "x-amz-storage-class", "x-amz-server-side-", "x-amz-object-lock-", "x-amz-expiration"),
    "x-amz-website-",
)


class ObjectDetails(Struct):
    """The metadata and the first bytes of a version."""

    value: Value
    etag: str
    modified: str
    version: str
    """The version's ID, or empty for the null version, which is written without versioning."""
    headers: list[tuple[str, str]]
    tags: list[tuple[str, str]]


async def _read_start(s3: S3Client, asked: OfVersion, bytes_max: int) -> tuple[S3Reply, int]:
    """Returns the response with an object's first bytes, and the object's size."""
    try:
        reply = await s3("GET", asked.bucket, asked.key, asked.query, {"range": f"bytes=0-{bytes_max - 1}"})
    except S3Failure as failure:
        if failure.code != "InvalidRange":
            raise
        reply = await s3("GET", asked.bucket, asked.key, asked.query)  # The object is empty.
    return reply, int(reply.headers.get("content-range", "").rpartition("/")[2] or len(reply.body))


async def _read_tags(s3: S3Client, asked: OfVersion) -> list[tuple[str, str]]:
    document = (await s3("GET", asked.bucket, asked.key, asked.query | {"tagging": ""})).document("Tagging")
    tags = (document.find("TagSet") or Element("TagSet")).children
    return [(tag.child_text("Key") or "", tag.child_text("Value") or "") for tag in tags]


async def get_object(context: CallContext, asked: OfVersion) -> ObjectDetails:
    """Returns a version's details. The status of a delete marker is 405 if it is named by its ID, and otherwise 404."""
    async with open_store(context) as s3:
        reply, size = await _read_start(s3, asked, VALUE_BYTES_MAX)
        if VALUE_BYTES_MAX < size <= IMAGE_BYTES_MAX and reply.headers.get("content-type", "").startswith("image/"):
            reply, size = await _read_start(s3, asked, IMAGE_BYTES_MAX)
        tags = await _read_tags(s3, asked) if reply.headers.get("x-amz-tagging-count") else []
    headers = sorted(
        (name, value.encode("latin-1").decode(errors="backslashreplace"))
        for name, value in reply.headers
        if name.startswith(_METADATA_PREFIXES)
    )
    modified = reply.headers.get("last-modified", "")
    version = reply.headers.get("x-amz-version-id", "")
    return ObjectDetails(Value(bytes(reply.body), size), reply.etag, modified, version, headers, tags)


async def download(context: CallContext, asked: OfVersion) -> Download:
    """Streams a version. A first request finds its size and most errors, while they can still be reported."""
    async with open_store(context) as s3:
        reply, size = await _read_start(s3, asked, 1)

    async def stream() -> AsyncGenerator[bytes, None]:
        try:
            async with aclosing(s3.stream(asked.bucket, asked.key, asked.query, {"if-match": reply.etag})) as chunks:
                async for chunk in chunks:
                    yield chunk
        except S3Failure as failure:
            raise ConnectionError(str(failure)) from failure

    return Download(stream(), size)
