"""Objects and their versions: commands and queries."""

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from cluster.replica.commands import ResultT_co, Steps
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys, listing, versions
from services.objects.metadata.events import LIFECYCLE, UNKNOWN_ORIGIN, EventOrigin, record_event
from services.objects.metadata.interface import ALWAYS, Command, Query, ShardState, WriteCondition, encode
from services.objects.metadata.uploads import decode_part
from services.objects.records import NULL_VERSION, Bucket, Part, Parts, Retention, Version, Versioning


class PutObject(Command[Version], kw_only=True, tag="PutObject"):
    """Stores a version and returns it with its ID but without data. Raises S3Error: NoSuchBucket, PreconditionFailed,
    NoSuchKey.

    In an unversioned bucket, the previous version is removed and its data becomes garbage.
    """

    key: str
    version: Version
    condition: WriteCondition = ALWAYS

    def apply(self, state: ShardState, origin: EventOrigin = UNKNOWN_ORIGIN) -> Version:
        bucket = state.get_bucket(self.bucket)
        key = self.key.encode()
        current = versions.get_current(state, bucket, key)
        if self.condition != ALWAYS:
            versions.check_condition(self.condition, current)
        version = versions.add_version(state, bucket, key, self.version, current)
        name = f"ObjectCreated:{origin.operation or 'Put'}"
        record_event(state, bucket, name, self.key, version, origin, version.modified_ms)
        return version


class DeleteResult(msgspec.Struct, frozen=True):
    """The result of a deletion. Deleting a nonexistent key also succeeds."""

    version_id: int | None
    """The ID of the deleted version or of the new delete marker; None in an unversioned bucket."""
    is_marker: bool


class DeleteObject(Command[DeleteResult], kw_only=True, tag="DeleteObject"):
    """Deletes an object or a version. Raises S3Error: NoSuchBucket, PreconditionFailed; AccessDenied for a version that
    is locked."""

    key: str
    version_id: int | None = None
    """The version to delete, or None for the current one, which a versioned bucket hides with a delete marker."""
    deleted_ms: int
    owner: str
    bypasses_governance: bool = False
    condition: WriteCondition = ALWAYS
    """The precondition of the deletion. It is considered satisfied if the object does not exist."""

    def apply(self, state: ShardState, origin: EventOrigin = UNKNOWN_ORIGIN) -> DeleteResult:
        bucket = state.get_bucket(self.bucket)
        key = self.key.encode()
        event_type = LIFECYCLE if origin.operation == LIFECYCLE else "ObjectRemoved"
        adds_marker = self.version_id is None and bucket.versioning is not Versioning.NEVER
        located = None
        if not adds_marker or self.condition != ALWAYS:
            located = versions.find(state, bucket, key, self.version_id)
            if located is not None:
                _, version = located
                versions.check_condition(self.condition, version)
        if adds_marker:
            current = versions.get_current(state, bucket, key)
            marker = Version(modified_ms=self.deleted_ms, owner=self.owner)
            marker = versions.add_version(state, bucket, key, marker, current)
            record_event(state, bucket, f"{event_type}:DeleteMarkerCreated", self.key, marker, origin, self.deleted_ms)
            return DeleteResult(marker.id, is_marker=True)
        if located is None:
            return DeleteResult(self.version_id, is_marker=False)
        place, version = located
        versions.check_version_deletable(version, self.deleted_ms, bypasses_governance=self.bypasses_governance)
        versions.remove(state, bucket, key, place, version, self.deleted_ms)
        record_event(state, bucket, f"{event_type}:Delete", self.key, version, origin, self.deleted_ms)
        return DeleteResult(self.version_id, is_marker=version.content is None)


