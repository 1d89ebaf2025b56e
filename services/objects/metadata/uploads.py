"""Commands and queries for multipart uploads. Each part is a separate record."""

from base64 import b64decode
from collections.abc import Sequence
from hashlib import md5
from itertools import pairwise

import msgspec
from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cluster.replica.commands import Steps
from services.objects.checksums import FULL_OBJECT, SIZES, combine_part_checksums
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys, listing, versions
from services.objects.metadata.events import UNKNOWN_ORIGIN, EventOrigin, record_event
from services.objects.metadata.interface import ALWAYS, Command, Query, ShardState, WriteCondition, encode
from services.objects.records import UPLOAD_ID_BYTES, Blob, Bucket, Checksum, Part, Parts, Upload, Version

PART_BYTES_MIN = 5 << 20
"""Minimum size in bytes of every part of a multipart upload except the last."""
PART_NUMBER_MAX = 10_000
MD5_BYTES = 16
STEP_PARTS = 500

decode_part = Decoder(Part).decode
_decode_upload = Decoder(Upload).decode


class _UploadIndexEntry(msgspec.Struct, frozen=True, array_like=True):
    """An upload's index entry, stored under its ID for as long as its parts are needed."""

    bucket: int
    key: str
    bytes: int = 0
    completed: int = 0
    """The sequence number of the object version that the upload created, or 0 while the upload is incomplete."""


_decode_index_entry = Decoder(_UploadIndexEntry).decode


def _get_index_entry(state: ShardState, bucket: Bucket, upload: bytes) -> _UploadIndexEntry:
    """Returns the index entry of an incomplete upload. Raises S3Error: NoSuchUpload."""
    data = state.get(keys.upload(upload))
    entry = None if data is None else _decode_index_entry(data)
    if entry is None or entry.completed or entry.bucket != bucket.number:
        raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
    return entry


def _get_upload(state: ShardState, bucket: Bucket, upload: bytes) -> Upload:
    """Returns an incomplete upload. Raises S3Error: NoSuchUpload."""
    entry = _get_index_entry(state, bucket, upload)
    data = state.get(keys.incomplete_upload_key(bucket.number, entry.key.encode(), upload))
    assert data is not None, "an upload under way has two records"
    return _decode_upload(data)


class BeginUpload(Command[None], kw_only=True, tag="BeginUpload"):
    """Starts a multipart upload. Raises S3Error: NoSuchBucket; InvalidArgument if the ID is in use or the checksum
    cannot be computed from parts.
    """

    upload: Upload

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        upload = self.upload
        if len(upload.id) != UPLOAD_ID_BYTES or state.get(keys.upload(upload.id)) is not None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The upload's id cannot be used.")
        algorithms = SIZES if upload.checksum_is_composite else FULL_OBJECT
        if upload.checksum_algorithm and upload.checksum_algorithm not in algorithms:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The algorithm does not support this checksum type.")
        state.put(keys.upload(upload.id), encode(_UploadIndexEntry(bucket.number, upload.key)))
        state.put(keys.incomplete_upload_key(bucket.number, upload.key.encode(), upload.id), encode(upload))
        state.add(keys.counter(bucket.number, versions.MARKERS_AND_UPLOADS), 1)


class PutPart(Command[None], kw_only=True, tag="PutPart"):
    """Stores a part, replacing any with the same number. Raises S3Error: NoSuchUpload, InvalidArgument."""

    upload: bytes
    part: Part

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        part = self.part
        entry = _get_index_entry(state, bucket, self.upload)
        if not 1 <= part.number <= PART_NUMBER_MAX:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, f"Part numbers are from 1 to {PART_NUMBER_MAX}.")
        if not _has_valid_digests(part):
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The part's ETag or checksum is malformed.")
        part_key = keys.part(self.upload, part.number)
        data = state.get(part_key)
        replaced = None if data is None else decode_part(data)
        added_bytes = part.size - (0 if replaced is None else replaced.size)
        if replaced is not None and isinstance(replaced.content, Blob):
            versions.mark_garbage(state, replaced.content, part.modified_ms)
        if isinstance(part.content, Blob):
            versions.index_blob(state, part.content, bucket, part_key)
        state.put(part_key, encode(part))
        state.put(keys.upload(self.upload), encode(replace(entry, bytes=entry.bytes + added_bytes)))
        state.add(keys.counter(bucket.number, versions.BYTES), added_bytes)


def _has_valid_digests(part: Part) -> bool:
    """Returns whether the part's ETag and checksum are well-formed, which CompleteUpload relies on."""
    checksum = part.checksum
    try:
        if len(bytes.fromhex(part.etag)) != MD5_BYTES:
            return False
        if checksum is None:
            return True
        digest = b64decode(checksum.value, validate=True)
        return len(digest) == SIZES.get(checksum.algorithm)
    except ValueError:
        return False


