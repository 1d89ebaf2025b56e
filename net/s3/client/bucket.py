"""Asynchronous operations on one bucket. Each runs botocore in a thread, and rejects incomplete responses."""

import asyncio
import re
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any, NamedTuple, TypeVar

import urllib3.exceptions
from botocore.exceptions import BotoCoreError, ClientError
from botocore.parsers import ResponseParserError

from net.s3.client.botocore_hooks import CONTEXT_PARAMETER, OperationContext, content_md5
from net.s3.client.config import StoreConfig, botocore_client
from net.s3.client.errors import StoreError

DELETED_MAX = 1000
"""The maximum number of objects that one DeleteObjects request can delete."""
BODY_ATTEMPTS_MAX = 4
"""Attempts at a download whose body is interrupted. botocore retries only until it has the headers."""
_NOT_XML = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
"""Characters that a key can contain and an XML document cannot."""
_NOT_IMPLEMENTED = 501
ResultT = TypeVar("ResultT")
Fields = dict[str, Any]
"""The fields of an S3 response, as parsed by botocore."""


class ListedObject(NamedTuple):
    """An object in the listing of an S3 bucket."""

    key: str
    size: int
    etag: str
    """The object's ETag, without the surrounding quotes."""
    modified_s: float
    """Seconds since the epoch, by the store's clock. Some stores report whole seconds."""


class Download(NamedTuple):
    """A downloaded object, or a byte range of it."""

    body: bytes
    headers: dict[str, str]
    """The response headers, with names in lower case."""

    @property
    def etag(self) -> str:
        return self.headers.get("etag", "").strip('"')


class UploadedPart(NamedTuple):
    """A part of a multipart upload."""

    size: int
    etag: str


class BucketClient:
    """A bucket of any S3-compatible store. Header names are lower case. Every operation raises StoreError."""

    def __init__(self, client: Any, threads: ThreadPoolExecutor, endpoint: str, name: str) -> None:
        self._client = client
        self._threads = threads
        self.endpoint = endpoint
        self.name = name

    async def list_objects(self, prefix: str = "") -> AsyncGenerator[ListedObject, None]:
        """Yields all objects under a prefix, or raises: a partial listing never ends normally."""
        async for page in self._paginate("list_objects_v2", "ContinuationToken", Prefix=prefix):
            with _as_store_errors():
                entries = [
                    ListedObject(item["Key"], item["Size"], _etag(item), item["LastModified"].timestamp())
                    for item in page.get("Contents", ())
                ]
            for entry in entries:
                if not entry.key.startswith(prefix):
                    raise StoreError(f"the listing of {prefix!r} contains the key {entry.key!r}")
                yield entry

    async def head(self, key: str, *, part: int | None = None) -> dict[str, str]:
        """Returns the headers of an object, or of one of its parts."""
        number = {} if part is None else {"PartNumber": part}
        return _response_headers(await self._call("head_object", Key=key, **number))

    async def get(self, key: str, headers: Mapping[str, str], *, bytes_max: int) -> Download:
        call = OperationContext(headers)
        return await self._run_in_thread(call, lambda: self._download(call, key, bytes_max))

    async def put(self, key: str, data: bytes, headers: Mapping[str, str]) -> str:
        """Uploads an object and returns its ETag."""
        return _etag(await self._upload("put_object", data, headers, Key=key))

    async def get_object_tags(self, key: str) -> list[tuple[str, str]]:
        response = await self._call("get_object_tagging", Key=key)
        with _as_store_errors():
            return [(tag["Key"], tag.get("Value", "")) for tag in response["TagSet"]]

    async def put_object_tags(self, key: str, tags: Mapping[str, str]) -> None:
        """Replaces all tags of an object."""
        tag_set = [{"Key": name, "Value": value} for name, value in tags.items()]
        await self._call("put_object_tagging", Key=key, Tagging={"TagSet": tag_set})

    async def delete(self, key: str) -> None:
        """Deletes an object. A missing object is not an error."""
        try:
            await self._call("delete_object", Key=key)
        except StoreError as error:
            if error.code != "NoSuchKey":
                raise

    async def delete_many(self, keys: Sequence[str]) -> dict[str, str]:
        """Deletes up to DELETED_MAX objects. Returns the reason for each key that was not deleted.

        Sends one request per key if XML cannot represent the key, or if the store does not implement DeleteObjects.
        """
        unbatched_keys = [key for key in keys if _NOT_XML.search(key)]
        errors = []
        batch = [{"Key": key} for key in keys if not _NOT_XML.search(key)]
        if batch:
            try:
                response = await self._call("delete_objects", Delete={"Objects": batch, "Quiet": True})
                errors = response.get("Errors", [])
            except StoreError as error:
                if error.status != _NOT_IMPLEMENTED and error.code != "NotImplemented":
                    raise
                unbatched_keys = list(keys)
        reasons = {item.get("Key", ""): item.get("Message") or item.get("Code", "") for item in errors}
        for key in unbatched_keys:
            try:
                await self.delete(key)
            except StoreError as error:
                reasons[key] = str(error)
        return reasons

    async def create_upload(self, key: str, headers: Mapping[str, str]) -> str:
        response = await self._call("create_multipart_upload", headers, Key=key)
        return _required_field(response, "UploadId")

    async def list_uploads(self, key: str) -> list[str]:
        """Returns the IDs of up to 1,000 incomplete uploads of an object."""
        response = await self._call("list_multipart_uploads", Prefix=key)
        return [_required_field(item, "UploadId") for item in response.get("Uploads", ()) if item.get("Key") == key]

    async def list_parts(self, key: str, upload: str) -> dict[int, UploadedPart]:
        parts: dict[int, UploadedPart] = {}
        async for page in self._paginate("list_parts", "PartNumberMarker", Key=key, UploadId=upload):
            with _as_store_errors():
                for part in page.get("Parts", ()):
                    number = part["PartNumber"]
                    parts[number] = UploadedPart(part["Size"], _etag(part))
        return parts

    async def upload_part(self, key: str, upload: str, number: int, data: bytes) -> UploadedPart:
        """Uploads one part of a multipart upload. Part numbers start at 1."""
        response = await self._upload("upload_part", data, {}, Key=key, UploadId=upload, PartNumber=number)
        return UploadedPart(len(data), _etag(response))

    async def complete_upload(self, key: str, upload: str, parts: Mapping[int, UploadedPart]) -> None:
        """Completes a multipart upload. S3 can return 200 on failure, so a response without an ETag is an error."""
        part_list = [{"PartNumber": number, "ETag": f'"{parts[number].etag}"'} for number in sorted(parts)]
        response = await self._call(
            "complete_multipart_upload", Key=key, UploadId=upload, MultipartUpload={"Parts": part_list}
        )
        _required_field(response, "ETag")

    async def abort_upload(self, key: str, upload: str) -> None:
        await self._call("abort_multipart_upload", Key=key, UploadId=upload)

    async def _paginate(self, operation: str, marker: str, **parameters: object) -> AsyncGenerator[Fields, None]:
        """Yields the pages of a listing.

        `marker` names the pagination parameter. Unlike botocore's paginators, it raises StoreError for a malformed
        page.
        """
        field = f"Next{marker}"
        seen: set[object] = set()
        while True:
            page = await self._call(operation, **parameters)
            if "IsTruncated" not in page:
                raise StoreError("the response is not a listing: IsTruncated is missing")
            next_marker = page.get(field)
            if page["IsTruncated"] and (not next_marker or next_marker in seen):
                raise StoreError(f"the listing is truncated, and the store returned no new {field}")
            yield page
            if not page["IsTruncated"]:
                return
            seen.add(next_marker)
            parameters[marker] = next_marker

    async def _upload(self, operation: str, data: bytes, headers: Mapping[str, str], **parameters: object) -> Fields:
        """Uploads `data` with a Content-MD5 header, which buckets with Object Lock require."""
        call = OperationContext(headers)

        def send() -> Fields:
            return self._send(operation, call, Body=data, ContentMD5=content_md5(data), **parameters)

        return await self._run_in_thread(call, send)

    async def _call(self, operation: str, headers: Mapping[str, str] | None = None, /, **parameters: object) -> Fields:
        call = OperationContext(headers or {})
        return await self._run_in_thread(call, lambda: self._send(operation, call, **parameters))

    async def _run_in_thread(self, call: OperationContext, work: Callable[[], ResultT]) -> ResultT:
        """Runs `work` in a thread. If the caller is cancelled, the current attempt continues but is not retried."""
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        finally:
            call.cancelled.set()

    def _send(self, operation: str, call: OperationContext, **parameters: object) -> Fields:
        with _as_store_errors():
            response: Fields = getattr(self._client, operation)(
                Bucket=self.name, **{CONTEXT_PARAMETER: call}, **parameters
            )
        return response

    def _download(self, call: OperationContext, key: str, bytes_max: int) -> Download:
        attempt = 1
        while True:
            response = self._send("get_object", call, Key=key)
            try:
                with _as_store_errors(), closing(response["Body"]) as stream:
                    body = stream.read(bytes_max + 1)
                    # The second read detects a body that is shorter than its Content-Length.
                    is_too_long = len(body) > bytes_max or bool(stream.read(1))
            except StoreError:
                if attempt == BODY_ATTEMPTS_MAX:
                    raise
                attempt = attempt + 1
                call.redirects = 0
                continue
            if is_too_long:
                raise StoreError(f"the response is longer than the expected {bytes_max} bytes")
            return Download(body, _response_headers(response))


