"""Parses and verifies Signature Version 4, in the Authorization header or in a presigned URL. No clock and no I/O."""

import re
from calendar import timegm
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import NamedTuple

from net.http.writer import http_date
from net.s3.signature import (
    ALGORITHM,
    CredentialScope,
    sign,
    signature_mismatch_details,
    signatures_equal,
    signing_key,
    string_to_sign,
)
from structures.memoize import memoize

SKEW_S_MAX = 15 * 60
EXPIRES_S_MAX = 7 * 24 * 3600
_EXPIRES_CHARACTERS_MAX = 18
_TIME = re.compile(r"(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z", re.ASCII)
QUERY_PARAMETERS = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Signature",
    "X-Amz-Date",
    "X-Amz-SignedHeaders",
    "X-Amz-Expires",
)
_CREDENTIAL_EXPECTED = 'the Credential is mal-formed; expecting "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request".'
_DATE_EXPECTED = "AWS authentication requires a valid Date or x-amz-date header"
_OTHER_MECHANISM = "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."


class Signature(NamedTuple):
    """The signature parameters sent by the client."""

    access_key: str
    scope: CredentialScope
    signed_names: str
    """The names of the signed headers, separated by `;`."""
    signature: str


class SignatureError(Exception):
    """A request's signature is malformed, expired or wrong. `code` and `details` are those of S3's error response."""

    def __init__(self, code: str, message: str = "", **details: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.details = details


def verify_signature(secret: str, signed: Signature, time: str, request: str) -> bytes:
    """Verifies the signature of the canonical `request` and returns the signing key. Raises SignatureError."""
    key = signing_key(secret, signed.scope)
    text = string_to_sign(latin1_to_utf8(request), time, signed.scope)
    if not signatures_equal(sign(key, text), signed.signature):
        details = signature_mismatch_details(signed.access_key, text, signed.signature, request)
        raise SignatureError("SignatureDoesNotMatch", **details)
    return key


def latin1_to_utf8(text: str) -> str:
    """Reinterprets Latin-1 header text as UTF-8, which most clients use to sign and send non-ASCII characters."""
    if not text.isascii():
        with suppress(UnicodeError):
            return text.encode("latin-1").decode()
    return text


def parse_header_signature(authorization: str, headers: Mapping[str, str], now_s: float) -> tuple[str, Signature]:
    """Returns the request time and the signature in the Authorization header. Raises SignatureError."""
    signed = parse_authorization(authorization)
    time = headers.get("x-amz-date") or headers.get("date") or ""
    sent_s: float | None = parse_amz_date(time)
    if sent_s is None:
        sent_s = parse_http_date_s(time)
        time = f"{datetime.fromtimestamp(sent_s, UTC):%Y%m%dT%H%M%SZ}"
    check_skew(time, sent_s, now_s)
    if time[:8] != signed.scope.date:
        raise _malformed_header_error(
            f'Invalid credential date "{signed.scope.date}". This date is not the same as X-Amz-Date.'
        )
    return time, signed


def parse_http_date_s(date: str) -> float:
    """Parses an HTTP date into Unix seconds. Raises SignatureError (AccessDenied)."""
    try:
        parsed = parsedate_to_datetime(date)
        return (parsed.astimezone(UTC) if parsed.tzinfo else parsed.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError) as error:
        raise SignatureError("AccessDenied", _DATE_EXPECTED) from error


def signer_now_s(headers: Mapping[str, str], query: Mapping[str, str], now_s: float, offset_s: float) -> float:
    """Returns the current time on the clock that a request was signed with.

    After `orrery clock advance`, that is the real time `now_s`, or the cluster's time, which is `offset_s` later.
    """
    if not offset_s:
        return now_s
    time = query.get("X-Amz-Date", "")
    if "authorization" in headers:
        time = headers.get("x-amz-date") or headers.get("date") or ""
    try:
        sent_s = parse_amz_date(time) or parse_http_date_s(time)
    except SignatureError:
        return now_s  # The verification reports the invalid time.
    is_ahead = sent_s - now_s > SKEW_S_MAX
    return now_s + offset_s if is_ahead else now_s


def check_skew(time: str, sent_s: float, now_s: float) -> None:
    """Raises SignatureError if the request time is too far from the server's clock."""
    if abs(now_s - sent_s) > SKEW_S_MAX:
        raise SignatureError(
            "RequestTimeTooSkewed",
            RequestTime=time,
            ServerTime=http_date(now_s),
            MaxAllowedSkewMilliseconds=str(SKEW_S_MAX * 1000),
        )


def parse_query_signature(query: Mapping[str, str], now_s: float) -> tuple[str, Signature]:
    """Returns the request time and the signature of a presigned URL. Raises SignatureError."""
    algorithm, credential, signature, time, signed_names, expires = map(query.get, QUERY_PARAMETERS)
    if not (algorithm and credential and signature and time and signed_names and expires):
        raise _query_parameter_error(
            "Query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, X-Amz-Signature,"
            " X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters."
        )
    if algorithm != ALGORITHM:
        raise _query_parameter_error(f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    parsed = parse_credential(credential)
    if parsed is None:
        raise _query_parameter_error(f"Error parsing the X-Amz-Credential parameter; {_CREDENTIAL_EXPECTED}")
    access_key, scope = parsed
    sent_s = parse_amz_date(time)
    if sent_s is None:
        raise _query_parameter_error("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    if time[:8] != scope.date:
        raise _query_parameter_error(
            f'Invalid credential date "{scope.date}". This date is not the same as X-Amz-Date: "{time}".'
        )
    is_number = expires.isascii() and expires.removeprefix("-").isdigit()
    if not is_number or len(expires) > _EXPIRES_CHARACTERS_MAX:
        raise _query_parameter_error("X-Amz-Expires should be a number")
    lifetime_s = int(expires)
    if lifetime_s < 0:
        raise _query_parameter_error("X-Amz-Expires must be non-negative")
    if lifetime_s > EXPIRES_S_MAX:
        raise SignatureError(
            "AccessDenied",
            "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be less than"
            f" {EXPIRES_S_MAX} seconds",
        )
    if sent_s - SKEW_S_MAX > now_s:
        raise SignatureError("AccessDenied", "Request is not yet valid")
    expires_s = sent_s + lifetime_s
    if expires_s < now_s:
        details = {"X-Amz-Expires": expires, "Expires": http_date(expires_s), "ServerTime": http_date(now_s)}
        raise SignatureError("AccessDenied", "Request has expired", **details)
    return time, Signature(access_key, scope, signed_names, signature)


def check_query_expiry(query: Mapping[str, str], now_s: float) -> None:
    """Raises SignatureError if a presigned URL is malformed or has expired. The signer's clock may be ahead."""
    sent_s = parse_amz_date(query.get("X-Amz-Date", "")) or 0
    parse_query_signature(query, max(now_s, sent_s))


@memoize(1024)
def parse_credential(credential: str) -> tuple[str, CredentialScope] | None:
    """Parses `KEY/DATE/REGION/SERVICE/aws4_request`, or returns None. The key may contain slashes."""
    parts = credential.rsplit("/", 4)
    if len(parts) != 5 or not all(parts):
        return None
    access_key, date, region, service, terminator = parts
    if terminator != "aws4_request" or not re.fullmatch(r"[0-9]{8}", date):
        return None
    return access_key, CredentialScope(date, region, service)


def parse_authorization(authorization: str) -> Signature:
    """Parses the Authorization header. Raises SignatureError (AuthorizationHeaderMalformed, InvalidRequest)."""
    head, separator, signature = authorization.rpartition("Signature=")
    if not separator or "," in signature:
        # No known client puts the signature first.
        _parse_authorization_prefix(authorization)
        raise _malformed_header_error("it must end with a Signature.")
    return Signature(*_parse_authorization_prefix(head), signature.strip())


@memoize(1024)
def _parse_authorization_prefix(head: str) -> tuple[str, CredentialScope, str]:
    """Parses the header up to the signature. Cached, because this part changes only daily."""
    algorithm, _, rest = head.partition(" ")
    if algorithm != ALGORITHM:
        if algorithm in ("Bearer", "Basic") or algorithm.startswith("AWS4-"):
            raise SignatureError("InvalidRequest", _OTHER_MECHANISM)
        raise SignatureError("InvalidArgument", "Unsupported Authorization Type", ArgumentName="Authorization")
    fields = {}
    for field in rest.split(","):
        name, _, value = field.strip().partition("=")
        fields[name] = value
    credential = fields.get("Credential")
    signed_names = fields.get("SignedHeaders")
    if not credential or not signed_names:
        raise _malformed_header_error("it must have a Credential and SignedHeaders.")
    parsed = parse_credential(credential)
    if parsed is None:
        raise _malformed_header_error(_CREDENTIAL_EXPECTED)
    access_key, scope = parsed
    return access_key, scope, signed_names


def check_signed_headers(signed_names: str, headers: Mapping[str, str]) -> None:
    """Requires `host` and `x-amz-*` headers to be signed, so that users of a presigned URL cannot add any."""
    names = _split_signed_headers(signed_names)
    missing = [name for name in headers if name.startswith("x-amz-") and name not in names]
    if "host" not in names:
        missing.append("host")
    # The signature always covers this header's value.
    if missing and missing != ["x-amz-content-sha256"]:
        raise SignatureError(
            "AccessDenied",
            "There were headers present in the request which were not signed",
            HeadersNotSigned=", ".join(missing),
        )


@memoize(1024)
def _split_signed_headers(signed_names: str) -> frozenset[str]:
    return frozenset(signed_names.split(";"))


@memoize(1024)
def parse_amz_date(time: str) -> int | None:
    """Parses `YYYYMMDDTHHMMSSZ` into Unix seconds, or returns None."""
    match = _TIME.fullmatch(time)
    if match is None:
        return None
    year, month, day, hour, minute, second = map(int, match.groups())
    is_valid_date = year > 0 and 1 <= month <= 12 and 1 <= day <= 31
    is_valid_time = hour < 24 and minute < 60 and second < 61
    if not (is_valid_date and is_valid_time):
        return None
    return timegm((year, month, day, hour, minute, second))


def _malformed_header_error(what: str) -> SignatureError:
    return SignatureError("AuthorizationHeaderMalformed", f"The authorization header is malformed; {what}")


def _query_parameter_error(message: str) -> SignatureError:
    return SignatureError("AuthorizationQueryParametersError", message)
