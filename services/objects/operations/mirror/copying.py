"""Compares and copies single objects."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from email.utils import parsedate_to_datetime
from hashlib import md5, sha256
from typing import NamedTuple, TypeVar
from urllib.parse import urlencode

from net.rpc.response_budget import ResponseBudget
from net.s3.client.bucket import Download, ListedObject, UploadedPart
from net.s3.client.errors import StoreError
from runtime.tasks import TaskScope
from services.objects.operations.mirror.location import Location

PART_BYTES_MIN = 16 << 20
"""The minimum part size in bytes. Larger objects use multipart uploads, which a later run can resume."""
PARTS_MAX = 9_000
"""Maximum number of parts in a multipart copy, below S3's limit of 10,000."""
_ETAG_HASH_VALUES = 1 << 20
SOURCE_PART_BYTES_MAX = 64 << 20
"""Maximum source part size that a copy preserves. Larger parts are split, as parts are held in memory."""
COPY_ATTEMPTS_MAX = 4
"""Maximum attempts to copy an object that is being overwritten."""
OFF_LOOP_BYTES = 64 * 1024
_PRESERVED_HEADERS = (
    "cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires",
    "x-amz-website-redirect-location",
)  # fmt: skip
_OPTIONAL_REQUEST_STATUSES = (400, 403, 405, 416, 501)
"""The HTTP statuses that mean that an optional request is denied or unsupported. The copy continues."""
_META = "x-amz-meta-"
_TAGS = "x-amz-tagging"
ResultT = TypeVar("ResultT")


class _PartPlan(NamedTuple):
    """The part size with which an object is copied in a multipart upload."""

    part_bytes: int
    matches_source: bool
    """Whether the source was uploaded in the same parts, so that the ETags will be equal."""


