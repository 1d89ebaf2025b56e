"""The request faults of S3. docs/faults/aws.md lists them.

The faults follow S3's API reference: its error codes, errors in a response with status 200, and pages with fewer keys
than `MaxKeys`. Failed keys of DeleteObjects are reported in aws-sdk-java's issue 1307.

- `partial` has no effect on an empty object, an error, or a page that cannot be shortened. `#NTH` counts such a
  request, but it is not a hit.
- A denied request gets no fault, except where the permission depends on the body or on a second resource: CreateBucket,
  DeleteObjects, PutObjectRetention, PutObjectLegalHold, the source of a copy, and the tag operations of S3 Control.
"""

from collections.abc import AsyncIterator, Sequence
from typing import ClassVar, cast

from msgspec.structs import replace

from cluster.pipeline.core import ClientRequest, Operation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import Execute, HttpFaultSupport
from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, DUPLICATE, ERROR, ERROR_AFTER, PARTIAL, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.log_entry import Role
from cluster.pipeline.outcomes import OK
from net.http import BodyStream, HttpError, Response
from net.http.body import ConnectionDropped
from net.http.body_budget import BodyBudget
from net.http.outbound import close_body
from services.objects.api.s3.operation import ResourceLevel, S3Request
from services.objects.api.s3.operations import OPERATIONS
from services.objects.errors import ErrorCode, S3Error
from services.objects.notifications.configuration import SETTING, decode_rules
from services.objects.records import Versioning

DELAYED_BODY_BYTES_MAX = 64 << 20
"""The maximum size of a request body that `delay` holds in memory. A larger request gets no fault."""
DELAYED_BYTES_MAX = 256 << 20
"""The maximum total size of such bodies in one process."""

_EMBEDDED = "-200"
"""The suffix of the name of an error that is sent in the body of a response with status 200."""
_EMBEDDING_OPERATIONS = frozenset({"CopyObject", "CompleteMultipartUpload", "UploadPartCopy"})
_UPLOADS = frozenset({"PutObject", "PostObject", "UploadPart"})
_LISTINGS = frozenset({"ListObjects", "ListObjectsV2", "ListObjectVersions"})
_PARTIAL_OPERATIONS = _LISTINGS | {"DeleteObjects", "GetObject"}
_DELETIONS = frozenset({"DeleteObject", "DeleteObjects"})
_EVENTS = {
    "PutObject": "ObjectCreated:Put",
    "PostObject": "ObjectCreated:Post",
    "CopyObject": "ObjectCreated:Copy",
    "CompleteMultipartUpload": "ObjectCreated:CompleteMultipartUpload",
    "PutObjectTagging": "ObjectTagging:Put",
    "DeleteObjectTagging": "ObjectTagging:Delete",
    "PutObjectAcl": "ObjectAcl:Put",
}
"""The bucket event of each operation that has one, except for the deletions."""


class EmbeddedError(Exception):
    """An error that is sent in the body of a response with status 200."""

    def __init__(self, error: S3Error) -> None:
        super().__init__(error.code.value)
        self.error = error


