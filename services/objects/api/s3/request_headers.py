"""Headers that change a request's semantics: S3-specific headers and byte ranges (RFC 9110, 14)."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from services.objects.errors import ErrorCode, S3Error

_SEMANTIC_PREFIXES = tuple(
    f"x-amz-{family}-"
    for family in (
        "bucket", "copy-source", "grant", "if", "object", "rename", "server-side-encryption", "write",
    )
)  # fmt: skip
"""The prefixes of headers that change a request's meaning. Other unknown headers are ignored."""
KNOWN = frozenset(
    f"x-amz-{name}"
    for name in (
        "bucket-namespace", "bucket-object-lock-enabled", "copy-source-if-match", "copy-source-if-modified-since",
        "copy-source-if-none-match", "copy-source-if-unmodified-since", "copy-source-range",
        "copy-source-server-side-encryption-customer-algorithm", "copy-source-server-side-encryption-customer-key",
        "copy-source-server-side-encryption-customer-key-md5", "grant-full-control", "grant-read", "grant-read-acp",
        "grant-write", "grant-write-acp", "if-match-initiated-time", "if-match-last-modified-time", "if-match-size",
        "object-attributes", "object-lock-legal-hold", "object-lock-mode", "object-lock-retain-until-date",
        "object-ownership", "server-side-encryption-aws-kms-key-id", "server-side-encryption-customer-algorithm",
        "server-side-encryption-customer-key", "server-side-encryption-customer-key-md5",
        "server-side-encryption-bucket-key-enabled",
        # Safe to ignore: these features are absent or always in effect.
        "bucket-object-lock-token", "bucket-region", "object-annotation-directive", "server-side-encryption-context",
    )
)  # fmt: skip


def check_headers(names: Iterable[str]) -> None:
    """Raises S3Error (NotImplemented) for a write with an unknown header that could be a condition or change the
    operation. `names` are in lower case.
    """
    for name in names:
        if name.startswith(_SEMANTIC_PREFIXES) and name not in KNOWN:
            raise S3Error(ErrorCode.NOT_IMPLEMENTED, Header=name)


_RANGE = re.compile(r"bytes=[ \t]*([0-9]{0,18})-([0-9]{0,18})[ \t]*", re.ASCII)


class ByteRange(NamedTuple):
    """The byte range [`start`, `end`)."""

    start: int
    end: int

    def content_range(self, size: int) -> str:
        return f"bytes {self.start}-{self.end - 1}/{size}"


def parse_range(field: str | None, size: int) -> ByteRange | None:
    """Parses a Range header. Returns None (the entire object) for multiple or malformed ranges.

    Raises S3Error (InvalidRange) if the range is unsatisfiable.
    """
    if field is None:
        return None
    match = _RANGE.fullmatch(field)
    if match is None:
        return None
    first = match[1]
    last = match[2]
    if not first and not last:
        return None
    end = size
    if not first:
        suffix_length = int(last)
        if size == 0 and suffix_length > 0:
            return None  # A suffix range of an empty object is the entire object (RFC 9110, 14.1.2).
        start = max(0, size - suffix_length)
    else:
        start = int(first)
        if last:
            last_byte = int(last)
            if last_byte < start:
                return None
            end = min(last_byte + 1, size)
    if start >= end:
        raise S3Error(ErrorCode.INVALID_RANGE, ActualObjectSize=str(size), RangeRequested=field)
    return ByteRange(start, end)
