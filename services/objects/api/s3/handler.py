"""The S3 handler. It has its own signature verification and policy evaluation. Resources are BUCKET and BUCKET/KEY."""

import asyncio
import dataclasses
import re
from collections.abc import Awaitable
from contextlib import suppress

from msgspec.structs import replace

from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, find_query_action
from cluster.aws.sigv4 import SignatureError, signer_now_s
from cluster.aws.sts import is_sts_request
from cluster.pipeline import DenialReason, Operation, Pipeline
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.faults.rule import DELAY
from cluster.pipeline.outcomes import FAILED
from net.http import HttpError, HttpLimits, Request, Response
from net.http.body import ConnectionDropped
from services.objects.access.shared_users import SharedUser
from services.objects.api.s3 import users
from services.objects.api.s3.address import is_control_target, parse_control_target, parse_target, possible_buckets
from services.objects.api.s3.authentication import (
    SESSION_TOKEN,
    AuthenticatedUser,
    RootSessionUser,
    SignedRequest,
    authenticate,
    find_access_key,
    headers_from_presigned_query,
    session_token_of,
)
from services.objects.api.s3.content import UPLOAD_BYTES_MAX
from services.objects.api.s3.control import ACCOUNT_HEADER
from services.objects.api.s3.copying import parse_source
from services.objects.api.s3.faults import EmbeddedError, S3FaultSupport
from services.objects.api.s3.foreign_origins import check_origin, sandboxed
from services.objects.api.s3.minio_headers import with_minio_headers
from services.objects.api.s3.notifications import wait_for_events
from services.objects.api.s3.operation import (
    ENVELOPE,
    ObjectStore,
    ResourceLevel,
    S3Operation,
    S3Request,
    S3Response,
    resource_name,
    to_aws_error,
)
from services.objects.api.s3.operations import OPERATIONS, Router
from services.objects.api.s3.request_headers import check_headers
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import GetBucket
from services.objects.metadata.interface import query_local_first
from services.objects.metrics import S3Metrics
from services.objects.rules.cors import cors_headers

LIMITS = HttpLimits(
    # The aws-chunked encoding adds less than 1% to the maximum upload size.
    body_bytes_max=UPLOAD_BYTES_MAX + UPLOAD_BYTES_MAX // 100,
)
"""The limits of the HTTP server that serves the S3 API. Request bodies are streamed."""

_OTHER_SERVICE = re.compile(r"(?<!/iam)(?<!/s3)/aws4_request")
"""Matches the credential scope of a signature for a service other than IAM and S3."""

SPACE_CONSUMING_OPERATIONS = frozenset({
    "CopyObject", "CreateBucket", "CreateMultipartUpload", "PostObject", "PutObject", "UploadPart", "UploadPartCopy",
})  # fmt: skip
"""Operations that are rejected when the disk is full. Completing a multipart upload is still allowed."""
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
_COPY_SOURCE = "x-amz-copy-source"
_LOGIN_FAILURES = (ErrorCode.INVALID_ACCESS_KEY_ID, ErrorCode.SIGNATURE_DOES_NOT_MATCH)


