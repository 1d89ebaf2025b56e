"""Authenticates requests by the signature in the Authorization header or in a presigned URL."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

from cluster.aws.apis import OWNERS, S3, SCHEDULER, STS
from cluster.aws.root_access import RootAccess, RootSession
from cluster.aws.sigv4 import (
    QUERY_PARAMETERS,
    SignatureError,
    check_query_expiry,
    check_signed_headers,
    check_skew,
    latin1_to_utf8,
    parse_authorization,
    parse_header_signature,
    parse_http_date_s,
    parse_query_signature,
    verify_signature,
)
from net.http.writer import http_date
from net.s3.signature import (
    UNSIGNED_PAYLOAD,
    ChunkSignatureVerifier,
    CredentialScope,
    canonical_query,
    canonical_request,
    signature_mismatch_details,
    signatures_equal,
)
from services.objects.access.root import ROOT
from services.objects.access.shared_users import SharedUsers
from services.objects.api.s3 import signature_v2
from services.objects.api.s3.payload import DECLARED_CHECKSUM, check_content_sha256, is_checksum_header
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.cluster import GetAccessKey
from services.objects.metadata.interface import Metadata
from services.objects.records import AccessKey, User

SESSION_TOKEN = "x-amz-security-token"  # noqa: S105 - a header name
_KeyFinder = Callable[[str], Awaitable[tuple[AccessKey, User]]]
_SIGNATURE_PARAMETERS = frozenset([*QUERY_PARAMETERS, "X-Amz-Security-Token", "X-Amz-Content-Sha256"])
_OTHER_APIS = frozenset({*OWNERS, STS}) - {S3}
_CONTENT_HEADERS = frozenset(["content-md5", "content-type"])
_EXPIRES_DIGITS_MAX = 18


class AuthenticatedUser(NamedTuple):
    """The authenticated sender of a request."""

    user: User
    signer: ChunkSignatureVerifier | None
    """The verifier of the body's chunk signatures, or None if the request cannot have any."""
    key_id: str = ""
    """The ID of the access key, or empty if the signature was accepted without verification."""


class RootSessionUser(User, frozen=True, kw_only=True):
    """Root, as the sender of a request that is signed with session credentials. It is never stored."""

    session: RootSession


class _AnyChunkSignature(ChunkSignatureVerifier):
    """Accepts every chunk signature."""

    def verify_next(self, signature: str, payload_sha256: str, *, is_trailer: bool = False) -> bool:
        return True


_ANY_CHUNK_SIGNATURE = _AnyChunkSignature(b"", "", CredentialScope("", "", ""), "")


class SignedRequest(NamedTuple):
    """The parts of a request that a signature covers."""

    method: str
    path: str
    resource: str
    """The canonical path, prefixed with the bucket for virtual-hosted-style requests."""
    query: Mapping[str, str]
    headers: Mapping[str, str]
    repeated: tuple[tuple[str, str], ...] = ()
    """The further values of parameters that occur more than once."""
    raw_path: str = ""
    """The path as it was sent, which Signature Version 2 covers."""
    is_s3: bool = True
    """False for an action of IAM or STS."""


async def authenticate(
    metadata: Metadata,
    now_s: float,
    sent: SignedRequest,
    shared: SharedUsers | None = None,
    root: RootAccess | None = None,
) -> AuthenticatedUser | None:
    """Verifies the signature and returns the sender, or None for an unsigned request. Raises S3Error."""
    token = session_token_of(sent.headers, sent.query)
    try:
        if root is not None and root.accepts_any_credentials:
            sender = _accept_any(root, token, now_s, sent)
            if sender is not None:
                return sender
        find_key = partial(find_access_key, metadata, shared, token, root=root)
        return await _authenticate(find_key, now_s, sent)
    except SignatureError as error:
        raise S3Error(ErrorCode(error.code), error.message, **error.details) from error


def session_token_of(headers: Mapping[str, str], query: Mapping[str, str]) -> str:
    """Returns the session token in a request's headers or query, or an empty string."""
    return headers.get(SESSION_TOKEN) or query.get("X-Amz-Security-Token") or query.get(SESSION_TOKEN, "")


