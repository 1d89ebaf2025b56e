"""The request context, response and operation types that all S3 operations share."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from cluster.aws.protocols import AwsError, AwsProtocol, Envelope
from cluster.aws.request import AwsRequest
from cluster.aws.root_access import RootAccess
from cluster.aws.sts import ACCOUNT_ID
from cluster.delivery import Target, TargetSender
from cluster.service.web_guard import WebGuard
from net.s3.signature import ChunkSignatureVerifier
from runtime import Clock, Randomness
from runtime.clock_offset import ClockOffset
from services.objects.access.authorization import (
    BUCKET_ACL_ACTIONS,
    applicable_policies,
    authorize,
    is_explicitly_denied,
)
from services.objects.access.policy import PolicyVerdict
from services.objects.access.request import AccessRequest, ConditionContext
from services.objects.access.shared_users import SharedUser, SharedUsers
from services.objects.api.s3.address import S3Address, origin_form
from services.objects.api.s3.object_headers import format_version_id, parse_version_id
from services.objects.api.s3.payload import Payload
from services.objects.data.blobs import BlobStore
from services.objects.data.interface import Redundancy
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import GetBucket
from services.objects.metadata.interface import Metadata, WriteCondition, query_local_first
from services.objects.metadata.objects import GetObject, VersionLookup
from services.objects.notifications.duplicates import DuplicateEvents
from services.objects.records import Bucket, User, Version
from services.objects.rules.regions import region_of
from services.objects.xml_documents import Content, render

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

ENVELOPE = Envelope(AwsProtocol.REST_XML, request_id_header="x-amz-request-id", has_host_id=True)
XML = "application/xml"
DOCUMENT_BYTES_MAX = 1 << 20
LIST_BYTES_MAX = 8 << 20
"""The maximum size of a request body that lists parts or keys. The longest valid lists are about 2 MB."""
_INT32_MAX = 2**31 - 1
_INT32_DIGITS_MAX = 10


_VERSION_ACTIONS = {
    f"s3:{verb}Object{suffix}": f"s3:{verb}ObjectVersion{suffix}"
    for verb, suffix in (
        ("Get", ""), ("Get", "Acl"), ("Get", "Attributes"), ("Get", "Tagging"), ("Put", "Acl"), ("Put", "Tagging"),
        ("Delete", ""), ("Delete", "Tagging"),
    )
}  # fmt: skip


class ObjectStore(NamedTuple):
    """The dependencies and settings of S3 operations."""

    metadata: Metadata
    data: BlobStore
    clock: Clock
    """The real clock, which signatures and policies use."""
    random: Randomness
    agreed_clock: Clock
    """The clock that determines when object locks expire."""
    domains: tuple[str, ...] = ("localhost",)
    """The domains for virtual-hosted-style requests: the host `name.domain` addresses the bucket `name`."""
    region: str = "us-east-1"
    """The region of buckets whose creator chose none. Signatures for any region are accepted."""
    scheme: str = "http"
    redundancy: Redundancy = Redundancy()
    inline_max: int = 16 * 1024
    """Maximum size in bytes of an object that is inlined in the metadata."""
    sender: TargetSender | None = None
    """The sender of the test events that validate notification targets."""
    may_send: Callable[[User | None, Target], bool] = lambda _user, _target: True
    """A callback that returns whether a user may configure a notification target."""
    disk_full_reason: Callable[[], str] = lambda: ""
    """A callback that returns why the metadata disk is too full for new objects, or an empty string."""
    supports: Callable[[str], Awaitable[bool]] = lambda _: asyncio.sleep(0, True)
    """An async callback that returns whether all members support the named feature."""
    users: "ProcessUsers | None" = None
    """The cluster's user store, or None in a cluster without users."""
    shared_users: SharedUsers | None = None
    """The access keys of `users`."""
    root_access: RootAccess | None = None
    """The credentials other than the root key that act as root, in a cluster without users."""
    web_guard: WebGuard | None = None
    """The check of a request's origin in development mode."""
    immediate_delivery: bool = False
    """Whether a write waits for the delivery of its events."""
    has_random_version_ids: bool = False
    follows_minio: bool = False
    """Whether `objects.dialect` is minio."""
    duplicate_events: DuplicateEvents = DuplicateEvents()
    clock_offset: ClockOffset = ClockOffset()

    def now_ms(self) -> int:
        """Returns the time for the timestamps of data, in Unix milliseconds."""
        return int((self.clock.wall_s() + self.clock_offset.offset_s) * 1000)

    def retention_now_ms(self) -> int:
        """Returns the members' agreed time for retention checks in Unix milliseconds, or 0 without agreement."""
        return int((self.agreed_clock.wall_s() + self.clock_offset.offset_s) * 1000)


