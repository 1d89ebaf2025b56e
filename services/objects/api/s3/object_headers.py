"""Object headers: those stored with an object and those returned in responses."""

import re
from base64 import b64encode
from collections.abc import Mapping

from net.http.writer import http_date
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import NULL_VERSION, Checksum, Version
from services.objects.rules.encryption import encryption_headers
from services.objects.rules.locking import lock_headers

META = "x-amz-meta-"
META_BYTES_MAX = 2048
STORAGE_CLASS = "x-amz-storage-class"
_STORED = (
    "cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires",
    "x-amz-website-redirect-location", STORAGE_CLASS,
)  # fmt: skip
_STORAGE_CLASSES = frozenset(
    ["STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"]
)
"""The accepted storage classes, which all behave alike. Archive classes that need a restore are rejected."""
VALID_HEADER_VALUE = re.compile(r"[^\x00-\x08\x0a-\x1f\x7f\u0100-\U0010ffff]*")
"""A valid header value: Latin-1 without control characters."""
DEFAULT_TYPE = "binary/octet-stream"


def stored_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the request headers to store. Raises S3Error (MetadataTooLarge, InvalidRequest, InvalidArgument)."""
    stored = {name: headers[name] for name in _STORED if name in headers}
    if stored.get("content-type") == "":
        stored["content-type"] = "application/octet-stream"
    if headers.get("x-amz-content-sha256", "").startswith("STREAMING-") and "content-encoding" in stored:
        # `aws-chunked` describes only the transfer.
        all_encodings = stored.pop("content-encoding").split(",")
        content_encodings = (part for part in all_encodings if part.strip().lower() != "aws-chunked")
        encodings = ",".join(content_encodings).strip()
        if encodings:
            stored["content-encoding"] = encodings
    storage_class = stored.get(STORAGE_CLASS, "STANDARD")
    if storage_class not in _STORAGE_CLASSES:
        raise S3Error(ErrorCode.INVALID_STORAGE_CLASS)
    if storage_class == "STANDARD":
        stored.pop(STORAGE_CLASS, None)
    meta = {name: value for name, value in headers.items() if name.startswith(META)}
    size = sum(len(name) - len(META) + len(value) for name, value in meta.items())
    if size > META_BYTES_MAX:
        raise S3Error(ErrorCode.METADATA_TOO_LARGE, Size=str(size), MaxSizeAllowed=str(META_BYTES_MAX))
    for name, value in (stored | meta).items():
        if not VALID_HEADER_VALUE.fullmatch(value):  # Possible for values from a URL or a form.
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The value is not valid in an HTTP header.", ArgumentName=name)
    return stored | {name: _encode_rfc2047(value) for name, value in meta.items()}


def _encode_rfc2047(value: str) -> str:
    """Encodes non-ASCII text according to RFC 2047, as S3 does."""
    if value.isascii():
        return value
    return f"=?UTF-8?B?{b64encode(value.encode('latin-1')).decode()}?="


def headers_for_read_response(version: Version) -> dict[str, str]:
    """Returns the GET and HEAD response headers of a version, except its checksum."""
    headers = {
        "last-modified": http_date(version.modified_ms // 1000),
        "etag": f'"{version.etag}"',
        "accept-ranges": "bytes",
        "content-type": DEFAULT_TYPE,
        **version.headers,
        **version_headers(version),
    }
    if version.tags:
        headers["x-amz-tagging-count"] = str(len(version.tags))
    if version.encryption is not None:
        headers |= encryption_headers(version)
    if version.retention is not None or version.legal_hold:
        headers |= lock_headers(version.retention, legal_hold=version.legal_hold)
    return headers


def headers_for_write_response(version: Version) -> dict[str, str]:
    """Returns the response headers for a newly written version."""
    return {
        "etag": f'"{version.etag}"',
        **checksum_headers(version.checksum),
        **encryption_headers(version),
        **version_headers(version),
    }


def version_headers(version: Version) -> dict[str, str]:
    """Returns the version ID header, unless this is the null version."""
    return {"x-amz-version-id": format_version_id(version.id)} if version.id != NULL_VERSION else {}


def checksum_headers(checksum: Checksum | None) -> dict[str, str]:
    """Returns the checksum and checksum type headers."""
    if checksum is None:
        return {}
    kind = checksum_kind(is_composite=checksum.is_composite)
    return {f"x-amz-checksum-{checksum.algorithm.lower()}": checksum.value, "x-amz-checksum-type": kind}


def checksum_kind(*, is_composite: bool) -> str:
    """Returns the S3 checksum type: COMPOSITE (of the parts' checksums) or FULL_OBJECT."""
    return "COMPOSITE" if is_composite else "FULL_OBJECT"


_VERSION_ID = re.compile(r"[0-9a-f]{16}")


def format_version_id(version_id: int) -> str:
    """Formats a version ID for clients."""
    return f"{version_id:016x}" if version_id != NULL_VERSION else "null"


def parse_version_id(text: str | None) -> int | None:
    """Parses a client's version ID, or returns None if it is absent. Raises S3Error (InvalidArgument)."""
    if text is None:
        return None
    if text == "null":
        return NULL_VERSION
    if not _VERSION_ID.fullmatch(text):
        message = "Invalid version id specified" if text else "Version id cannot be the empty string"
        raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="versionId", ArgumentValue=text)
    return int(text, 16)