class CompletedPart(msgspec.Struct, frozen=True, array_like=True):
    """A part as listed in a CompleteMultipartUpload request."""

    number: int
    etag: str
    checksum: str = ""
    """The checksum in base64; empty if the client omits it."""


class CompleteUpload(Command[Version], kw_only=True, tag="CompleteUpload"):
    """Creates an object from the listed parts. Other uploaded parts become garbage.

    Raises S3Error: NoSuchUpload, InvalidPart, InvalidPartOrder, EntityTooSmall, PreconditionFailed. A retry with the
    same parts returns the same result while the object exists.
    """

    key: str
    upload: bytes
    parts: list[CompletedPart]
    modified_ms: int
    expected: Checksum | None = None
    """The client's checksum of the object. A mismatch raises BadDigest. It is ignored if the parts use another
    algorithm.
    """
    condition: WriteCondition = ALWAYS

    def apply(self, state: ShardState, origin: EventOrigin = UNKNOWN_ORIGIN) -> Version | Steps[Version]:
        bucket = state.get_bucket(self.bucket)
        key = self.key.encode()
        data = state.get(keys.upload(self.upload))
        entry = None if data is None else _decode_index_entry(data)
        if entry is None or entry.bucket != bucket.number or entry.key != self.key:
            raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
        if entry.completed:
            version = versions.find_by_sequence(state, bucket, key, entry.completed)
            if _multipart_etag([part.etag for part in self.parts]) != version.etag:
                raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
            return version
        return self._complete(state, bucket, key, entry, origin)

    def _complete(
        self, state: ShardState, bucket: Bucket, key: bytes, entry: _UploadIndexEntry, origin: EventOrigin
    ) -> Steps[Version]:
        numbers = [part.number for part in self.parts]
        if not numbers:
            raise S3Error(ErrorCode.INVALID_REQUEST, "An upload must be completed with at least one part.")
        if any(number >= following for number, following in pairwise(numbers)):
            raise S3Error(ErrorCode.INVALID_PART_ORDER)
        upload = _get_upload(state, bucket, self.upload)
        stored = yield from _read_all_parts(state, self.upload)
        # The listed parts are removed from `stored`, so that only the unused ones remain.
        chosen = [_validate_listed_part(stored.pop(part.number, None), part) for part in self.parts]
        if any(part.size < PART_BYTES_MIN for part in chosen[:-1]):
            raise S3Error(ErrorCode.ENTITY_TOO_SMALL)
        current = versions.get_current(state, bucket, key)
        versions.check_condition(self.condition, current)
        sizes = tuple(part.size for part in chosen)
        version = replace(
            upload.template,
            modified_ms=self.modified_ms,
            size=sum(sizes),
            etag=_multipart_etag([part.etag for part in chosen]),
            content=Parts(self.upload, tuple(numbers), sizes),
            checksum=self._compute_object_checksum(upload, chosen),
        )
        for number, part in stored.items():
            state.delete(keys.part(self.upload, number))
            if isinstance(part.content, Blob):
                versions.mark_garbage(state, part.content, self.modified_ms)
        state.delete(keys.incomplete_upload_key(bucket.number, key, self.upload))
        completed_entry = replace(entry, completed=versions.new_sequence(state, bucket))
        state.put(keys.upload(self.upload), encode(completed_entry))
        state.add(keys.counter(bucket.number, versions.MARKERS_AND_UPLOADS), -1)
        state.add(keys.counter(bucket.number, versions.BYTES), -entry.bytes)
        version = versions.add_version(state, bucket, key, version, current)
        name = "ObjectCreated:CompleteMultipartUpload"
        record_event(state, bucket, name, self.key, version, origin, self.modified_ms)
        return version

    def _compute_object_checksum(self, upload: Upload, parts: Sequence[Part]) -> Checksum | None:
        """Returns the object's checksum, or None if the upload has none."""
        algorithm = upload.checksum_algorithm
        part_checksums = [
            (part.checksum.value, part.size)
            for part in parts
            if part.checksum is not None and part.checksum.algorithm == algorithm
        ]
        if len(part_checksums) < len(parts):
            return None
        computed = combine_part_checksums(algorithm, part_checksums, is_composite=upload.checksum_is_composite)
        expected = self.expected
        if expected is not None and expected.algorithm == algorithm:
            # The part count that follows a composite checksum is not compared.
            expected_digest, _, _ = expected.value.partition("-")
            computed_digest, _, _ = computed.value.partition("-")
            if expected_digest != computed_digest:
                raise S3Error(ErrorCode.BAD_DIGEST)
        return computed