class S3Request(AwsRequest):
    """The context of one S3 request. The handler sets `store`, and calls `parse` before any other method."""

    store: ObjectStore
    address: S3Address | None = None
    """The parsed target, or None if it is invalid."""
    route: "S3Operation | None" = None
    bucket = ""
    """The bucket name, or empty for a service-level request."""
    key = ""
    requester: User | None = None
    """The authenticated user, or None for an anonymous request."""
    key_id = ""
    """The ID of the access key whose signature was verified, or empty."""
    form_session_token: str | None = None
    """The session token of a signed POST form, which may be empty."""
    signer: ChunkSignatureVerifier | None = None
    """The verifier of chunk signatures. Set only if the request is signed in the Authorization header."""
    decoded: Any = None
    """The result of the operation's `decode` function."""
    authorized_bucket: Bucket | None = None
    """The request's bucket at its first authorization."""
    delayed_body_bytes = 0
    """The size of the body that the fault `delay` holds in memory."""
    has_failed_by_fault = False
    """Whether the fault `partial` has failed an entry of DeleteObjects."""
    awaits_events = False
    """Whether the response waits for the delivery of the bucket's events."""
    _cached_bucket: Bucket | None = None
    """The request's bucket, once `find_bucket` has read it."""
    _cached_lookup: VersionLookup | None = None
    """The result of the object lookup that was made during authorization."""
    _cached_lookup_key: tuple[str, str, int | None] | None = None
    """The bucket, key and version ID of `_cached_lookup`."""

    def parse(self, address: S3Address) -> None:
        """Reads the request's target and headers. Raises S3Error (InvalidArgument) for an invalid version ID."""
        self.version_id = parse_version_id(address.query.get("versionId"))
        """The `versionId` query parameter, or None if the request specifies no version."""
        self.address = address
        self.method = self.http.method
        self.bucket = address.bucket
        self.key = address.key
        self.query: Mapping[str, str] = address.query
        headers: dict[str, str] = {}
        for name, value in self.http.headers.fields:
            headers[name] = f"{headers[name]},{value}" if name in headers else value
        self.headers = headers
        """The request headers, keyed by lower-case name."""
        self.context: ConditionContext = {}
        """The condition keys of the whole request that do not come from its headers or query."""

    def set_requester(self, requester: User) -> None:
        self.requester = requester
        self.user = requester.name

    def record_keys(self, keys: Iterable[str]) -> None:
        """Replaces the recorded resources by keys of the request's bucket."""
        if self.operation.pipeline.is_active:
            self.clear_resources()
            for key in keys:
                self.add_resource(resource_name(self.bucket, key))

    def record_error(self, error: S3Error) -> AwsError:
        """Records an error that the operation renders itself, and returns it for the envelope."""
        converted = to_aws_error(error)
        self.set_error(converted.code, converted.message)
        return converted

    @property
    def owner(self) -> str:
        """The owner of resources that this request creates."""
        return self.requester.id if self.requester is not None else "anonymous"

    @property
    def path(self) -> str:
        """The request's URL path, exactly as the client sent it."""
        return origin_form(self.http.target, self.headers.get("host", "")).partition("?")[0]

    def int_parameter(self, name: str, default: int, largest: int) -> int:
        """Returns an integer query parameter, capped at `largest`. Raises S3Error (InvalidArgument)."""
        text = self.query.get(name)
        if not text:
            return default
        is_integer = text.isascii() and text.isdigit() and len(text) <= _INT32_DIGITS_MAX
        if not is_integer or int(text) > _INT32_MAX:
            message = f"Provided {name} not an integer or within integer range"
            raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName=name, ArgumentValue=text)
        return min(int(text), largest)

    def payload(self, algorithm: str = "", *, has_checksum: bool = True) -> Payload:
        """Returns the request body, which can be read only once.

        `algorithm` overrides the checksum algorithm that the client chose. If `has_checksum` is false, the checksum
        headers are ignored.
        """
        headers: Mapping[str, str] = self.headers
        if not has_checksum:
            headers = {name: value for name, value in headers.items() if "-checksum-" not in name}
        stream = self.http.stream
        is_object_put = self.key != "" and self.method == "PUT"
        if is_object_put and stream.length == 0 and "content-length" not in headers:
            raise S3Error(ErrorCode.MISSING_CONTENT_LENGTH)
        may_stream = self.signer is not None or self.requester is None
        return Payload(stream, headers, self.signer, algorithm, may_stream=may_stream)

    async def read_document(self, *, has_checksum: bool = True, size_max: int = DOCUMENT_BYTES_MAX) -> bytes:
        """Returns the whole request body after verifying its length, signature and checksums. Raises S3Error."""
        try:
            document = await self.payload(has_checksum=has_checksum).read(size_max)
        except S3Error as error:
            if "ExpectedDigest" in error.details:  # For documents, S3 echoes the digest as sent.
                error.details["ExpectedDigest"] = self.headers["content-md5"]
            raise
        if document is None:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
        await self.reject_if_bucket_recreated()
        return document

    async def reject_if_bucket_recreated(self) -> None:
        """Raises S3Error if the bucket was deleted after the request was authorized, as during a slow transfer.

        A new bucket of the same name can have another owner and other settings. Clients retry after ServiceUnavailable,
        and the retry is authorized for the new bucket.
        """
        if self.authorized_bucket is not None:
            current = await query_local_first(self.store.metadata, GetBucket(bucket=self.bucket))
            self.reject_if_newer_bucket(current)

    def reject_if_newer_bucket(self, bucket: Bucket) -> None:
        """Raises S3Error (ServiceUnavailable) if the request was authorized for an earlier bucket of the same name."""
        if self.authorized_bucket is not None and bucket.number > self.authorized_bucket.number:
            message = "The bucket was deleted and created again during the request. Please try again."
            raise S3Error(ErrorCode.SERVICE_UNAVAILABLE, message)

    async def authorize(
        self,
        action: str,
        bucket: str,
        key: str = "",
        version_id: int | None = None,
        context: ConditionContext | None = None,
    ) -> None:
        """Raises S3Error (AccessDenied) unless the client may perform `action`. With `version_id`, the corresponding
        version action is checked. `context` has the condition keys that apply only to this action.
        """
        if not bucket or action == "s3:CreateBucket":
            if self.requester is None:
                raise S3Error.access_denied(action, bucket)
            if bucket:
                self.require_grant(action)
            return
        version = None
        if key and action not in BUCKET_ACL_ACTIONS:
            lookup = await self.store.metadata.query(GetObject(bucket=bucket, key=key, version_id=version_id))
            self._cached_lookup = lookup
            self._cached_lookup_key = (bucket, key, version_id)
            record = lookup.bucket
            version = lookup.version
        else:
            record = await self.find_bucket()
        if bucket == self.bucket:
            self.check_owner(record, "x-amz-expected-bucket-owner")
            if self.authorized_bucket is None:
                self.authorized_bucket = record
        authorize(self.access_request(action, record, key, version, version_id, context))

    def require_grant(self, action: str) -> None:
        """Raises S3Error (AccessDenied) if a shared user may not perform `action` on the resource that it creates."""
        if isinstance(self.requester, SharedUser) and not self.requester.is_root:
            request = self.creation_request(action)
            if self.requester.evaluate(request) is not PolicyVerdict.ALLOWED or is_explicitly_denied(request):
                raise S3Error.access_denied(action, self.bucket, self.key)

    def reject_if_denied(self, action: str) -> None:
        """Raises S3Error (AccessDenied) if an additional action on the request's resource is explicitly denied."""
        if is_explicitly_denied(self.creation_request(action)):
            raise S3Error.access_denied(action, self.bucket, self.key)

    async def authorize_etag_comparison(self, key: str, condition: WriteCondition) -> None:
        """Raises S3Error (AccessDenied) if a write compares the ETag of an object whose reading is denied."""
        if condition.matches in ("", "*"):
            return
        bucket = await self.find_bucket()
        version = None
        if applicable_policies(self.requester, bucket):  # A policy can depend on the object's tags.
            lookup = await self.store.metadata.query(GetObject(bucket=self.bucket, key=key))
            version = lookup.version
        if is_explicitly_denied(self.access_request("s3:GetObject", bucket, key, version)):
            raise S3Error.access_denied("s3:GetObject", self.bucket, key)

    def is_read_denied(self, action: str, bucket: Bucket, version: Version | None) -> bool:
        """Returns whether an additional action on the requested version is explicitly denied."""
        return is_explicitly_denied(self.access_request(action, bucket, self.key, version, self.version_id))

    def creation_request(self, action: str) -> AccessRequest:
        """Returns the input to authorization for an action on the request's resource, which need not exist."""
        bucket = self._cached_bucket or Bucket(name=self.bucket or "*", number=0, owner="", created_ms=0)
        return self.access_request(action, bucket, self.key)

    def access_request(
        self,
        action: str,
        record: Bucket,
        key: str = "",
        version: Version | None = None,
        version_id: int | None = None,
        context: ConditionContext | None = None,
    ) -> AccessRequest:
        """Returns the input to authorization for an action of this request."""
        context = {**self.context, **context} if context else self.context
        if key and version_id is not None:
            action = _VERSION_ACTIONS.get(action, action)
            context = {**context, "s3:versionid": [format_version_id(version_id)]}
        shared = self.requester if isinstance(self.requester, SharedUser) else None
        return AccessRequest(
            user=self.requester,
            session=None if shared is None else shared.session,
            credentials_expire_s=0 if shared is None else shared.principal.expires_s,
            action=action,
            bucket=record,
            key=key or None,
            version=version,
            headers=self.headers,
            query=self.query,
            context=context,
            region=self.store.region,
            source_address=self.http.peer.rpartition(":")[0].strip("[]"),
            is_secure=self.store.scheme == "https",
            now_ms=int(self.store.clock.wall_s() * 1000),
            clock_offset_s=self.store.clock_offset.offset_s,
            is_head_bucket=self.method == "HEAD" and not self.key,
        )

    def check_owner(self, bucket: Bucket, header: str) -> None:
        """Raises S3Error (AccessDenied) if the request's `header` is set and is neither the bucket's owner nor the
        cluster's account.
        """
        if self.headers.get(header, ACCOUNT_ID) not in (ACCOUNT_ID, bucket.owner):
            raise S3Error(ErrorCode.ACCESS_DENIED)

    @property
    def authorized_version(self) -> Version | None:
        """The object version that the latest authorization has read, if it exists."""
        return None if self._cached_lookup is None else self._cached_lookup.version

    @property
    def known_bucket(self) -> Bucket | None:
        """The request's bucket, if it has been read."""
        return self.authorized_bucket or self._cached_bucket

    def forget_lookups(self) -> None:
        """Discards the metadata that authorization has read, so that a delayed request sees the current state."""
        self.authorized_bucket = None
        self._cached_bucket = None
        self._cached_lookup = None
        self._cached_lookup_key = None

    @property
    def authorized_version_sequence(self) -> int:
        """The sequence number of the object version that the request was authorized for, or 0 for any."""
        version = self.authorized_version
        return 0 if version is None else version.sequence

    async def bypasses_governance(self, key: str, version_id: int | None) -> bool:
        """Returns whether the request bypasses governance retention. Raises S3Error (AccessDenied) if it may not."""
        if self.headers.get("x-amz-bypass-governance-retention", "").lower() != "true":
            return False
        await self.authorize("s3:BypassGovernanceRetention", self.bucket, key, version_id)
        return True

    async def find_bucket(self) -> Bucket:
        """Returns the request's bucket, which may be stale. As in S3, bucket settings are eventually consistent.
        Raises S3Error (NoSuchBucket).
        """
        if self._cached_bucket is None:
            self._cached_bucket = await query_local_first(self.store.metadata, GetBucket(bucket=self.bucket))
        return self._cached_bucket

    def region_headers(self, bucket: Bucket | None = None) -> dict[str, str]:
        """Returns the header with the region of `bucket`, by default of the bucket that authorization has read."""
        bucket = bucket or self._cached_bucket
        return {} if bucket is None else {"x-amz-bucket-region": region_of(bucket, self.store.region)}

    async def find_version(self, bucket: str, key: str, version_id: int | None) -> tuple[Bucket, Version]:
        """Returns the bucket and the version, which may be a delete marker. Raises S3Error (NoSuchKey,
        NoSuchVersion).
        """
        if self._cached_lookup is not None and self._cached_lookup_key == (bucket, key, version_id):
            lookup = self._cached_lookup
        else:
            lookup = await self.store.metadata.query(GetObject(bucket=bucket, key=key, version_id=version_id))
        if lookup.version is not None:
            return lookup.bucket, lookup.version
        if version_id is None:
            raise S3Error(ErrorCode.NO_SUCH_KEY, Key=key)
        raise S3Error(ErrorCode.NO_SUCH_VERSION, Key=key, VersionId=format_version_id(version_id))

    async def find_live_version(self) -> tuple[Bucket, Version]:
        """Returns the request's bucket and version. Raises S3Error if it is missing or a delete marker."""
        bucket, version = await self.find_version(self.bucket, self.key, self.version_id)
        if version.is_delete_marker:
            code = ErrorCode.NO_SUCH_KEY if self.version_id is None else ErrorCode.METHOD_NOT_ALLOWED
            raise S3Error(code, Key=self.key)
        return bucket, version