class _VersionChange(Command[ResultT_co], kw_only=True):
    """Changes a version's metadata. Raises S3Error: NoSuchBucket, NoSuchKey, NoSuchVersion; MethodNotAllowed for a
    delete marker.
    """

    key: str
    version_id: int | None = None

    def _update_version(
        self, state: ShardState, change: Callable[[Version], Version], authorized_sequence: int = 0
    ) -> Version:
        """Applies `change` to an object version. Raises S3Error.

        The error is ConditionalRequestConflict unless `authorized_sequence` is the version's sequence number or 0.
        """
        located = versions.find(state, state.get_bucket(self.bucket), self.key.encode(), self.version_id)
        is_latest = self.version_id is None
        if located is None:
            raise S3Error(ErrorCode.NO_SUCH_KEY if is_latest else ErrorCode.NO_SUCH_VERSION, Key=self.key)
        place, version = located
        if version.content is None:
            raise S3Error(ErrorCode.NO_SUCH_KEY if is_latest else ErrorCode.METHOD_NOT_ALLOWED, Key=self.key)
        if authorized_sequence not in (0, version.sequence):
            raise S3Error(ErrorCode.CONDITIONAL_REQUEST_CONFLICT, Key=self.key)
        version = change(version)
        state.put(place, encode(version))
        return version


class SetObjectTags(_VersionChange[Version], kw_only=True, tag="SetObjectTags"):
    """Replaces the tags of a version."""

    judged: int = 0
    """The sequence number of the version for which the request was authorized, or 0 for any."""
    tags: dict[str, str]

    def apply(self, state: ShardState, origin: EventOrigin = UNKNOWN_ORIGIN) -> Version:
        version = self._update_version(state, lambda version: replace(version, tags=self.tags), self.judged)
        name = f"ObjectTagging:{origin.operation or 'Put'}"
        record_event(state, state.get_bucket(self.bucket), name, self.key, version, origin, version.modified_ms)
        return version


class SetObjectAcl(_VersionChange[Version], kw_only=True, tag="SetObjectAcl"):
    """A command that replaces the access control list of an object version."""

    judged: int = 0
    """The sequence number of the version for which the request was authorized, or 0 for any."""
    acl: bytes

    def apply(self, state: ShardState, origin: EventOrigin = UNKNOWN_ORIGIN) -> Version:
        version = self._update_version(state, lambda version: replace(version, acl=self.acl), self.judged)
        bucket = state.get_bucket(self.bucket)
        record_event(state, bucket, "ObjectAcl:Put", self.key, version, origin, version.modified_ms)
        return version


class SetRetention(_VersionChange[Version], kw_only=True, tag="SetRetention"):
    """Changes a version's retention. Raises S3Error: AccessDenied if that would shorten or weaken it without
    permission; InvalidRequest without object lock.
    """

    retention: Retention | None
    now_ms: int
    bypasses_governance: bool = False

    def apply(self, state: ShardState) -> Version:
        _require_object_lock(state, self.bucket)
        return self._update_version(state, self._with_retention)

    def _with_retention(self, version: Version) -> Version:
        old = version.retention
        new = self.retention
        if old is not None and old.until_ms > self.now_ms:
            is_weaker = new is None or new.mode != old.mode or new.until_ms < old.until_ms
            may_bypass = old.mode == "GOVERNANCE" and self.bypasses_governance
            if is_weaker and not may_bypass:
                raise S3Error(ErrorCode.ACCESS_DENIED, "The object is locked.")
        return replace(version, retention=new)


class SetLegalHold(_VersionChange[Version], kw_only=True, tag="SetLegalHold"):
    """Sets or lifts a legal hold. Raises S3Error: InvalidRequest without object lock."""

    held: bool

    def apply(self, state: ShardState) -> Version:
        _require_object_lock(state, self.bucket)
        return self._update_version(state, lambda version: replace(version, legal_hold=self.held))


def _require_object_lock(state: ShardState, name: str) -> None:
    if not state.get_bucket(name).object_lock:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Bucket is missing Object Lock Configuration")


class VersionLookup(msgspec.Struct, frozen=True):
    """The result of an object version lookup: the bucket, and the version if it exists."""

    bucket: Bucket
    version: Version | None
    """The object version or delete marker that was found, or None if there is no such version."""
    is_latest: bool = True


