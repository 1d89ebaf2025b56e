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
    entries = [_parse_entry(each) for each in page.children if each.name in _KINDS]
    return sorted(entries, key=lambda each: each.key), page.child_text("IsTruncated") == "true"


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
    query = {"max-buckets": str(SCANNED_NAMES)} | ({"continuation-token": asked.cursor} if asked.cursor else {})
    async with open_store(context) as s3:
        page = (await s3("GET", query=query)).document("ListAllMyBucketsResult")
    buckets = (page.find("Buckets") or Element("Buckets")).children
    names = ((each.child_text("Name") or "", each.child_text("CreationDate") or "") for each in buckets)
    rows = [BucketRow(name, created) for name, created in names if asked.contains in name]
    # The store's token is the name of the last bucket.
    following = rows[asked.limit - 1].name if rows[asked.limit :] else page.child_text("ContinuationToken") or ""
    return ListPage(rows[: asked.limit], following, len(buckets))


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
    query = {"prefix": asked.prefix, "max-keys": str(SCANNED_NAMES if asked.contains else asked.limit)}
    query |= ({} if asked.contains else {"delimiter": "/"}) | ({"versions": ""} if asked.with_deleted else {})
    marker = "key-marker" if asked.with_deleted else "marker"
    rows = list[Entry]()
    after = asked.cursor
    scanned = 0
    end_s = time.monotonic() + SEARCH_S
    async with open_store(context) as s3:
        while True:
            entries, has_more = await _read_entries(s3, asked.bucket, query | ({marker: after} if after else {}))
            for entry in (each for each in entries if each.is_latest):
                if len(rows) == asked.limit:
                    return ListPage(rows, after, scanned)
                after = entry.key
                scanned = scanned + 1
                if asked.contains in entry.key:
                    rows.append(entry)
            if not has_more:
                return ListPage(rows, "", scanned)
            if after and (len(rows) == asked.limit or time.monotonic() > end_s):
                return ListPage(rows, after, scanned)


async def list_versions(context: CallContext, asked: ListVersions) -> ListPage[Entry]:
    """Lists the versions and delete markers of one key. The cursor is the last version's ID."""
    query = {"versions": "", "prefix": asked.key, "max-keys": str(asked.limit + 1)}
    if asked.cursor:
        query |= {"key-marker": asked.key, "version-id-marker": asked.cursor}
    async with open_store(context) as s3:
        entries, has_more = await _read_entries(s3, asked.bucket, query)
    own = [each for each in entries if each.key == asked.key]
    rows = own[: asked.limit]
    is_complete = not rows or (rows == own and (not has_more or own != entries))
    return ListPage(rows, "" if is_complete else rows[-1].version)