@dataclass(slots=True)
class S3Response:
    """The HTTP response to an S3 operation."""

    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | AsyncIterator[bytes | memoryview] = b""
    length: int | None = None
    """The total size in bytes of a streamed body or, for HEAD, of the corresponding GET body."""


def xml_response(root: str, content: Content, more: str = "") -> S3Response:
    """Returns an XML response. `more` is raw XML that follows the content."""
    return S3Response(200, {"content-type": XML}, render(root, content, more))


def resource_name(bucket: str, key: str) -> str:
    """Returns the name of a bucket or an object in the request log."""
    return f"{bucket}/{key}" if key else bucket


def to_aws_error(error: S3Error) -> AwsError:
    """Returns the error to send. Without a message of its own, it has the default message of its code."""
    return AwsError(error.code.value, error.message or error.code.message, error.code.status, fields=error.details)


class ResourceLevel(IntEnum):
    """The kind of resource that a request's path names."""

    SERVICE = 0
    BUCKET = 1
    OBJECT = 2
    CONTROL = 3
    """A bucket's ARN in a path of S3 Control."""


OperationHandler: TypeAlias = Callable[[S3Request], Awaitable[S3Response]]


class S3Operation(NamedTuple):
    """An S3 operation and the requests that it matches."""

    name: str
    """The operation's name in S3's documentation."""
    method: str
    level: ResourceLevel
    action: str
    """The action to authorize, or empty if `authorize` or `respond` does the authorization."""
    respond: OperationHandler
    """The function that handles the operation and returns the response. Raises S3Error."""
    subresource: str = ""
    """The query parameter that selects this operation, such as `acl` or `list-type=2`, or empty."""
    has_source: bool = False
    """Whether the operation applies to requests that have the `x-amz-copy-source` header."""
    parameters: tuple[str, ...] = ()
    """The query parameters besides `subresource` that a write request for this operation may have."""
    decode: Callable[[S3Request], Awaitable[object]] | None = None
    """The function that reads the part of the body that names resources or the user. It runs before admission."""
    authorize: Callable[[S3Request], Awaitable[None]] | None = None
    """The function that authorizes a request for which `action` is not enough. It runs after `decode`."""