@contextmanager
def open_bucket(config: StoreConfig, name: str, *, jobs: int) -> Iterator[BucketClient]:
    """Yields a bucket client for `jobs` concurrent requests, without connecting. Raises StoreConfigError."""
    with botocore_client(config, jobs) as client:
        threads = ThreadPoolExecutor(jobs, thread_name_prefix="s3")
        try:
            yield BucketClient(client, threads, config.url, name)
        finally:
            threads.shutdown(wait=False, cancel_futures=True)


@contextmanager
def _as_store_errors() -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        details = error.response.get("Error", {})
        status = error.response["ResponseMetadata"].get("HTTPStatusCode", 0)
        raise StoreError(details.get("Message") or "", details.get("Code") or str(status), status) from error
    except (BotoCoreError, urllib3.exceptions.HTTPError) as error:
        raise StoreError(str(error)) from error
    except (ResponseParserError, LookupError, ValueError, TypeError, ArithmeticError, RuntimeError) as error:
        # botocore's parsers raise all of these for fields that are missing or malformed.
        raise StoreError(f"the store sent an invalid response: {type(error).__name__}: {error}"[:300]) from error


def _required_field(response: Fields, name: str) -> str:
    if not response.get(name):
        raise StoreError(f"the store's response has no {name}")
    return str(response[name])


def _etag(response: Fields) -> str:
    return str(response.get("ETag") or "").strip('"')


def _response_headers(response: Fields) -> dict[str, str]:
    return {name: _as_utf8(value) for name, value in response["ResponseMetadata"]["HTTPHeaders"].items()}


def _as_utf8(value: str) -> str:
    """Decodes a Latin-1 header value again as UTF-8 if possible, so that resending it preserves its bytes."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value
