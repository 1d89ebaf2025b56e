"""The calls that list buckets, objects and versions."""

import time
from contextlib import suppress
from typing import Annotated
from urllib.parse import unquote_plus

from msgspec import Meta, Struct

from cluster.clients.objects import S3Client
from net.http import HttpError
from net.s3.xml_documents import Element
from plugin.page_calls import PAGE_ROWS, SEARCH_S, CallContext, ListPage, SearchText
from services.objects.operations.browsing.connection import OfBucket, OfObject, open_store

SCANNED_NAMES = 1000
"""The names that a search for a substring reads with one request."""

_Limit = Annotated[int, Meta(ge=1, le=PAGE_ROWS)]


class ListBuckets(Struct):
    """A search for buckets."""

    contains: SearchText = ""
    cursor: str = ""
    limit: _Limit = PAGE_ROWS


class ListObjects(OfBucket):
    """A request for one level of folders and objects or, with `contains`, for a search in all levels."""

    prefix: str = ""
    contains: SearchText = ""
    with_deleted: bool = False
    """Whether to include the keys whose current version is a delete marker."""
    cursor: str = ""
    limit: _Limit = PAGE_ROWS


class ListVersions(OfObject):
    """A request for the versions of an object, newest first."""

    cursor: str = ""
    limit: _Limit = PAGE_ROWS


class BucketRow(Struct):
    """The name and the creation time of a bucket."""

    name: str
    created: str


class Entry(Struct):
    """A folder, an object, or a version of an object."""

    key: str
    kind: str
    """`folder`, `object` or `marker`."""
    size: int = 0
    modified: str = ""
    version: str = ""
    is_latest: bool = True


_KINDS = {"CommonPrefixes": "folder", "Contents": "object", "Version": "object", "DeleteMarker": "marker"}


def _parse_entry(element: Element) -> Entry:
    text = element.child_text
    key = unquote_plus(text("Key") or text("Prefix") or "")
    kind = _KINDS[element.name]
    size = int(text("Size") or 0)
    modified = text("LastModified") or ""
    version = text("VersionId") or ""
    return Entry(key, kind, size, modified, version, text("IsLatest") != "false")


async def _read_entries(s3: S3Client, bucket: str, query: dict[str, str]) -> tuple[list[Entry], bool]:
    """Returns a page of a listing in the order of its keys, and whether more follow."""
    reply = await s3("GET", bucket, query=query | {"encoding-type": "url"})
    page = reply.document("ListVersionsResult" if "versions" in query else "ListBucketResult")
    entries = [_parse_entry(element) for element in page.children if element.name in _KINDS]
    entries.sort(key=lambda entry: entry.key)
    has_more = page.child_text("IsTruncated") == "true"
    return entries, has_more


async def list_buckets(context: CallContext, asked: ListBuckets) -> ListPage[BucketRow]:
    """Searches the buckets. A user who may not list them gets a link to the bucket that `asked.contains` names."""
    try:
        return await _search_buckets(context, asked)
    except HttpError as error:
        if error.status != 403:
            raise
        note = f"The buckets cannot be listed ({error.message}). Enter a full name to open one."
        return ListPage([BucketRow(asked.contains, "")] if asked.contains else [], note=note)


async def _search_buckets(context: CallContext, asked: ListBuckets) -> ListPage[BucketRow]:
    """Returns the matches among the next SCANNED_NAMES buckets."""
    query = {"max-buckets": str(SCANNED_NAMES)}
    if asked.cursor:
        query["continuation-token"] = asked.cursor
    async with open_store(context) as s3:
        reply = await s3("GET", query=query)
        page = reply.document("ListAllMyBucketsResult")
    buckets = (page.find("Buckets") or Element("Buckets")).children
    rows = []
    for bucket in buckets:
        name = bucket.child_text("Name") or ""
        if asked.contains in name:
            rows.append(BucketRow(name, bucket.child_text("CreationDate") or ""))
    if len(rows) > asked.limit:
        rows = rows[: asked.limit]
        next_cursor = rows[-1].name  # The store's token is the name of the last bucket.
    else:
        next_cursor = page.child_text("ContinuationToken") or ""
    return ListPage(rows, next_cursor, len(buckets))


async def list_objects(context: CallContext, asked: ListObjects) -> ListPage[Entry]:
    """Lists or searches a bucket. A user who may not list the prefix gets the object whose key is the prefix."""
    try:
        return await _search_objects(context, asked)
    except HttpError as error:
        if error.status != 403:
            raise
        hint = (
            "Listing needs `read` on all keys with the prefix, without a denial. Enter a longer prefix or a full key."
        )
        if asked.prefix and asked.contains in asked.prefix:
            with suppress(HttpError):
                async with open_store(context) as s3:
                    headers = (await s3("HEAD", asked.bucket, asked.prefix)).headers
                size = int(headers.get("content-length", "0"))
                modified = headers.get("last-modified", "")
                return ListPage([Entry(asked.prefix, "object", size, modified)], note=hint)
        raise HttpError(403, f"{error.message.removesuffix('.')}. {hint}") from error


async def _search_objects(context: CallContext, asked: ListObjects) -> ListPage[Entry]:
    """Returns the next matches. The cursor is the last key that was read."""
    query = {"prefix": asked.prefix}
    if asked.contains:
        query["max-keys"] = str(SCANNED_NAMES)
    else:
        query["max-keys"] = str(asked.limit)
        query["delimiter"] = "/"
    marker_parameter = "marker"
    if asked.with_deleted:
        query["versions"] = ""
        marker_parameter = "key-marker"
    rows = list[Entry]()
    last_key = asked.cursor
    scanned = 0
    end_s = time.monotonic() + SEARCH_S
    async with open_store(context) as s3:
        while True:
            if last_key:
                query[marker_parameter] = last_key
            entries, has_more = await _read_entries(s3, asked.bucket, query)
            for entry in entries:
                if not entry.is_latest:
                    continue
                if len(rows) == asked.limit:
                    return ListPage(rows, last_key, scanned)
                last_key = entry.key
                scanned += 1
                if asked.contains in entry.key:
                    rows.append(entry)
            if not has_more:
                return ListPage(rows, "", scanned)
            if last_key and (len(rows) == asked.limit or time.monotonic() > end_s):
                return ListPage(rows, last_key, scanned)


async def list_versions(context: CallContext, asked: ListVersions) -> ListPage[Entry]:
    """Lists the versions and delete markers of one key. The cursor is the last version's ID."""
    query = {"versions": "", "prefix": asked.key, "max-keys": str(asked.limit + 1)}
    if asked.cursor:
        query |= {"key-marker": asked.key, "version-id-marker": asked.cursor}
    async with open_store(context) as s3:
        entries, has_more = await _read_entries(s3, asked.bucket, query)
    versions = [entry for entry in entries if entry.key == asked.key]
    has_other_keys = len(versions) < len(entries)  # Longer keys with the prefix follow all versions of this key.
    has_more_versions = len(versions) > asked.limit or (has_more and not has_other_keys)
    rows = versions[: asked.limit]
    next_cursor = rows[-1].version if rows and has_more_versions else ""
    return ListPage(rows, next_cursor)
