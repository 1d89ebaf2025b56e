"""The S3 request pipeline: parsing, authentication, routing, authorization and execution."""

import logging

from net.http import HttpError, HttpLimits, Request, Response
from net.rpc.trace_context import current_trace
from net.tracing import set_operation_name
from services.objects.api.s3.address import parse_target
from services.objects.api.s3.authentication import (
    AuthenticatedUser,
    SignedRequest,
    authenticate,
    headers_from_presigned_query,
)
from services.objects.api.s3.content import UPLOAD_BYTES_MAX
from services.objects.api.s3.operation import ObjectStore, ResourceLevel, S3Request, S3Response, error_response
from services.objects.api.s3.operations import Router
from services.objects.api.s3.request_headers import check_headers
from services.objects.api.s3.users import add_iam_body_digest
from services.objects.errors import ErrorCode, S3Error
from services.objects.metrics import RequestCounters
from services.objects.rules.cors import cors_headers

LIMITS = HttpLimits(
    # The aws-chunked encoding adds less than 1% to the maximum upload size.
    body_bytes_max=UPLOAD_BYTES_MAX + UPLOAD_BYTES_MAX // 100,
    connections_max=4096,
)
"""The limits of the HTTP server that serves the S3 API. Request bodies are streamed."""

log = logging.getLogger(__name__)

SPACE_CONSUMING_OPERATIONS = frozenset({
    "CopyObject", "CreateBucket", "CreateMultipartUpload", "PostObject", "PutObject", "UploadPart", "UploadPartCopy",
})  # fmt: skip
"""Operations that are rejected when the disk is full. Completing a multipart upload is still allowed."""


class S3Handler:
    """The `net.http` handler for S3 requests."""

    def __init__(self, store: ObjectStore, counters: RequestCounters) -> None:
        self._store = store
        self.counters = counters
        self._router = Router()

    async def __call__(self, request: Request) -> Response:
        began_s = self._store.clock.monotonic_s()
        request_id = self._store.random.bytes(8).hex().upper()
        name = "Unknown"
        call = None
        try:
            request = await add_iam_body_digest(request)
            address = parse_target(request.target, request.headers.get("host") or "", self._store.domains)
            call = S3Request(self._store, request, address.bucket, address.key, address.query, request_id)
            if call.method != "OPTIONS":  # A CORS preflight uses a URL signed for another method.
                sent = SignedRequest(call.method, address.canonical_path, address.resource, call.query, call.headers)
                sender = await self._authenticate(call, sent)
                if sender is not None:
                    call.user, call.signer = sender
                    if "authorization" not in call.headers:
                        call.headers = headers_from_presigned_query(call.query) | call.headers
            level = ResourceLevel.OBJECT if call.key else ResourceLevel.BUCKET if call.bucket else ResourceLevel.SERVICE
            operation = self._router.find(
                call.method, level, address.query, has_source="x-amz-copy-source" in call.headers
            )
            name = operation.name
            if current_trace() is not None:
                set_operation_name(f"S3.{name}")
            if call.method not in ("GET", "HEAD", "OPTIONS"):
                check_headers(call.headers)
            if operation.action:
                await call.authorize(operation.action, call.bucket, call.key, call.version_id)
            if name in SPACE_CONSUMING_OPERATIONS and (reason := self._store.disk_full_reason()):
                raise S3Error(ErrorCode.INSUFFICIENT_STORAGE, reason)
            answer = await operation.respond(call)
        except S3Error as error:
            answer = error_response(error, request_id)
            if call is not None:
                self._audit(call, name, error.code)
        except HttpError as error:  # The request body timed out or was malformed.
            code = ErrorCode.REQUEST_TIMEOUT if error.status == 408 else ErrorCode.INCOMPLETE_BODY
            answer = error_response(S3Error(code, error.message), request_id)
        except ConnectionError:
            raise  # The client has disconnected.
        except Exception:
            log.exception("an operation failed", extra={"operation": name, "request_id": request_id})
            answer = error_response(S3Error(ErrorCode.INTERNAL_ERROR), request_id)
        if call is not None and call.bucket and "origin" in call.headers:
            answer.headers |= await _cors_response_headers(call)
        self.counters.record_response(name, answer.status, self._store.clock.monotonic_s() - began_s)
        self.counters.bytes_in += request.stream.received_bytes
        if call is not None and call.method != "HEAD":
            self.counters.bytes_out += len(answer.body) if isinstance(answer.body, bytes) else answer.length or 0
        return _to_http_response(answer, request_id)

    def _audit(self, call: S3Request, operation: str, code: ErrorCode) -> None:
        """Records a failed login or a denied request in the audit log of a cluster with users."""
        if (users := self._store.users) is None:
            return
        if code in (ErrorCode.INVALID_ACCESS_KEY_ID, ErrorCode.SIGNATURE_DOES_NOT_MATCH):
            users.access.failure("", call.request.peer, "access key")
        elif code is ErrorCode.ACCESS_DENIED:
            call.audit_denial(f"{operation} {call.bucket}/{call.key}")

    async def _authenticate(self, call: S3Request, sent: SignedRequest) -> AuthenticatedUser | None:
        """Returns the user who signed a request, or None if the request is unsigned. Raises S3Error."""
        metadata, now_s = self._store.metadata, self._store.clock.wall_s()
        try:
            return await authenticate(metadata, now_s, sent, self._store.shared_users)
        except S3Error as error:
            if error.code is not ErrorCode.SIGNATURE_DOES_NOT_MATCH or "+" not in call.resource:
                raise
        # Clients of other stores sign `+` in a path as a literal plus, whereas AWS treats it as a space.
        literal = call.resource.replace("+", "%2B")
        address = parse_target(literal, call.headers.get("host", ""), self._store.domains)
        call.key = address.key
        return await authenticate(
            metadata,
            now_s,
            sent._replace(path=address.canonical_path, resource=address.resource),
            self._store.shared_users,
        )


async def _cors_response_headers(call: S3Request) -> dict[str, str]:
    """Returns the CORS headers for the response, including error responses."""
    try:
        return cors_headers(await call.find_bucket(), call.method, call.headers)
    except S3Error:
        return {}


def _to_http_response(answer: S3Response, request_id: str) -> Response:
    headers = answer.headers
    headers["x-amz-request-id"] = headers["x-amz-id-2"] = request_id
    return Response(answer.status, answer.body, "", tuple(headers.items()), answer.length)
