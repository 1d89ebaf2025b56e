"""Authenticates the requests of an AWS API other than S3. Request bodies must be buffered."""

from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec

from cluster.aws import sigv4
from cluster.aws.config import AwsSection
from cluster.aws.protocols import AwsError, parse_form
from cluster.aws.request import AwsRequest
from cluster.aws.root_access import RootAccess, RootSession
from cluster.aws.signature_templates import PREFIX_CHARACTERS_MAX, SIGNATURE_CHARACTERS, find_template
from cluster.pipeline import DenialReason
from cluster.service.web_guard import describe_foreign_origin
from cluster.users.tokens import ROOT
from net.http import Request
from net.s3.signature import canonical_query, canonical_request

if TYPE_CHECKING:
    from cluster.service import Process
    from cluster.users.access import Principal

_MISMATCH = "The request signature we calculated does not match the signature you provided."


class _Key(msgspec.Struct, frozen=True):
    """A known access key."""

    secret: str
    principal: "Principal | None" = None
    """The key's owner in the user store."""
    root_session: RootSession | None = None
    """The key's session in a cluster without users."""


def root_access_of(process: "Process", root_secret: str, *, is_open: bool = False) -> RootAccess | None:
    """Returns root's further credentials, or None if the cluster has users or the service has no root key."""
    accepts_any = is_open or process.dev.any_credentials
    if process.users is not None or not (root_secret or accepts_any):
        return None
    return RootAccess(root_secret, process.runtime.clock, accepts_any_credentials=accepts_any)