class S3FaultSupport(HttpFaultSupport):
    """The faults of S3. The listings and DeleteObjects produce `partial` themselves."""

    roles: ClassVar = {"HeadObject": Role.PROBE}
    operations_without_resources = frozenset({"ListBuckets"})

    def __init__(self) -> None:
        self._delayed_bodies = BodyBudget(DELAYED_BYTES_MAX)
        levels = [(route.name, route.level) for route in OPERATIONS]
        self._object_operations = {name for name, level in levels if level is ResourceLevel.OBJECT}
        self._bucket_operations = {name for name, level in levels if level is ResourceLevel.BUCKET}
        self._bucket_operations -= {"DeleteObjects", "PostObject"}  # Their bodies name keys.

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        if operation.name in _PARTIAL_OPERATIONS:
            kinds |= {PARTIAL}
        if operation.name in _EVENTS or operation.name in _DELETIONS:
            kinds |= {DUPLICATE}
        return kinds

    def resource_error(self, operation: Operation, kind: FaultKind, resource: str) -> str:
        name = operation.name
        has_wildcard = any(character in resource for character in "*?[")
        if name in self._object_operations and "/" not in resource and not has_wildcard:
            return f"the resource of {name} is BUCKET/KEY; did you mean {resource}/*?"
        if name in self._bucket_operations and "/" in resource and "[" not in resource:
            return f"the resource of {name} is a bucket without a key; did you mean {resource.partition('/')[0]}?"
        return super().resource_error(operation, kind, resource)

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        codes = ["SlowDown", "InternalError", "ServiceUnavailable"] if kind == ERROR else ["InternalError"]
        if operation.name in _EMBEDDING_OPERATIONS:
            codes += [code + _EMBEDDED for code in codes]
        if kind == ERROR and operation.name in _UPLOADS:
            codes.append("RequestTimeout")
        return codes

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        return kind != DUPLICATE or _has_event(cast("S3Request", request))

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        call = cast("S3Request", request)
        if call.method == "OPTIONS":
            return False
        if call.outcome != OK and kind in (DROP_REQUEST, ERROR_AFTER, PARTIAL, DUPLICATE):
            return False  # The request had no effect, and no result to shorten.
        if kind == PARTIAL and call.operation.name == "GetObject":
            version = call.authorized_version
            return call.status != 304 and version is not None and version.size > 0
        if kind == PARTIAL and call.operation.name in _LISTINGS:
            # S3 returns an empty page only after it has skipped many deleted keys, which is rare in an existence check.
            return call.has_divisible_page and call.query.get("max-keys") != "1"
        if kind == DELAY and call.http.stream.received_bytes > DELAYED_BODY_BYTES_MAX:
            return False
        return super().is_worth_exploring(request, kind)

    def is_idempotent(self, request: ClientRequest) -> bool:
        """Returns False if a repetition creates another upload, version or delete marker."""
        call = cast("S3Request", request)
        name = request.operation.name
        if name == "CreateMultipartUpload":
            return False
        if call.known_bucket is None or call.known_bucket.versioning is not Versioning.ENABLED:
            return True
        if name in _DELETIONS:
            return all(has_version for _, has_version in _deleted_keys(call))
        return name not in ("PutObject", "PostObject", "CopyObject") or "if-none-match" in call.headers

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        error = S3Error(ErrorCode(fault.code.removesuffix(_EMBEDDED)))
        return EmbeddedError(error) if fault.code.endswith(_EMBEDDED) else error

    async def prepare(self, request: HttpRequest, fault: Fault) -> None:
        if fault.kind == DELAY:
            size = await self._buffer(request.http.stream)
            if size is None:
                fault.withdraw()
            else:
                cast("S3Request", request).delayed_body_bytes = size

    def release_body(self, call: S3Request) -> None:
        """Returns the memory of a delayed request to the budget, once the request has been executed."""
        self._delayed_bodies.release(call.delayed_body_bytes)

    async def _buffer(self, stream: BodyStream) -> int | None:
        """Receives the rest of a body, which stays readable. Returns the reserved bytes, or None if it is too large."""
        if (stream.length or 0) > DELAYED_BODY_BYTES_MAX:
            return None
        body = bytearray()
        reserved_bytes = 0
        is_complete = False
        try:
            while chunk := await stream.read(DELAYED_BODY_BYTES_MAX):
                body += chunk
                if len(body) > DELAYED_BODY_BYTES_MAX:
                    return None
                try:
                    self._delayed_bodies.reserve(reserved_bytes, len(chunk))
                except HttpError:
                    return None
                reserved_bytes = len(body)
            is_complete = True
            return reserved_bytes
        finally:
            stream.unread(bytes(body))
            if not is_complete:
                self._delayed_bodies.release(reserved_bytes)

    async def execute(self, request: HttpRequest, fault: Fault, execute: Execute) -> Response:
        call = cast("S3Request", request)

        async def mark_and_execute() -> Response:
            if fault.kind == DUPLICATE:
                await call.store.duplicate_events.mark(call.request_id)
            return await execute()

        response = await super().execute(request, fault, mark_and_execute)
        if call.operation.name == "GetObject":
            length = response.length or 0
            if isinstance(response.body, bytes):
                length = len(response.body)
            if response.status in (200, 206) and length:
                return replace(response, body=_cut(response.body, length // 2), length=length)
            fault.withdraw()
        elif call.operation.name == "DeleteObjects" and fault.kind == PARTIAL and not call.has_failed_by_fault:
            fault.withdraw()
        return response


async def _cut(body: bytes | AsyncIterator[bytes | memoryview], kept_bytes: int) -> AsyncIterator[bytes | memoryview]:
    """Yields the first bytes of a body, and then has the server close the connection."""
    try:
        if isinstance(body, bytes):
            yield body[:kept_bytes]
        else:
            async for chunk in body:
                yield chunk[:kept_bytes]
                kept_bytes -= len(chunk)
                if kept_bytes <= 0:
                    break
    finally:
        await close_body(body)
    raise ConnectionDropped


def _has_event(call: S3Request) -> bool:
    """Returns whether a notification rule of the bucket selects an event of a write."""
    bucket = call.known_bucket
    name = call.operation.name
    if bucket is None:
        return False
    rules = decode_rules(bucket.settings.get(SETTING))
    if not rules:
        return False
    if name not in _DELETIONS:
        return any(rule.matches(_EVENTS[name], call.key) for rule in rules)
    for key, has_version in _deleted_keys(call):
        adds_marker = not has_version and bucket.versioning is not Versioning.NEVER
        if name == "DeleteObject" and not adds_marker and call.authorized_version is None:
            return False  # The object does not exist, so nothing is deleted.
        event = "ObjectRemoved:DeleteMarkerCreated" if adds_marker else "ObjectRemoved:Delete"
        if any(rule.matches(event, key) for rule in rules):
            return True
    return False


def _deleted_keys(call: S3Request) -> list[tuple[str, bool]]:
    """Returns each key that a deletion names, and whether it also names a version."""
    if call.operation.name == "DeleteObject":
        return [(call.key, call.version_id is not None)]
    entries = () if call.decoded is None else call.decoded.find_all("Object")
    return [(entry.child_text("Key") or "", bool(entry.child_text("VersionId"))) for entry in entries]
