"""Describes the current version of each object. See `plugin.state`."""

from collections.abc import AsyncIterator, Mapping
from urllib.parse import unquote_plus

from cluster.clients.objects import S3Client, S3Failure
from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState
from services.objects.operations.browsing.connection import connect

CONTENT_BYTES_MAX = 64 << 10
"""The size above which an object is compared by its entity tag."""
ETAG_CHARACTERS = 8
"""The explorer would take a whole entity tag for a generated ID, and mask it."""


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each object. Incomplete multipart uploads are the normal result of a crash, and are omitted."""
    async with connect(api, variables) as s3:
        listing = (await s3("GET")).document("ListAllMyBucketsResult")
        for buckets in listing.find_all("Buckets"):
            for bucket in buckets.find_all("Bucket"):
                await _read_bucket(s3, bucket.child_text("Name") or "", state)


async def _read_bucket(s3: S3Client, bucket: str, state: ServiceState) -> None:
    async for key, size, etag in _list_objects(s3, bucket):
        content = await _read_content(s3, bucket, key) if size <= CONTENT_BYTES_MAX else None
        if content is None:
            state.add(f"s3:{bucket}/{key}", {"size": size, "etag": etag[:ETAG_CHARACTERS]})
        else:
            state.add(f"s3:{bucket}/{key}", {"content": content})


async def _list_objects(s3: S3Client, bucket: str) -> AsyncIterator[tuple[str, int, str]]:
    """Yields the key, the size and the entity tag of each object."""
    query = {"list-type": "2", "encoding-type": "url"}
    while True:
        page = (await s3("GET", bucket, query=query)).document("ListBucketResult")
        for element in page.find_all("Contents"):
            key = unquote_plus(element.child_text("Key") or "")
            etag = element.child_text("ETag") or ""
            yield key, int(element.child_text("Size") or 0), etag.strip('"')
        token = page.child_text("NextContinuationToken")
        if not token:
            return
        query["continuation-token"] = token


async def _read_content(s3: S3Client, bucket: str, key: str) -> bytes | None:
    """Returns None if the store rejects the request, as it does for an archived object or one that uses SSE-C."""
    try:
        return bytes((await s3("GET", bucket, key)).body)
    except S3Failure as failure:
        if failure.status in (400, 403):
            return None
        raise
