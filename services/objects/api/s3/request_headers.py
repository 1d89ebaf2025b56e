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
    found = _RANGE.fullmatch(field) if field is not None else None
    if field is None or found is None or found[1] == found[2] == "":
        return None
    if found[1] == "":
        start = max(0, size - int(found[2]))
        end = size
        if not size and int(found[2]):
            return None  # A suffix range of an empty object is the entire object (RFC 9110, 14.1.2).
    else:
        start = int(found[1])
        end = min(int(found[2]) + 1, size) if found[2] else size
        if found[2] and int(found[2]) < start:
            return None
    if start >= end:
        raise S3Error(ErrorCode.INVALID_RANGE, ActualObjectSize=str(size), RangeRequested=field)
    return ByteRange(start, end)