class S3Handler(AwsHandler[S3Request, S3Operation]):
    """The `net.http` handler of the S3 port, which also serves IAM and STS."""

    envelope = ENVELOPE
    sts_envelope = dataclasses.replace(users.IAM_ENVELOPE, namespace=AwsHandler.sts_envelope.namespace)
    request_type = S3Request
    request_id_format = "########%08X"

    def __init__(self, pipeline: Pipeline, store: ObjectStore) -> None:
        super().__init__(pipeline.protocol("s3", "S3"), None, store.random)
        self._store = store
        self.root_access = store.root_access
        self._router = Router()
        self._faults = S3FaultSupport()
        self.protocol.fault_support = self._faults
        iam = pipeline.protocol("iam", "IAM")
        self._form_operations = dict(self.sts_operations)
        """The operations of IAM and STS, by action."""
        for name in (*users.ACTIONS, UNKNOWN):
            is_read = name.startswith(("Get", "List", UNKNOWN))
            self._form_operations[name] = iam.operation(name, is_write=not is_read)
        self.operations[users.MANAGE_USERS.name] = self._form_operations[UNKNOWN]
        for route in OPERATIONS:
            if route is not users.MANAGE_USERS:
                self.add_operation(route.name, route.name, is_write=route.method not in _SAFE_METHODS)
        self.metrics = S3Metrics()

    async def __call__(self, http: Request) -> Response:
        call = self.begin(http)
        try:
            response = await self.complete(call)
        except ConnectionDropped:
            self.metrics.received_bytes += call.http.stream.received_bytes
            raise
        if call.bucket and "origin" in call.headers:
            response = await _with_cors_headers(call, response)
        if self._store.web_guard is not None and call.key:
            response = sandboxed(response)
        self.metrics.received_bytes += call.http.stream.received_bytes
        if call.address is not None and call.method != "HEAD":
            if isinstance(response.body, bytes):
                self.metrics.sent_bytes += len(response.body)
            else:
                self.metrics.sent_bytes += response.length or 0
        return with_minio_headers(response) if self._store.follows_minio else response

    async def has_bucket(self, http: Request) -> bool:
        """Returns False if a request names no existing bucket. The request is neither counted nor logged."""
        call = self.begin(http)
        if not call.bucket:
            return False
        try:
            await call.find_bucket()
        except S3Error as error:
            return error.code is not ErrorCode.NO_SUCH_BUCKET
        return True

    async def has_operation(self, http: Request) -> bool:
        """Returns whether a request is for S3.

        Almost any path is valid in S3, so the bucket must exist, unless the request creates or looks for one.
        """
        call = self.begin(http)
        if call.route is users.MANAGE_USERS:
            return find_query_action(http) in self._form_operations and b"Version=" not in http.body
        if call.route is None or call.route.name == "PostObject" or find_query_action(http):
            return False
        if "authorization" in call.headers and "x-amz-content-sha256" not in call.headers:
            return False  # S3 requires this header, and most SDKs omit it for other APIs.
        if call.route.name in ("ListBuckets", "CreateBucket", "HeadBucket"):
            return "json" not in call.headers.get("content-type", "")
        return await self.has_bucket(http)

    def route(self, request: S3Request) -> str:
        request.store = self._store
        try:
            self._parse(request)
            request.route = self._find_route(request)
        except S3Error:
            return ""  # `authenticate` or `decode` raises it again, so that errors have S3's order.
        return request.route.name

    def _parse(self, call: S3Request) -> None:
        target = call.http.target
        host = call.http.headers.get("host") or ""
        # The substring test saves most requests the call of `is_control_target`.
        is_control_path = "/v2018" in target and is_control_target(target, host)
        if is_control_path and call.http.headers.get(ACCOUNT_HEADER):
            call.envelope = users.IAM_ENVELOPE  # S3 Control's errors have the format of the Query protocol.
            address = parse_control_target(target, host)
        else:
            address = parse_target(target, host, self._store.domains)
        try:
            call.parse(address)
            if address.bucket and address.canonical_path == "/" and users.is_signed_for_iam_or_sts(call):
                # A host such as `sts.DOMAIN` does not name a bucket.
                address = address._replace(bucket="", resource="/")
                call.parse(address)
        finally:
            if self.protocol.pipeline.is_active:
                call.add_resource(resource_name(address.bucket, address.key))

    def _find_route(self, call: S3Request) -> S3Operation:
        assert call.address is not None
        if call.address.is_control:
            level = ResourceLevel.CONTROL
        elif call.key:
            level = ResourceLevel.OBJECT
        elif call.bucket:
            level = ResourceLevel.BUCKET
        else:
            level = ResourceLevel.SERVICE
        if level is ResourceLevel.SERVICE and users.has_action_in_query(call):
            return users.MANAGE_USERS
        return self._router.find(call.method, level, call.address.query, has_source=_COPY_SOURCE in call.headers)

    async def authenticate(self, request: S3Request) -> None:
        if request.address is None:
            self._parse(request)
        assert request.address is not None
        if request.method == "OPTIONS":
            return  # A CORS preflight uses a URL signed for another method.
        if request.route is users.MANAGE_USERS and (request.http.target == "/" or users.has_action_in_query(request)):
            await users.add_body_digest(request)
            request.operation = self._form_operation(request, find_query_action(request.http))
            if request.operation is not self.unknown:
                request.envelope = users.IAM_ENVELOPE  # Also for a rejected signature.
        address = request.address
        signed = SignedRequest(
            request.method,
            address.canonical_path,
            address.resource,
            request.query,
            request.headers,
            address.repeated,
            request.path,
            is_s3=request.route is not users.MANAGE_USERS,
        )
        try:
            sender = await self._verify(signed)
        except S3Error as error:
            if error.code is not ErrorCode.SIGNATURE_DOES_NOT_MATCH or "+" not in request.path:
                raise
            sender = await self._authenticate_with_literal_plus(request, signed)
        if sender is not None:
            request.set_requester(sender.user)
            request.signer = sender.signer
            request.key_id = sender.key_id
            if "authorization" not in request.headers:  # The URL is presigned.
                query_headers = headers_from_presigned_query(request.query)
                if query_headers:
                    request.headers = query_headers | request.headers
                if _COPY_SOURCE in query_headers:
                    request.route = None  # `decode` routes the request again.
        if self._store.web_guard is not None:
            await check_origin(request, self._store.web_guard)

    async def _authenticate_with_literal_plus(self, call: S3Request, signed: SignedRequest) -> AuthenticatedUser | None:
        """Verifies the signature again with `+` in the path read as a plus sign, as clients of other stores sign it."""
        address = parse_target(call.path.replace("+", "%2B"), call.headers.get("host", ""), self._store.domains)
        call.key = address.key
        call.record_keys([call.key])
        signed = signed._replace(path=address.canonical_path, resource=address.resource)
        return await self._verify(signed)

    def _verify(self, signed: SignedRequest) -> Awaitable[AuthenticatedUser | None]:
        store = self._store
        now_s = signer_now_s(signed.headers, signed.query, store.clock.wall_s(), store.clock_offset.offset_s)
        return authenticate(store.metadata, now_s, signed, store.shared_users, store.root_access)

    async def decode(self, request: S3Request) -> S3Operation:
        if (route := request.route) is None:
            route = self._find_route(request)
            request.operation = self.operations[route.name]
        if route.has_source and self.protocol.pipeline.is_active:
            with suppress(S3Error):
                source_bucket, source_key, _ = parse_source(request)
                request.add_resource(resource_name(source_bucket, source_key))
        if request.method not in _SAFE_METHODS:
            check_headers(request.headers)
            if self._store.web_guard is not None:
                await _reject_ambiguous_host(request)
        if route.action:
            await request.authorize(route.action, request.bucket, request.key, request.version_id)
        if route.name in SPACE_CONSUMING_OPERATIONS:
            reason = self._store.disk_full_reason()
            if reason:
                raise S3Error(ErrorCode.INSUFFICIENT_STORAGE, reason)
        if route.decode is not None:
            request.decoded = await route.decode(request)
            if route is users.MANAGE_USERS:
                self._describe_form(request, request.decoded)
        if route.authorize is not None:
            await route.authorize(request)
        return route

    def _form_operation(self, call: S3Request, action: str) -> Operation:
        """Returns the operation of a request to `POST /`. A request for another AWS API counts as unknown to S3."""
        if (operation := self._form_operations.get(action)) is not None:
            return operation
        if is_sts_request(call.http):
            return self.sts_operations[UNKNOWN]
        is_other_api = "x-amz-target" in call.headers or _OTHER_SERVICE.search(call.headers.get("authorization", ""))
        return self.unknown if is_other_api else self._form_operations[UNKNOWN]

    def _describe_form(self, call: S3Request, form: dict[str, str]) -> None:
        action = form.get("Action", "")
        call.operation = self._form_operation(call, action)
        if call.operation.name == UNKNOWN and not find_query_action(call.http):
            call.add_resource(action)  # The body was not buffered, so `describe_unknown` does not find it.
        if call.operation.protocol is self.sts_protocol:
            self.describe_sts(call, form)
        else:
            call.add_resource(form.get("UserName", ""))

    async def execute(self, request: S3Request, decoded: S3Operation) -> Response:
        requester = request.requester
        if request.operation.protocol is self.sts_protocol and requester is not None:
            principal = None
            if isinstance(requester, SharedUser):
                principal = requester.principal
            elif requester.is_root and self.access is not None:
                principal = self.access.root
            if principal is not None:
                request.user = principal.name
            if isinstance(requester, RootSessionUser):
                request.root_session = requester.session
            user = requester.id if principal is None else principal.name
            return self.execute_sts(request, request.decoded, user, principal)
        if request.fault is not None and request.fault.kind == DELAY:
            response = await self._respond_late(request, decoded)
        else:
            response = await decoded.respond(request)
        if request.awaits_events:
            await wait_for_events(request)
        response.headers.update(ENVELOPE.headers(request.request_id))
        return Response(response.status, response.body, "", tuple(response.headers.items()), response.length)

    async def _respond_late(self, call: S3Request, route: S3Operation) -> S3Response:
        """Executes a delayed request as if it had just arrived. Authorization also reads the requested version."""
        try:
            call.forget_lookups()
            if call.key_id:
                await self._identify_again(call)
            if route.action:
                await call.authorize(route.action, call.bucket, call.key, call.version_id)
            if route.authorize is not None:
                await route.authorize(call)
            return await route.respond(call)
        finally:
            self._faults.release_body(call)

    async def _identify_again(self, call: S3Request) -> None:
        """Looks up the requester again, so that its current grants apply. Raises S3Error for a revoked key."""
        store = self._store
        token = call.form_session_token
        if token is None:
            token = session_token_of(call.headers, call.query)
        _, user = await find_access_key(store.metadata, store.shared_users, token, call.key_id, store.root_access)
        call.set_requester(user)

    def fail(self, request: S3Request, error: Exception | asyncio.CancelledError) -> Response:
        if not isinstance(error, EmbeddedError):
            try:
                return super().fail(request, error)
            finally:
                del error  # If it is raised again, its traceback references this frame.
        response = ENVELOPE.error_response(request.record_error(error.error), request.request_id)
        request.finish(FAILED, 200)
        return replace(response, status=200)

    def convert_error(self, request: S3Request, error: Exception) -> AwsError | None:
        if isinstance(error, S3Error):
            self._record_denial(request, error)
            if self._store.follows_minio and request.bucket:
                error = S3Error(error.code, error.message, **{"BucketName": request.bucket, **error.details})
            return to_aws_error(error)
        if isinstance(error, HttpError):  # The request body timed out or was malformed.
            code = ErrorCode.REQUEST_TIMEOUT if error.status == 408 else ErrorCode.INCOMPLETE_BODY
            return to_aws_error(S3Error(code, error.message))
        if isinstance(error, AwsError):
            request.envelope = users.IAM_ENVELOPE
        return super().convert_error(request, error)

    def render_error(self, request: S3Request, error: Exception) -> Response | None:
        response = super().render_error(request, error)
        # The message for a failed condition of a POST policy ends with the expected value, which may be a credential.
        before, field, _ = request.message.partition(f'"${SESSION_TOKEN}"')
        request.message = before + field
        is_head_in_bucket = request.http.method == "HEAD" and bool(request.bucket)
        if response is not None and response.status == 403 and is_head_in_bucket:
            # SDKs find a bucket's region with an anonymous HeadBucket.
            response = replace(response, headers=(*request.region_headers().items(), *response.headers))
        return response

    def render_internal_error(self, request: S3Request) -> Response:
        request.code = ErrorCode.INTERNAL_ERROR.value
        return ENVELOPE.error_response(to_aws_error(S3Error(ErrorCode.INTERNAL_ERROR)), request.request_id)

    def _record_denial(self, call: S3Request, error: S3Error) -> None:
        """Records a failed login or a denial, if the error is one."""
        code = error.code
        if code is ErrorCode.ACCESS_DENIED and not call.denial:
            call.deny(error.denial or f"{call.operation.name} {call.bucket}/{call.key}")
        elif (
            code in _LOGIN_FAILURES
            or isinstance(error.__cause__, SignatureError)
            or code is ErrorCode.REQUEST_TIME_TOO_SKEWED
        ):
            call.denial = DenialReason.INVALID_CREDENTIALS.value
            if code in _LOGIN_FAILURES and self.access is not None:
                self.access.failure("", call.connection, "access key")


