"""Finds the query parameters that carry credentials."""

import re
from collections.abc import Iterable


def secret_parameter_pattern(names: Iterable[str]) -> re.Pattern[bytes]:
    """Returns a pattern for the named parameters and their values. Group 1 is the text before a value.

    Servers decode a parameter's name, so the pattern also matches names with percent-encoded characters.
    """
    spellings = (
        b"".join(b"(?:%b|(?i:%%%02x))" % (re.escape(bytes([byte])), byte) for byte in name.encode()) for name in names
    )
    return re.compile(rb"([?&](?:%b)=)[^&]+" % b"|".join(spellings))


_CREDENTIALS = secret_parameter_pattern(
    ("token", "Signature", "X-Amz-Signature", "X-Amz-Security-Token", "x-amz-security-token")
)
"""The query parameters in which Consul's clients and presigned URLs carry credentials."""


def redact_target(target: bytes, secrets: re.Pattern[bytes] | None) -> bytes:
    """Returns a request target for a log. `secrets` matches the routes' own token parameters."""
    if b"?" in target:
        target = _CREDENTIALS.sub(rb"\1...", target)
    return target if secrets is None else secrets.sub(rb"\1...", target)