class Copier:
    """Copies objects concurrently, with limits on transfers and on bytes in memory."""

    def __init__(
        self, source: Location, target: Location, *, jobs: int, memory_bytes: int, on_bytes: Callable[[int], None]
    ) -> None:
        """Creates a copier of at most `jobs` concurrent transfers. It passes each download's size to `on_bytes`."""
        self._source = source
        self._target = target
        self._jobs = jobs
        self._transfers = asyncio.Semaphore(jobs)
        self._memory = ResponseBudget(memory_bytes)
        self._on_bytes = on_bytes
        self._target_has_tags = True

    async def is_up_to_date(self, source: ListedObject, target: ListedObject, *, by_time: bool) -> bool:
        """Returns whether `target` is a current copy (with `by_time`, by size and time only). Raises StoreError."""
        if source.size != target.size:
            return False
        is_newer = source.modified_s > target.modified_s
        if by_time:
            return not is_newer
        if not await self._have_same_data(source, target):
            # If a multipart source was copied in one request, only the times can be compared.
            return not is_newer and is_multipart(source.etag) and not is_multipart(target.etag)
        # The data is the same. A change of headers always updates the modification time.
        return not is_newer or await self._have_same_headers(source.key)

    async def _have_same_data(self, source: ListedObject, target: ListedObject) -> bool:
        """Returns whether the ETags or the part sizes show that one object is a copy of the other."""
        if source.etag == target.etag:
            return True
        if await _part_size_encodes_etag(self._target, target, source.etag):
            return True
        # The source can itself be a copy of the target.
        return await _part_size_encodes_etag(self._source, source, target.etag)

    async def _have_same_headers(self, key: str) -> bool:
        source_headers = await _head_object(self._source, key)
        target_headers = await _head_object(self._target, key)
        return _preserved_headers(source_headers) == _preserved_headers(target_headers)

    async def changed_tags(self, key: str) -> dict[str, str] | None:
        """Returns the source's tags if the target's differ. Returns None if they are equal, or cannot be read."""
        if not self._target_has_tags:
            return None
        try:
            source_tags = dict(await self._source.bucket.get_object_tags(self._source.prefix + key))
            target_tags = dict(await self._target.bucket.get_object_tags(self._target.prefix + key))
        except StoreError as error:
            if error.status not in _OPTIONAL_REQUEST_STATUSES:
                raise
            return None
        return None if source_tags == target_tags else source_tags

    async def copy(self, listed: ListedObject) -> None:
        """Copies one object from the mirror's source to its target. Raises StoreError."""
        for attempt in range(COPY_ATTEMPTS_MAX):
            try:
                plan = await self._plan_parts(listed)
                if plan is None:
                    await self._copy_single_part(listed)
                else:
                    await self._copy_parts(listed, plan)
                return
            except StoreError as error:
                if error.code != "PreconditionFailed" or attempt == COPY_ATTEMPTS_MAX - 1:
                    raise
            listed = _listing_entry_from_headers(listed.key, await _head_object(self._source, listed.key))

    async def _plan_parts(self, listed: ListedObject) -> _PartPlan | None:
        """Returns the part layout for a multipart copy, or None if the object is sent in one request."""
        if is_multipart(listed.etag):
            part_bytes = await _first_part_size(self._source, listed.key)
            if 0 < part_bytes <= SOURCE_PART_BYTES_MAX and _etag_matches_part_size(listed, part_bytes):
                return _PartPlan(part_bytes, matches_source=True)
        if listed.size <= PART_BYTES_MIN:
            return None
        return _PartPlan(etag_derived_part_size(listed.size, listed.etag), matches_source=False)

    async def _download_range(self, listed: ListedObject, start: int, end: int) -> Download:
        headers = {"if-match": f'"{listed.etag}"'}
        if end - start < listed.size:
            headers["range"] = f"bytes={start}-{end - 1}"
        download = await self._source.bucket.get(self._source.prefix + listed.key, headers, bytes_max=end - start)
        if len(download.body) != end - start:
            raise StoreError(f"received {len(download.body)} bytes instead of {end - start}")
        self._on_bytes(end - start)
        return download

    async def _copy_single_part(self, listed: ListedObject) -> None:
        async with self._transfers, self._memory.reserve(listed.size):
            body, received = await self._download_range(listed, 0, listed.size)
            is_encrypted = any(name.startswith("x-amz-server-side-encryption") for name in received)
            etag_is_md5 = not is_encrypted and not is_multipart(listed.etag)
            if etag_is_md5 and await _md5(body) != listed.etag:
                raise StoreError("the downloaded data does not match its ETag")
            headers = await self._target_headers(listed.key, received)
            key = self._target.prefix + listed.key
            await self._send_with_tags(headers, lambda: self._target.bucket.put(key, body, headers))

    async def _target_headers(self, key: str, headers: Mapping[str, str]) -> dict[str, str]:
        preserved = _preserved_headers(headers)
        if self._target_has_tags and headers.get("x-amz-tagging-count", "0") != "0":
            preserved[_TAGS] = urlencode(await self._source.bucket.get_object_tags(self._source.prefix + key))
        return preserved

    async def _send_with_tags(self, headers: dict[str, str], send: Callable[[], Awaitable[ResultT]]) -> ResultT:
        """Sends a request, and repeats it without tags if the target does not implement them."""
        try:
            return await send()
        except StoreError as error:
            if error.code != "NotImplemented" or _TAGS not in headers:
                raise
            del headers[_TAGS]
            self._target_has_tags = False
            return await send()

    async def _copy_parts(self, listed: ListedObject, plan: _PartPlan) -> None:
        bucket = self._target.bucket
        key = self._target.prefix + listed.key
        upload, parts = await self._resumable_upload(listed, plan)
        if upload is not None:
            if await self._send_parts(listed, plan, upload, parts):
                return
            await bucket.abort_upload(key, upload)
        headers = await self._target_headers(listed.key, await _head_object(self._source, listed.key))
        upload = await self._send_with_tags(headers, lambda: bucket.create_upload(key, headers))
        await self._send_parts(listed, plan, upload, {})

    async def _resumable_upload(
        self, listed: ListedObject, plan: _PartPlan
    ) -> tuple[str | None, dict[int, UploadedPart]]:
        """Returns the ID and parts of the interrupted upload that best fits `plan`, or (None, {}) if none fits."""
        best_upload: str | None = None
        best_parts: dict[int, UploadedPart] = {}
        bucket = self._target.bucket
        key = self._target.prefix + listed.key
        sizes = {number: end - start for number, start, end in _part_ranges(listed.size, plan.part_bytes)}
        try:
            for upload in await bucket.list_uploads(key):
                parts = await bucket.list_parts(key, upload)
                fits_plan = all(sizes.get(number) == part.size for number, part in parts.items())
                if fits_plan and len(parts) > len(best_parts):
                    best_upload = upload
                    best_parts = parts
        except StoreError as error:
            if error.status not in _OPTIONAL_REQUEST_STATUSES:
                raise
        return best_upload, best_parts

    async def _send_parts(
        self, listed: ListedObject, plan: _PartPlan, upload: str, parts: dict[int, UploadedPart]
    ) -> bool:
        """Sends missing parts and completes the upload. Returns False if a resumed one mismatches the source ETag."""
        bucket = self._target.bucket
        key = self._target.prefix + listed.key
        is_resumed = bool(parts)
        ranges = _part_ranges(listed.size, plan.part_bytes)
        # The tasks share this iterator, so each part is sent once.
        missing = iter([(number, start, end) for number, start, end in ranges if number not in parts])

        async def upload_missing_parts() -> None:
            for number, start, end in missing:
                async with self._transfers, self._memory.reserve(end - start):
                    download = await self._download_range(listed, start, end)
                    parts[number] = await bucket.upload_part(key, upload, number, download.body)
                    del download  # Frees the data before its memory reservation ends.

        try:
            async with TaskScope("parts") as scope:
                for number in range(min(self._jobs, _divide_rounding_up(listed.size, plan.part_bytes))):
                    scope.spawn(upload_missing_parts(), name=str(number))
        except ExceptionGroup as group:
            failure = next((error for error in group.exceptions if isinstance(error, StoreError)), None)
            raise failure or group from None
        if is_resumed and plan.matches_source and _multipart_etag(parts) != listed.etag:
            return False
        await bucket.complete_upload(key, upload, parts)
        return True