def _accept_any(root: RootAccess, token: str, now_s: float, request: SignedRequest) -> AuthenticatedUser | None:
    """Returns root for a request with any AWS signature, and None for one without. Presigned URLs still expire."""
    query = request.query
    if (authorization := request.headers.get("authorization")) is not None:
        if not authorization.startswith(("AWS ", "AWS4-")):
            return None
        if (payload := request.headers.get("x-amz-content-sha256")) is not None:
            check_content_sha256(payload)
        session = root.find_unverified_session(authorization, token) if token else None
        return AuthenticatedUser(ROOT if session is None else _session_user(session), _ANY_CHUNK_SIGNATURE)
    if "X-Amz-Algorithm" in query or "X-Amz-Signature" in query:
        check_query_expiry(query, now_s)
    elif "AWSAccessKeyId" in query:
        _parse_query_v2(query, now_s)
    else:
        return None
    return AuthenticatedUser(ROOT, None)


def _session_user(session: RootSession) -> RootSessionUser:
    return RootSessionUser(id=ROOT.id, name=ROOT.name, is_root=True, session=session)


async def _authenticate(find_key: _KeyFinder, now_s: float, request: SignedRequest) -> AuthenticatedUser | None:
    headers = request.headers
    query = request.query
    authorization = headers.get("authorization")
    payload = headers.get("x-amz-content-sha256")
    if authorization is not None:
        if authorization.startswith("AWS "):
            return await _authenticate_header_v2(find_key, now_s, request, authorization)
        time, signed = parse_header_signature(authorization, headers, now_s)
        if payload is None:
            raise S3Error(ErrorCode.INVALID_REQUEST, "Missing required header for this request: x-amz-content-sha256")
        check_content_sha256(payload)
    elif "X-Amz-Algorithm" in query or "X-Amz-Signature" in query:
        time, signed = parse_query_signature(query, now_s)
        payload = payload or query.get("X-Amz-Content-Sha256") or UNSIGNED_PAYLOAD
    elif "AWSAccessKeyId" in query:
        return await _authenticate_query_v2(find_key, now_s, request)
    else:
        return None
    check_signed_headers(signed.signed_names, headers)
    access_key, user = await find_key(signed.access_key)
    parameters = canonical_query(query, request.repeated)
    canonical = canonical_request(request.method, request.path, parameters, headers, signed.signed_names, payload)
    key = verify_signature(access_key.secret, signed, time, canonical)
    # Whoever receives another API's request, such as an identity token, must not be able to replay it against S3.
    api = signed.scope.service
    if api in _OTHER_APIS and request.is_s3:
        is_presigned = not authorization
        may_be_replayed = is_presigned or "Action" in query or api in (STS, "iam", SCHEDULER)
        if may_be_replayed:
            raise S3Error(ErrorCode.ACCESS_DENIED, f"The request is signed for {api}, not for s3.")
    if authorization is None:
        return AuthenticatedUser(user, None, access_key.id)
    signer = ChunkSignatureVerifier(key, time, signed.scope, signed.signature, signed.access_key, canonical)
    return AuthenticatedUser(user, signer, access_key.id)


async def find_access_key(
    metadata: Metadata, shared: SharedUsers | None, session_token: str, key_id: str, root: RootAccess | None = None
) -> tuple[AccessKey, User]:
    """Returns an access key and its user. Raises S3Error (InvalidAccessKeyId)."""
    if session_token and root is not None:
        session = root.find_session(key_id, session_token)
        if session is not None:
            return AccessKey(id=key_id, secret=session.secret, user=ROOT.id, created_ms=0), _session_user(session)
    key_and_user = None
    if shared is not None:
        key_and_user = shared.find_access_key(key_id, session_token)
    if key_and_user is None:
        key_and_user = await metadata.query(GetAccessKey(id=key_id), fresh=False)
    if key_and_user is None:  # The local replica may not have a new key yet.
        key_and_user = await metadata.query(GetAccessKey(id=key_id))
    if key_and_user is None:
        raise S3Error(ErrorCode.INVALID_ACCESS_KEY_ID, AWSAccessKeyId=key_id)
    return key_and_user