class GetObject(Query[VersionLookup], kw_only=True, tag="GetObject"):
    """Finds a version. Raises S3Error: NoSuchBucket. The caller handles missing versions and delete markers."""

    key: str
    version_id: int | None = None
    with_data: bool = True
    """Whether to load the data of `Inline` content."""

    def answer(self, state: ShardState) -> VersionLookup:
        bucket = state.get_bucket(self.bucket)
        key = self.key.encode()
        if self.version_id is None:
            version = versions.get_latest(state, bucket, key)
            is_latest = True
        else:
            version = None
            is_latest = False
            located = versions.find(state, bucket, key, self.version_id)
            if located is not None:
                _, version = located
                latest = versions.get_latest(state, bucket, key)
                is_latest = latest is not None and latest.sequence == version.sequence
        if version is not None and (self.with_data or isinstance(version.content, Parts)):
            versions.load_content(state, version)
        return VersionLookup(bucket, version, is_latest)


class ListedVersion(msgspec.Struct, frozen=True, gc=False):
    """An object version in a bucket listing."""

    key: str
    version: Version
    """The version's metadata, without its data or its part numbers."""
    is_latest: bool = True


class Listing(msgspec.Struct, frozen=True):
    """One page of a listing, ordered by the keys' UTF-8 bytes and then from newest to oldest version."""

    bucket: Bucket
    versions: list[ListedVersion]
    prefixes: list[str]
    """The sorted common prefixes. Keys under them are not in `versions`."""
    next_key: str = ""
    """The key or common prefix after which the next page starts; empty on the last page."""
    next_version_id: int = -1
    """The version of `next_key` after which the next page starts; -1: after all its versions."""


class ListObjects(Query[Listing], kw_only=True, tag="ListObjects"):
    """Lists the current versions, without delete markers. Raises S3Error: NoSuchBucket."""

    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    """The key after which the listing of keys and common prefixes starts."""
    limit: int = 1000
    """Maximum total number of versions and common prefixes, capped at LIMIT_MAX."""

    def answer(self, state: ShardState) -> Steps[Listing]:
        bucket = state.get_bucket(self.bucket)
        cursors = listing.current_version_cursors(state, bucket)
        page = yield from listing.collect_page(cursors, self.prefix, self.delimiter, self.after, None, self.limit)
        listed = [ListedVersion(row.key.decode(), versions.decode_version(row.data)) for row in page.rows]
        return Listing(bucket, listed, page.prefixes, page.next_key)


class ListVersions(Query[Listing], kw_only=True, tag="ListVersions"):
    """Lists all versions and delete markers. Raises S3Error: NoSuchBucket."""

    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    after_version_id: int = -1
    """The version ID of key `after` after which the listing resumes, or -1 to resume at the next key."""
    limit: int = 1000

    def answer(self, state: ShardState) -> Steps[Listing]:
        bucket = state.get_bucket(self.bucket)
        after_place = None if self.after_version_id < 0 else self._resume_position(state, bucket)
        cursors = listing.all_version_cursors(state, bucket)
        page = yield from listing.collect_page(
            cursors, self.prefix, self.delimiter, self.after, after_place, self.limit
        )
        listed = [
            ListedVersion(row.key.decode(), versions.decode_version(row.data), row.is_latest) for row in page.rows
        ]
        next_version_id = -1 if page.next_place is None else keys.decode_inverted_sequence(page.next_place)
        return Listing(bucket, listed, page.prefixes, page.next_key, next_version_id)

    def _resume_position(self, state: ShardState, bucket: Bucket) -> bytes | None:
        """Returns the encoded sequence number of version `after_version_id`, or None for a missing null version."""
        if self.after_version_id != NULL_VERSION:
            return keys.invert_sequence(min(self.after_version_id, keys.SEQUENCE_MAX))
        located = versions.find(state, bucket, self.after.encode(), NULL_VERSION)
        if located is None:
            return None
        _, null_version = located
        return keys.invert_sequence(null_version.sequence)


class GetParts(Query[list[Part]], kw_only=True, tag="PartsOf"):
    """Reads parts of a completed object. Raises S3Error (NoSuchUpload) once they have been garbage-collected."""

    upload: bytes
    numbers: tuple[int, ...]

    def answer(self, state: ShardState) -> list[Part]:
        records = [state.get(keys.part(self.upload, number)) for number in self.numbers]
        if None in records:
            raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
        return [decode_part(data) for data in records if data is not None]
