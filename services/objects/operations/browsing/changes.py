"""The calls that create and delete buckets, and upload and delete objects."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import md5
from typing import Annotated

from msgspec import Meta

from cluster.clients.objects import S3Client, S3Failure
from net.http import HttpError
from net.s3.xml_documents import Content, render
from plugin.page_calls import CallContext
from services.objects.operations.browsing.connection import OfBucket, OfObject, OfVersion, open_store

PARTS_MAX = 10_000
_EXISTS = "an object with this key already exists"

_HeaderValue = Annotated[str, Meta(pattern=r"\A[ -~]{0,256}\Z")]
MARKER_CONDITION = {"x-amz-if-match-size": "0", "if-none-match": md5(b"", usedforsecurity=False).hexdigest()}
"""The condition that a delete marker meets, and neither an object with data nor a plain empty one."""


class NewObject(OfObject, kw_only=True):
    """The parameters of an upload."""

    content_type: _HeaderValue = ""
    may_replace: bool = False

    @property
    def headers(self) -> dict[str, str]:
        return {"content-type": self.content_type or "application/octet-stream"}

    @property
    def condition(self) -> dict[str, str]:
        return {} if self.may_replace else {"if-none-match": "*"}


class PutObject(NewObject):
    """An object that fits into one call."""

    data: bytes


class OfUpload(NewObject, kw_only=True):
    """The parameters of a call for a multipart upload."""

    upload: Annotated[str, Meta(min_length=1)]


class UploadPart(OfUpload):
    """A part of a multipart upload."""

    number: int
    data: bytes


class CompleteUpload(OfUpload):
    """The entity tags of all parts, in order."""

    etags: Annotated[list[_HeaderValue], Meta(max_length=PARTS_MAX)]


class DeleteObject(OfVersion):
    """The deletion of an object or a version."""

    etag: _HeaderValue = ""
    """The entity tag that the user has seen, if any."""
    is_marker: bool = False
    """Whether the user has seen a delete marker. A write can replace the null version with an object."""


@contextmanager
def _reporting_conflict(message: str) -> Iterator[None]:
    try:
        yield
    except S3Failure as failure:
        if failure.code == "PreconditionFailed":
            raise HttpError(409, message) from failure
        raise


async def create_bucket(context: CallContext, asked: OfBucket) -> None:
    """Creates a bucket. S3 can report success for an existing one, so that is checked first."""
    async with open_store(context, may_retry=False) as s3:
        with suppress(S3Failure):
            await s3("HEAD", asked.bucket)
            raise HttpError(409, "the bucket already exists")
        await s3("PUT", asked.bucket)


async def delete_bucket(context: CallContext, asked: OfBucket) -> None:
    """Deletes an empty bucket."""
    async with open_store(context, may_retry=False) as s3:
        await s3("DELETE", asked.bucket)


async def put_object(context: CallContext, asked: PutObject) -> None:
    """Stores a small object."""
    async with open_store(context, may_retry=False) as s3:
        with _reporting_conflict(_EXISTS):
            await s3("PUT", asked.bucket, asked.key, headers=asked.headers | asked.condition, body=asked.data)


async def start_upload(context: CallContext, asked: NewObject) -> str:
    """Starts a multipart upload and returns its ID."""
    async with open_store(context, may_retry=False) as s3:
        if not asked.may_replace:  # This only saves the transfer. The condition of the completion decides.
            with suppress(S3Failure):
                await s3("HEAD", asked.bucket, asked.key)
                raise HttpError(409, _EXISTS)
        reply = await s3("POST", asked.bucket, asked.key, {"uploads": ""}, asked.headers)
        return reply.document("InitiateMultipartUploadResult").child_text("UploadId") or ""


async def upload_part(context: CallContext, asked: UploadPart) -> str:
    """Stores a part and returns its entity tag."""
    query = {"uploadId": asked.upload, "partNumber": str(asked.number)}
    async with open_store(context) as s3:
        return (await s3("PUT", asked.bucket, asked.key, query, body=asked.data)).etag


async def complete_upload(context: CallContext, asked: CompleteUpload) -> None:
    """Creates the object from its parts."""
    parts: Content = [("Part", [("PartNumber", number), ("ETag", etag)]) for number, etag in enumerate(asked.etags, 1)]
    body = render("CompleteMultipartUpload", parts)
    async with open_store(context, may_retry=False) as s3:
        with _reporting_conflict(_EXISTS):
            await s3("POST", asked.bucket, asked.key, {"uploadId": asked.upload}, asked.condition, body)


async def abort_upload(context: CallContext, asked: OfUpload) -> None:
    """Deletes the parts of an upload."""
    async with open_store(context) as s3:
        await s3("DELETE", asked.bucket, asked.key, {"uploadId": asked.upload})


async def _is_delete_marker(s3: S3Client, asked: OfVersion) -> bool:
    try:
        await s3("HEAD", asked.bucket, asked.key, asked.query)
    except S3Failure as failure:
        if failure.status not in (404, 405):
            raise
        return failure.status == 405
    return False


async def delete_object(context: CallContext, asked: DeleteObject) -> None:
    """Deletes a version permanently, or else the object, which leaves a delete marker in a bucket with versioning."""
    conflict = "the object has changed; reload it and try again"
    condition = {"if-match": asked.etag} if asked.etag else {}
    if asked.is_marker:
        condition = MARKER_CONDITION
    async with open_store(context, may_retry=False) as s3:
        if asked.is_marker and not await _is_delete_marker(s3, asked):
            raise HttpError(409, conflict)
        with _reporting_conflict(conflict):
            await s3("DELETE", asked.bucket, asked.key, asked.query, condition)