async def _authenticate_header_v2(
    find_key: _KeyFinder, now_s: float, request: SignedRequest, authorization: str
) -> AuthenticatedUser:
    access_key, _, signature = authorization.removeprefix("AWS ").strip().rpartition(":")
    headers = request.headers
    time = headers.get("x-amz-date") or headers.get("date") or ""
    check_skew(time, parse_http_date_s(time), now_s)
    signed_date = "" if "x-amz-date" in headers else time
    return await _verify_v2(find_key, request, access_key, signature, signed_date)


async def _authenticate_query_v2(find_key: _KeyFinder, now_s: float, request: SignedRequest) -> AuthenticatedUser:
    access_key, signature, expires = _parse_query_v2(request.query, now_s)
    return await _verify_v2(find_key, request, access_key, signature, expires)


def _parse_query_v2(query: Mapping[str, str], now_s: float) -> tuple[str, str, str]:
    """Returns the access key, signature and expiry of a presigned URL. Raises S3Error if it has expired."""
    access_key = query["AWSAccessKeyId"]
    signature = query.get("Signature")
    expires = query.get("Expires", "")
    is_expiry_valid = expires.isascii() and expires.isdigit() and len(expires) <= _EXPIRES_DIGITS_MAX
    if not signature or not is_expiry_valid:
        raise S3Error(
            ErrorCode.ACCESS_DENIED,
            "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
        )
    if int(expires) < now_s:
        details = {"Expires": http_date(min(int(expires), now_s)), "ServerTime": http_date(now_s)}
        raise S3Error(ErrorCode.ACCESS_DENIED, "Request has expired", **details)
    return access_key, signature, expires


async def _verify_v2(
    find_key: _KeyFinder, request: SignedRequest, access_key: str, signature: str, date: str
) -> AuthenticatedUser:
    key, user = await find_key(access_key)
    headers = {**headers_in_query(request.query), **request.headers}

    resources = [request.resource]
    # For a bucket, boto3 signs a path with a trailing slash but sends it without one.
    if request.resource.count("/") == 1:
        resources.append(f"{request.resource}/")
    if request.raw_path not in ("", request.path):
        bucket_prefix = request.resource.removesuffix(request.path)
        resources.append(bucket_prefix + request.raw_path)
    texts = [
        latin1_to_utf8(signature_v2.string_to_sign(request.method, resource, request.query, headers, date))
        for resource in resources
    ]
    if not any(signatures_equal(signature_v2.sign(key.secret, text), signature) for text in texts):
        raise S3Error(ErrorCode.SIGNATURE_DOES_NOT_MATCH, **signature_mismatch_details(access_key, texts[0], signature))
    return AuthenticatedUser(user, None, key.id)


def headers_in_query(query: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers that a presigned URL carries as query parameters."""
    named = {name.lower(): value for name, value in query.items() if name not in _SIGNATURE_PARAMETERS}
    return {name: value for name, value in named.items() if name.startswith("x-amz-") or name in _CONTENT_HEADERS}


def signing_name(query: Mapping[str, str], headers: Mapping[str, str]) -> str:
    """Returns the service name in the signature of Version 4 that `authenticate` verifies, or an empty string."""
    if (authorization := headers.get("authorization")) is None:
        credential = query.get("X-Amz-Credential", "") if "X-Amz-Signature" in query else ""
        without_terminator = credential.rpartition("/")[0]  # KEY/DATE/REGION/SERVICE
        return without_terminator.rpartition("/")[2]
    try:
        return parse_authorization(authorization).scope.service
    except SignatureError:
        return ""


def headers_from_presigned_query(query: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers in the query, except body checksums: the AWS SDK for JavaScript presigns the checksum of an
    empty body because it does not know the upload.
    """
    if query.keys() <= _SIGNATURE_PARAMETERS:
        return {}
    return {
        name: value.encode().decode("latin-1")
        for name, value in headers_in_query(query).items()
        if name != DECLARED_CHECKSUM and not is_checksum_header(name)
    }