def etag_derived_part_size(size: int, etag: str) -> int:
    """Returns the part size for an object that was not uploaded in parts.

    The size encodes a hash of the ETag, so existing parts and completed copies identify their source version without
    any other state. One in a million other versions has the same part size.
    """
    etag_hash = int.from_bytes(sha256(etag.encode()).digest()[:4], "big") % _ETAG_HASH_VALUES
    base_bytes = max(PART_BYTES_MIN, _divide_rounding_up(size, PARTS_MAX))
    return base_bytes + etag_hash


def is_multipart(etag: str) -> bool:
    """Returns whether an ETag has the form of a multipart upload, `DIGEST-PARTS`."""
    return "-" in etag


def _divide_rounding_up(dividend: int, divisor: int) -> int:
    return (dividend + divisor - 1) // divisor


def _etag_matches_part_size(listed: ListedObject, part_bytes: int) -> bool:
    """Returns whether the part count in an object's multipart ETag is the one that parts of `part_bytes` yield."""
    _, _, part_count = listed.etag.rpartition("-")
    return part_count == str(_divide_rounding_up(listed.size, part_bytes))


async def _part_size_encodes_etag(location: Location, copy: ListedObject, etag: str) -> bool:
    """Returns whether `copy` was uploaded with the part size that encodes `etag`, the source object's ETag."""
    size = etag_derived_part_size(copy.size, etag)
    if not is_multipart(copy.etag) or not _etag_matches_part_size(copy, size):
        return False
    return await _first_part_size(location, copy.key) == size


async def _first_part_size(location: Location, key: str) -> int:
    """Returns the size of an object's first part, or 0 if the store does not report it."""
    try:
        return _content_length(await location.bucket.head(location.prefix + key, part=1))
    except StoreError as error:
        if error.status not in _OPTIONAL_REQUEST_STATUSES:
            raise
        return 0


async def _head_object(location: Location, key: str) -> dict[str, str]:
    return await location.bucket.head(location.prefix + key)


def _preserved_headers(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name in _PRESERVED_HEADERS or name.startswith(_META)}


def _part_ranges(size: int, part_bytes: int) -> Iterator[tuple[int, int, int]]:
    """Yields the part number (from 1), start offset and exclusive end offset of each part of an upload."""
    for number, start in enumerate(range(0, size, part_bytes), 1):
        yield number, start, min(start + part_bytes, size)


def _multipart_etag(parts: Mapping[int, UploadedPart]) -> str:
    """Returns the ETag that `parts` produce when completed, or an empty string if their ETags are not digests."""
    try:
        digests = b"".join(bytes.fromhex(parts[number].etag) for number in sorted(parts))
    except ValueError:
        return ""
    return f"{md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"


async def _md5(data: bytes) -> str:
    if len(data) < OFF_LOOP_BYTES:
        return md5(data, usedforsecurity=False).hexdigest()
    return (await asyncio.to_thread(md5, data, usedforsecurity=False)).hexdigest()


def _content_length(headers: Mapping[str, str]) -> int:
    length = headers.get("content-length", "")
    return int(length) if length.isdecimal() else 0


def _listing_entry_from_headers(key: str, headers: Mapping[str, str]) -> ListedObject:
    try:
        modified_s = parsedate_to_datetime(headers.get("last-modified", "")).timestamp()
    except (ValueError, OverflowError):
        modified_s = 0.0
    return ListedObject(key, _content_length(headers), headers.get("etag", "").strip('"'), modified_s)
