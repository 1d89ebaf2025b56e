"""Authenticates and authorizes the requests of an AWS API other than S3. Request bodies must be buffered."""

from hashlib import sha256
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from cluster.aws import sigv4
from cluster.aws.config import AwsSection
from cluster.aws.protocols import AwsError, AwsProtocol, error_response, parse_form, parse_query_request, query_response
from cluster.aws.signature_templates import PREFIX_CHARACTERS_MAX, SIGNATURE_CHARACTERS, find_template
from cluster.aws.sts import NAMESPACE, sts_result
from net.http import Request, Response
from net.s3.signature import canonical_query, canonical_request

if TYPE_CHECKING:
    from cluster.service import Process
    from cluster.users.access import Principal

_MISMATCH = "The request signature we calculated does not match the signature you provided."


class AwsCaller(NamedTuple):
    """The authenticated sender of a request."""

    name: str
    principal: "Principal | None" = None
    """The stored user, or None for the root key."""

    def allows(self, action: str, resource: str = "", kind: str = "") -> bool:
        """Returns whether the caller may perform `action` (`read`, `write` or `admin`) on a resource, or on all."""
        return self.principal is None or self.principal.allows(action, resource or None, kind)

    def require(self, action: str, resource: str = "", kind: str = "") -> None:
        """Raises AwsError unless the caller may perform `action` on a resource."""
        if self.principal is not None and not self.principal.authorize(action, resource or None, kind):
            raise self._denial(action)

    def reject_denial_within(self, action: str, prefix: str) -> None:
        """Raises AwsError if a denial applies to any resource whose name starts with `prefix`."""
        start = prefix.encode()
        if self.principal is not None and self.principal.denies(action, (start, start + b"\xff")):
            self.principal.audit_denial(f"{action} resources {prefix + '*'!r}")
            raise self._denial(action)

    def permitted_ranges(self, action: str) -> list[tuple[bytes, bytes]]:
        """Returns the ranges of names on which the caller may perform `action`. An empty end means no upper bound."""
        if self.principal is None:
            return [(b"", b"")]
        return [] if (policy := self.principal.policy) is None else policy.permitted_ranges(action)

    def _denial(self, action: str) -> AwsError:
        message = f"User {self.name} is not authorized to {action} this resource."
        return AwsError("AccessDeniedException", message, 403, query_code="AccessDenied")


ROOT = AwsCaller("root")


class AwsAuthenticator:
    """Verifies Signature Version 4 with the root key or a user's key. Any region and service name are accepted."""

    def __init__(self, process: "Process", section: AwsSection) -> None:
        self._clock = process.runtime.clock
        self._section = section
        self._access = process.users.access if process.users is not None else None
        self.has_users = self._access is not None
        self._is_open = not section.root_secret_key and process.tls is None and self._access is None

    def authenticate(self, request: Request) -> AwsCaller:
        """Returns the sender of a request. Raises AwsError."""
        if self._is_open:
            return ROOT
        try:
            return self._verify_with_template(request) or self._verify(request)
        except sigv4.SignatureError as error:
            if error.code == "SignatureDoesNotMatch":
                self._record_failure(request)
                raise AwsError("InvalidSignatureException", _MISMATCH, 403, query_code=error.code) from error
            if error.code == "RequestTimeTooSkewed":
                message = "Signature expired: the request time differs from the server time by more than 15 minutes."
                raise AwsError("InvalidSignatureException", message, 403, query_code="RequestExpired") from error
            raise AwsError("IncompleteSignatureException", error.message, query_code="IncompleteSignature") from error

    def serve_sts(self, request: Request, request_id: str) -> Response:
        """Authenticates a request for which `is_sts_request` is true, and returns its response."""
        try:
            caller, access = self.authenticate(request), self._access
            action, parameters = parse_query_request(request)
            principal = caller.principal or (access.root if access is not None else None)
            return query_response(action, sts_result(parameters, caller.name, access, principal), request_id, NAMESPACE)
        except AwsError as error:
            return error_response(error, AwsProtocol.QUERY, request_id, NAMESPACE)

    def _verify_with_template(self, request: Request) -> AwsCaller | None:
        """Returns the sender of a correctly signed request of the usual form, and None for any other request."""
        headers = request.headers.first_values
        if request.target != "/" or request.method != "POST" or len(headers) != len(request.headers.fields):
            return None
        authorization, time = headers.get("authorization", ""), headers.get("x-amz-date", "")
        if len(authorization) + len(time) > PREFIX_CHARACTERS_MAX:
            return None
        template = find_template(authorization[:-SIGNATURE_CHARACTERS], time)
        if template is None:
            return None
        found = self._lookup_key(template.access_key, headers.get("x-amz-security-token", ""))
        signature = authorization[-SIGNATURE_CHARACTERS:]
        if found is None or not template.matches(found[0], signature, headers, request.body, self._clock.wall_s()):
            return None
        return found[1]

    def _verify(self, request: Request) -> AwsCaller:
        headers: dict[str, str] = {}
        for name, value in request.headers:
            headers[name] = f"{headers[name]},{value}" if name in headers else value
        pairs, now_s = parse_form(request.query) if request.query else [], self._clock.wall_s()
        if "authorization" in headers:
            time, signed = sigv4.parse_header_signature(headers["authorization"], headers, now_s)
        elif "X-Amz-Signature" in (query := dict(pairs)):
            time, signed = sigv4.parse_query_signature(query, now_s)
        else:
            if self._access is not None:
                self._access.anonymous.audit_denial(headers.get("x-amz-target", request.path), request.peer)
            code = "MissingAuthenticationToken"
            raise AwsError(f"{code}Exception", "Request is missing Authentication Token", 403, query_code=code)
        # Some SDKs add unsigned `x-amz-*` headers. Only the one that selects the operation must be signed.
        sigv4.check_signed_headers(signed.signed_names, {"x-amz-target": ""} if "x-amz-target" in headers else {})
        secret, caller = self._find_key(
            signed.access_key,
            headers.get("x-amz-security-token") or dict(pairs).get("X-Amz-Security-Token", ""),
            request,
        )
        # Parameters may repeat. Unlike S3, these services encode the path a second time.
        encoded = sorted(canonical_query({name: value}).partition("=") for name, value in pairs)
        canonical = canonical_request(
            request.method,
            quote(request.target.partition("?")[0], safe="/~"),
            "&".join("".join(pair) for pair in encoded if pair[1]),
            headers,
            signed.signed_names,
            sha256(request.body).hexdigest(),
        )
        sigv4.verify_signature(secret, signed, time, canonical)
        return caller

    def _record_failure(self, request: Request) -> None:
        if self._access is not None:
            self._access.failure("", request.peer, "access key")

    def _lookup_key(self, key_id: str, session_token: str) -> tuple[str, AwsCaller] | None:
        if key_id == self._section.root_access_key and self._section.root_secret_key:
            return self._section.root_secret_key, ROOT
        if self._access is not None and (found := self._access.find_access_key(key_id, session_token)):
            return found[0], AwsCaller(found[1].name, found[1])
        return None

    def _find_key(self, key_id: str, session_token: str, request: Request) -> tuple[str, AwsCaller]:
        if (found := self._lookup_key(key_id, session_token)) is not None:
            return found
        self._record_failure(request)
        message = "The security token included in the request is invalid."
        raise AwsError("UnrecognizedClientException", message, 403, query_code="InvalidClientTokenId")
