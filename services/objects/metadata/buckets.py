"""The metadata commands and queries for buckets."""

from collections.abc import Sequence
from itertools import chain, islice

import msgspec
from msgspec.msgpack import Decoder
from msgspec.structs import replace

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys, versions
from services.objects.metadata.interface import Command, Query, ShardState, encode
from services.objects.records import Bucket, Versioning

_decode_bucket = Decoder(Bucket).decode
BUCKETS_LISTED_MAX = 10_000


class CreateBucket(Command[Bucket], kw_only=True, tag="CreateBucket"):
    """Creates a bucket. Raises S3Error: BucketAlreadyOwnedByYou, BucketAlreadyExists."""

    owner: str
    created_ms: int
    object_lock: bool = False
    """Whether to enable object lock, which also enables versioning."""
    settings: dict[str, bytes] = msgspec.field(default_factory=dict)

    def apply(self, state: ShardState) -> Bucket:
        data = state.get(keys.bucket(self.bucket))
        if data is not None:
            is_own = _decode_bucket(data).owner == self.owner
            code = ErrorCode.BUCKET_ALREADY_OWNED_BY_YOU if is_own else ErrorCode.BUCKET_ALREADY_EXISTS
            raise S3Error(code, BucketName=self.bucket)
        bucket = Bucket(
            name=self.bucket,
            number=state.sequence,
            owner=self.owner,
            created_ms=self.created_ms,
            versioning=Versioning.ENABLED if self.object_lock else Versioning.NEVER,
            object_lock=self.object_lock,
            settings=self.settings,
        )
        state.put(keys.bucket(self.bucket), encode(bucket))
        return bucket


class DeleteBucket(Command[None], tag="DeleteBucket"):
    """Deletes a bucket. Raises S3Error: NoSuchBucket; BucketNotEmpty while there is a version or an upload."""

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        counters = [
            keys.counter(bucket.number, kind)
            for kind in (versions.VERSIONS, versions.MARKERS_AND_UPLOADS, versions.BYTES)
        ]
        if any(state.count(counter) for counter in counters):
            raise S3Error(ErrorCode.BUCKET_NOT_EMPTY, BucketName=self.bucket)
        for key in (keys.bucket(self.bucket), *counters):
            state.delete(key)


class SetVersioning(Command[None], kw_only=True, tag="SetVersioning"):
    """Enables or suspends versioning. Raises S3Error: NoSuchBucket; InvalidBucketState when suspending it on a bucket
    with object lock.
    """

    state: Versioning

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        if bucket.object_lock and self.state is not Versioning.ENABLED:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_STATE,
                "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.",
            )
        state.put(keys.bucket(self.bucket), encode(replace(bucket, versioning=self.state)))


class EnableObjectLock(Command[None], tag="EnableObjectLock"):
    """Enables object lock on an existing bucket. Raises S3Error: NoSuchBucket; InvalidBucketState unless versioning is
    enabled.
    """

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        if bucket.versioning is not Versioning.ENABLED:
            raise S3Error(ErrorCode.INVALID_BUCKET_STATE, "Versioning must be 'Enabled' on the bucket.")
        state.put(keys.bucket(self.bucket), encode(replace(bucket, object_lock=True)))


class SetBucketSetting(Command[None], kw_only=True, tag="SetBucketSetting"):
    """Replaces or removes a bucket's configuration document. Raises S3Error: NoSuchBucket."""

    name: str
    document: bytes | None

    def apply(self, state: ShardState) -> None:
        bucket = state.get_bucket(self.bucket)
        settings = {name: document for name, document in bucket.settings.items() if name != self.name}
        if self.document is not None:
            settings[self.name] = self.document
        state.put(keys.bucket(self.bucket), encode(replace(bucket, settings=settings)))


class CompareAndSetBucketSetting(Command[bool], kw_only=True, tag="CompareAndSetBucketSetting"):
    """Performs SetBucketSetting if the bucket has `number` and the `expected` document. Returns whether it has."""

    name: str
    document: bytes | None
    number: int
    expected: bytes | None

    def apply(self, state: ShardState) -> bool:
        bucket = state.get_bucket(self.bucket)
        if (bucket.number, bucket.settings.get(self.name)) != (self.number, self.expected):
            return False
        SetBucketSetting(bucket=self.bucket, name=self.name, document=self.document).apply(state)
        return True


class GetBucket(Query[Bucket], tag="GetBucket"):
    """Reads a bucket's record. Raises S3Error: NoSuchBucket."""

    def answer(self, state: ShardState) -> Bucket:
        return state.get_bucket(self.bucket)


class ListBuckets(Query[list[Bucket]], kw_only=True, tag="ListBuckets"):
    """Lists an owner's buckets in name order. Queries all shards."""

    owner: str
    """The user whose buckets are listed, or an empty string to list the buckets of all users."""
    prefix: str = ""
    after: str = ""
    """The bucket name after which the listing starts."""
    limit: int = BUCKETS_LISTED_MAX

    def answer(self, state: ShardState) -> list[Bucket]:
        after_key = keys.bucket(self.after) + b"\0" if self.after else b""
        prefix_key = keys.bucket(self.prefix)
        rows = state.scan(max(after_key, prefix_key), prefix_key + keys.ABOVE_UTF8_BYTE)
        buckets = (_decode_bucket(data) for _, data in rows)
        owned = (bucket for bucket in buckets if self.owner in ("", bucket.owner))
        return list(islice(owned, min(self.limit, BUCKETS_LISTED_MAX)))

    def shard(self, shards: int) -> None:
        return None

    def merge(self, answers: Sequence[list[Bucket]]) -> list[Bucket]:
        buckets = sorted(chain.from_iterable(answers), key=lambda bucket: bucket.name)
        return buckets[: min(self.limit, BUCKETS_LISTED_MAX)]


class BucketUsage(msgspec.Struct, frozen=True):
    """A bucket's usage, including all versions and the parts of incomplete uploads, but not delete markers."""

    versions: int
    bytes: int


class GetUsage(Query[BucketUsage], tag="GetUsage"):
    """Reads a bucket's usage. Raises S3Error: NoSuchBucket."""

    def answer(self, state: ShardState) -> BucketUsage:
        number = state.get_bucket(self.bucket).number
        return BucketUsage(
            state.count(keys.counter(number, versions.VERSIONS)), state.count(keys.counter(number, versions.BYTES))
        )