class AwsAuthenticator:
    """Verifies Signature Version 4 with the root key or a user's key. Any region and service name are accepted."""

    def __init__(self, process: "Process", section: AwsSection) -> None:
        self._clock = process.runtime.clock
        self._offset = process.clock_offset
        self._section = section
        self._access = process.users.access if process.users is not None else None
        is_open = not section.root_secret_key and process.tls is None
        self._guard = process.dev.web_guard()
        self.root_access = root_access_of(process, section.root_secret_key, is_open=is_open)

    def authenticate(self, request: AwsRequest) -> None:
        """Sets the user of a request, and its principal unless it acts as root. Raises AwsError."""
        if self._guard is not None:
            origin = self._guard.foreign_origin(request.http)
            if origin is not None:
                message = describe_foreign_origin(origin)
                request.deny(message)
                raise AwsError("AccessDeniedException", message, 403, query_code="AccessDenied")
        root = self.root_access
        try:
            if root is not None and root.accepts_any_credentials:
                request.root_session = self._accept_unverified(root, request.http)
                principal = None
            else:
                key = self._verify_with_template(request.http)
                if key is None:
                    key = self._verify(request)
                request.root_session = key.root_session
                principal = key.principal
        except sigv4.SignatureError as error:
            request.denial = DenialReason.INVALID_CREDENTIALS.value
            if error.code == "SignatureDoesNotMatch":
                self._record_failure(request)
            raise self._to_aws_error(error) from error
        request.principal = principal
        request.user = ROOT if principal is None else principal.name

    def _to_aws_error(self, error: sigv4.SignatureError) -> AwsError:
        if error.code == "SignatureDoesNotMatch":
            return AwsError("InvalidSignatureException", _MISMATCH, 403, query_code=error.code)
        if error.code == "RequestTimeTooSkewed":
            request_s = sigv4.parse_amz_date(error.details["RequestTime"]) or 0
            problem = "Signature not yet current" if request_s > self._clock.wall_s() else "Signature expired"
            message = f"{problem}: the request time differs from the server time by more than 15 minutes."
            return AwsError("InvalidSignatureException", message, 403, query_code="RequestExpired")
        return AwsError("IncompleteSignatureException", error.message, query_code="IncompleteSignature")

    def allows_any_origin(self) -> bool:
        """Returns whether any web page may use the API, because it needs a secret key. Development mode has a guard."""
        if self._guard is not None:
            return False
        return self.root_access is None or not self.root_access.accepts_any_credentials

    def _accept_unverified(self, root: RootAccess, request: Request) -> RootSession | None:
        """Accepts any request, signed or not, except an expired presigned URL. Returns its session, if it has one."""
        if request.query:
            query = dict(parse_form(request.query))
            if "X-Amz-Expires" in query:
                now_s = sigv4.signer_now_s({}, query, self._clock.wall_s(), self._offset.offset_s)
                sigv4.check_query_expiry(query, now_s)
        token = request.headers.get("x-amz-security-token")
        if not token:
            return None
        return root.find_unverified_session(request.headers.get("authorization", ""), token)

    def _verify_with_template(self, request: Request) -> _Key | None:
        """Returns the key of a correctly signed request of the usual form, and None for any other request."""
        headers = request.headers.first_values
        if request.target != "/" or request.method != "POST":
            return None
        has_repeated_headers = len(headers) != len(request.headers.fields)
        if has_repeated_headers:
            return None
        authorization = headers.get("authorization", "")
        time = headers.get("x-amz-date", "")
        if len(authorization) + len(time) > PREFIX_CHARACTERS_MAX:
            return None
        template = find_template(authorization[:-SIGNATURE_CHARACTERS], time)
        if template is None:
            return None
        key = self._lookup_key(template.access_key, headers.get("x-amz-security-token", ""))
        signature = authorization[-SIGNATURE_CHARACTERS:]
        if key is None or not template.matches(key.secret, signature, headers, request.body, self._clock.wall_s()):
            return None
        return key

    def _verify(self, request: AwsRequest) -> _Key:
        """Verifies a signature of any form, and returns its key. Raises SignatureError and AwsError."""
        http = request.http
        headers: dict[str, str] = {}
        for name, value in http.headers:
            headers[name] = f"{headers[name]},{value}" if name in headers else value
        pairs = parse_form(http.query) if http.query else []
        query = dict(pairs)
        now_s = sigv4.signer_now_s(headers, query, self._clock.wall_s(), self._offset.offset_s)
        if "authorization" in headers:
            # Unlike S3, these services report an outdated request before they parse its credential.
            sent_s = sigv4.parse_amz_date(headers.get("x-amz-date", ""))
            if sent_s is not None:
                sigv4.check_skew(headers["x-amz-date"], sent_s, now_s)
            time, signed = sigv4.parse_header_signature(headers["authorization"], headers, now_s)
        elif "X-Amz-Signature" in query:
            time, signed = sigv4.parse_query_signature(query, now_s)
        else:
            request.deny(f"{request.operation.span_name} needs a signature")
            code = "MissingAuthenticationToken"
            raise AwsError(f"{code}Exception", "Request is missing Authentication Token", 403, query_code=code)
        # Some SDKs add unsigned `x-amz-*` headers. Only the one that selects the operation must be signed.
        must_be_signed = {"x-amz-target": ""} if "x-amz-target" in headers else {}
        sigv4.check_signed_headers(signed.signed_names, must_be_signed)
        session_token = headers.get("x-amz-security-token") or query.get("X-Amz-Security-Token", "")
        key = self._find_key(signed.access_key, session_token, request)
        # Parameters may repeat. Unlike S3, these services encode the path a second time.
        encoded = sorted(canonical_query({name: value}).partition("=") for name, value in pairs)
        sorted_query = "&".join(f"{name}={value}" for name, separator, value in encoded if separator)
        path, _, _ = http.target.partition("?")
        canonical = partial(
            canonical_request,
            http.method,
            quote(path, safe="/~"),
            sorted_query,
            signed_names=signed.signed_names,
            payload=sha256(http.body).hexdigest(),
        )
        try:
            sigv4.verify_signature(key.secret, signed, time, canonical(headers))
        except sigv4.SignatureError:
            # Some clients, such as aiodynamo, sign the host without its port, which AWS's own endpoints do not have.
            host, _, port = headers.get("host", "").rpartition(":")
            if not (host and port.isdigit()):
                raise
            sigv4.verify_signature(key.secret, signed, time, canonical(headers | {"host": host}))
        return key

    def _record_failure(self, request: AwsRequest) -> None:
        request.denial = DenialReason.INVALID_CREDENTIALS.value
        if self._access is not None:
            self._access.failure("", request.connection, "access key")

    def _lookup_key(self, key_id: str, session_token: str) -> _Key | None:
        if key_id == self._section.root_access_key and self._section.root_secret_key:
            return _Key(self._section.root_secret_key)
        if self._access is not None:
            user_key = self._access.find_access_key(key_id, session_token)
            if user_key is None:
                return None
            secret, principal = user_key
            return _Key(secret, principal)
        if self.root_access is None:
            return None
        session = self.root_access.find_session(key_id, session_token)
        if session is None:
            return None
        return _Key(session.secret, root_session=session)

    def _find_key(self, key_id: str, session_token: str, request: AwsRequest) -> _Key:
        if (key := self._lookup_key(key_id, session_token)) is not None:
            return key
        self._record_failure(request)
        message = "The security token included in the request is invalid."
        raise AwsError("UnrecognizedClientException", message, 403, query_code="InvalidClientTokenId")