def _read_all_parts(state: ShardState, upload: bytes) -> Steps[dict[int, Part]]:
    parts: dict[int, Part] = {}
    after = 0
    while True:
        page = _read_parts(state, upload, after, STEP_PARTS)
        parts.update((part.number, part) for part in page)
        if len(page) < STEP_PARTS:
            return parts
        after = page[-1].number
        yield


def _read_parts(state: ShardState, upload: bytes, after: int, limit: int) -> list[Part]:
    rows = state.scan(keys.part(upload, after + 1), keys.part(upload, PART_NUMBER_MAX + 1))
    return [decode_part(data) for _, (_, data) in zip(range(limit), rows, strict=False)]


def _validate_listed_part(part: Part | None, listed: CompletedPart) -> Part:
    """Returns the stored part if it matches the client's entry. Raises S3Error: InvalidPart."""
    stored_checksum = None if part is None else part.checksum
    has_other_checksum = listed.checksum and stored_checksum and stored_checksum.value != listed.checksum
    if part is None or part.etag != listed.etag or has_other_checksum:
        raise S3Error(ErrorCode.INVALID_PART, PartNumber=str(listed.number), ETag=listed.etag)
    return part


def _multipart_etag(parts: Sequence[str]) -> str:
    """Returns the multipart ETag: the MD5 of the parts' MD5s, and the part count. Empty for invalid input."""
    try:
        digest = md5(b"".join(map(bytes.fromhex, parts)), usedforsecurity=False)
    except ValueError:
        return ""
    return f"{digest.hexdigest()}-{len(parts)}"


class AbortUpload(Command[None], kw_only=True, tag="AbortUpload"):
    """Deletes an upload and marks its parts as garbage. Raises S3Error: NoSuchUpload."""

    key: str
    upload: bytes
    aborted_ms: int

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        entry = _get_index_entry(state, bucket, self.upload)
        if entry.key != self.key:
            raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
        state.delete(keys.upload(self.upload))
        state.delete(keys.incomplete_upload_key(bucket.number, self.key.encode(), self.upload))
        versions.mark_garbage(state, Parts(self.upload, (), ()), self.aborted_ms)
        state.add(keys.counter(bucket.number, versions.MARKERS_AND_UPLOADS), -1)
        state.add(keys.counter(bucket.number, versions.BYTES), -entry.bytes)


class GetUpload(Query[Upload], kw_only=True, tag="GetUpload"):
    """Reads an incomplete upload. Raises S3Error: NoSuchUpload."""

    upload: bytes

    def answer(self, state: ShardState) -> Upload:
        return _get_upload(state, state.get_bucket(self.bucket), self.upload)


class GetCompletedUploadKey(Query[str], kw_only=True, tag="GetCompletedUploadKey"):
    """Returns the key of the object that an upload has created, or an empty string if there is none."""

    upload: bytes

    def answer(self, state: ShardState) -> str:
        data = state.get(keys.upload(self.upload))
        if data is None:
            return ""
        entry = _decode_index_entry(data)
        return entry.key if entry.completed else ""


class PartsPage(msgspec.Struct, frozen=True):
    """A page of an upload's parts, in order of their numbers."""

    upload: Upload
    parts: list[Part]
    is_last: bool


class ListParts(Query[PartsPage], kw_only=True, tag="ListParts"):
    """Lists the parts of an upload. Raises S3Error: NoSuchUpload."""

    upload: bytes
    after: int = 0
    limit: int = 1000

    def answer(self, state: ShardState) -> PartsPage:
        upload = _get_upload(state, state.get_bucket(self.bucket), self.upload)
        limit = max(0, min(self.limit, listing.LIMIT_MAX))
        parts = _read_parts(state, self.upload, max(0, self.after), limit + 1)
        return PartsPage(upload, parts[:limit], is_last=len(parts) <= limit)


class UploadsPage(msgspec.Struct, frozen=True):
    """A page of incomplete uploads, ordered by key and then by start time."""

    bucket: Bucket
    uploads: list[Upload]
    prefixes: list[str]
    next_key: str = ""
    """The key after which the next page starts; empty on the last page."""
    next_upload: bytes = b""


class ListUploads(Query[UploadsPage], kw_only=True, tag="ListUploads"):
    """Lists a bucket's incomplete uploads. Raises S3Error: NoSuchBucket."""

    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    after_upload: bytes = b""
    limit: int = 1000

    def answer(self, state: ShardState) -> Steps[UploadsPage]:
        bucket = state.get_bucket(self.bucket)
        rows = listing.upload_cursors(state, bucket)
        after = self.after_upload or None
        page = yield from listing.collect_page(rows, self.prefix, self.delimiter, self.after, after, self.limit)
        uploads = [_decode_upload(row.data) for row in page.rows]
        return UploadsPage(bucket, uploads, page.prefixes, page.next_key, page.next_place or b"")
