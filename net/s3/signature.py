"""AWS Signature Version 4 for S3: canonical requests, signing keys and signatures. No clock and no I/O."""

import hmac
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple
from urllib.parse import quote

from structures.memoize import memoize

ALGORITHM = "AWS4-HMAC-SHA256"
EMPTY_SHA256 = sha256(b"").hexdigest()
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"


class CredentialScope(NamedTuple):
    """The date, region and service for which a Signature Version 4 signing key is valid."""

    date: str
    """The date as `YYYYMMDD`."""
    region: str
    service: str

    def __str__(self) -> str:
        return f"{self.date}/{self.region}/{self.service}/aws4_request"


class ChunkSignatureVerifier:
    """Verifies the chained signatures of a request's body chunks and trailer."""

    def __init__(
        self, key: bytes, time: str, scope: CredentialScope, signature: str, access_key: str = "", request: str = ""
    ) -> None:
        """Starts a chain from the seed `signature` and the canonical `request`. `time` is `YYYYMMDDTHHMMSSZ`."""
        self._access_key = access_key
        self._request = request
        self._text = ""
        self._key = key
        self._time = time
        self._scope = scope
        self.previous = signature

    def verify_next(self, signature: str, payload_sha256: str, *, is_trailer: bool = False) -> bool:
        """Returns whether the next chunk, or the trailer, has the correct signature."""
        if is_trailer:
            kind = "TRAILER"
            digests = payload_sha256
        else:
            kind = "PAYLOAD"
            # The digest of the chunk's headers comes first. Chunks never have any.
            digests = f"{EMPTY_SHA256}\n{payload_sha256}"
        self._text = f"{ALGORITHM}-{kind}\n{self._time}\n{self._scope}\n{self.previous}\n{digests}"
        self.previous = sign(self._key, self._text)
        return signatures_equal(self.previous, signature)

    def mismatch_details(self, signature: str) -> dict[str, str]:
        return signature_mismatch_details(self._access_key, self._text, signature, self._request)


def signature_mismatch_details(access_key: str, text: str, signature: str, request: str = "") -> dict[str, str]:
    """Returns the elements of S3's SignatureDoesNotMatch error, which show a client what the server signed."""
    details = {"AWSAccessKeyId": access_key, "StringToSign": text, "SignatureProvided": signature}
    details["StringToSignBytes"] = text.encode().hex(" ")
    if request:
        details |= {"CanonicalRequest": request, "CanonicalRequestBytes": request.encode().hex(" ")}
    return details


def signatures_equal(ours: str, theirs: str) -> bool:
    """Compares two signatures in constant time."""
    return hmac.compare_digest(ours.encode(), theirs.encode())


@memoize(4096)
def signing_key(secret: str, scope: CredentialScope) -> bytes:
    """Derives the signing key for a date, region and service."""
    key = f"AWS4{secret}".encode()
    for part in (*scope, "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def canonical_query(query: Mapping[str, str], repeated: Sequence[tuple[str, str]] = ()) -> str:
    """Returns the canonical query string: the sorted parameters of both arguments, without the signature."""
    if not query:
        return ""
    pairs = [(_uri_encode(name), _uri_encode(value)) for name, value in query.items() if name != "X-Amz-Signature"]
    if repeated:
        pairs += [(_uri_encode(name), _uri_encode(value)) for name, value in repeated]
    return "&".join(map("=".join, sorted(pairs)))


@lru_cache(maxsize=256)
def _uri_encode(text: str) -> str:
    # Cached: most strings occur in every presigned URL, and encoding them took longer than signing.
    return quote(text, safe="~")


def string_to_sign(canonical_request: str, time: str, scope: CredentialScope) -> str:
    """Builds the Signature Version 4 input from the time, the scope and the canonical request's hash."""
    return f"{ALGORITHM}\n{time}\n{scope}\n{sha256(canonical_request.encode()).hexdigest()}"


def canonical_request(
    method: str, path: str, query: str, headers: Mapping[str, str], signed_names: str, payload: str
) -> str:
    """Returns the canonical request. `signed_names` lists the signed headers, separated by `;`."""
    lines = []
    for name in signed_names.split(";"):
        value = headers.get(name, "").strip()
        if "  " in value:
            value = " ".join(value.split())
        lines.append(f"{name}:{value}\n")
    return f"{method}\n{path}\n{query}\n{''.join(lines)}\n{signed_names}\n{payload}"


def sign(key: bytes, text: str) -> str:
    """Returns the HMAC-SHA256 of `text` under `key`, in hexadecimal."""
    return hmac.digest(key, text.encode(), "sha256").hex()


class Credentials(NamedTuple):
    """S3 credentials: an access key ID, its secret key and an optional session token."""

    id: str
    secret: str
    token: str = ""


def signing_headers(
    credentials: Credentials,
    region: str,
    method: str,
    path: str,
    query: Mapping[str, str],
    headers: Mapping[str, str],
    now_s: float,
    *,
    service: str = "s3",
) -> dict[str, str]:
    """Returns the headers to add to sign a request. `headers` must have lower-case names and include `host`.

    `path` is percent-encoded, except for slashes and unreserved characters (RFC 3986, 2.3). The body is signed if
    `x-amz-content-sha256` holds its digest.
    """
    time = f"{datetime.fromtimestamp(now_s, UTC):%Y%m%dT%H%M%SZ}"
    scope = CredentialScope(time[:8], region, service)
    payload = headers.get("x-amz-content-sha256", UNSIGNED_PAYLOAD)
    added = {"x-amz-date": time, "x-amz-content-sha256": payload}
    if credentials.token:
        added["x-amz-security-token"] = credentials.token
    headers = {**headers, **added}
    names = ";".join(sorted(name for name in headers if name == "host" or name.startswith("x-amz-")))
    request = canonical_request(method, path, canonical_query(query), headers, names, payload)
    signature = sign(signing_key(credentials.secret, scope), string_to_sign(request, time, scope))
    authorization = f"{ALGORITHM} Credential={credentials.id}/{scope}, SignedHeaders={names}, Signature={signature}"
    return {**added, "authorization": authorization}
