"""Parses `s3://BUCKET/PREFIX`."""

import re

from net.s3.client.errors import StoreConfigError

SCHEME = "s3://"
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")


def is_s3_url(text: str) -> bool:
    """Returns whether the text has the scheme `s3`, in any case."""
    return text[: len(SCHEME)].lower() == SCHEME


def split_bucket(url: str, path: str) -> tuple[str, str]:
    """Splits the `BUCKET/PREFIX` part of a URL. The prefix is empty or ends with a slash. Raises StoreConfigError."""
    bucket, _, prefix = path.partition("/")
    if not bucket:
        raise StoreConfigError(f"{url} names no bucket")
    if not _BUCKET.fullmatch(bucket):
        raise StoreConfigError(f"{url}: {bucket!r} is not a valid bucket name")
    return bucket, f"{prefix}/" if prefix and not prefix.endswith("/") else prefix