async def _with_cors_headers(call: S3Request, response: Response) -> Response:
    """Adds the bucket's CORS headers to a response, which may be an error."""
    try:
        cors = cors_headers(await call.find_bucket(), call.method, call.headers)
    except S3Error:
        return response
    *headers, request_id, host_id = response.headers
    merged = dict(headers) | cors
    return replace(response, headers=(*merged.items(), request_id, host_id))


async def _reject_ambiguous_host(request: S3Request) -> None:
    """Raises S3Error if a write that was read as path style has a host that begins with an existing bucket.

    Only development mode does this. Elsewhere, a user could block `storage.example.com` by creating `storage`.
    """
    address = request.address
    if address is None or address.is_control or not address.bucket:
        return
    is_virtual_hosted = address.resource != address.canonical_path
    if is_virtual_hosted:
        return
    for name in possible_buckets(request.headers.get("host", ""), request.store.domains):
        try:
            await query_local_first(request.store.metadata, GetBucket(bucket=name))
        except S3Error as error:
            if error.code is not ErrorCode.NO_SUCH_BUCKET:
                raise
        else:
            advice = "Add the endpoint's host name to the setting objects.domains."
            raise S3Error(ErrorCode.INVALID_REQUEST, f"Both the host and the path may name the bucket. {advice}")
