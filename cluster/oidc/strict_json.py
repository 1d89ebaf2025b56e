"""Strict JSON and base64url decoding for tokens and keys, which rejects input that parsers could read differently."""

import json
from binascii import Error as NoBase64
from binascii import a2b_base64
from typing import NoReturn


def decode_object(data: bytes) -> dict[str, object]:
    """Parses a JSON object and rejects duplicate names at any depth, as RFC 7519, section 4, permits. Raises
    ValueError.
    """
    try:
        decoded: object = _DECODER.decode(data.decode())
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    if not isinstance(decoded, dict):
        raise ValueError("it is not a JSON object")
    return decoded


def decode_base64url(text: str | bytes) -> bytes:
    """Decodes unpadded base64url (RFC 7515, section 2). Raises ValueError for any other input."""
    raw = text.encode() if isinstance(text, str) else text
    if b"+" in raw or b"/" in raw or b"=" in raw:
        raise ValueError("it is not base64url")
    remainder = len(raw) % 4
    if remainder and raw[-1] not in _VALID_LAST_CHARACTERS[remainder]:
        raise ValueError("it is not base64url")
    padding = b"=" * (-remainder % 4)
    try:
        return a2b_base64(raw.translate(_TO_BASE64) + padding, strict_mode=True)
    except NoBase64 as error:
        raise ValueError("it is not base64url") from error


_VALID_LAST_CHARACTERS = {1: b"", 2: b"AQgw", 3: b"AEIMQUYcgkosw048"}
"""The valid last characters of unpadded base64url text, by its length modulo 4. Unused bits must be zero."""
_TO_BASE64 = bytes.maketrans(b"-_", b"+/")


def _reject_duplicate_names(pairs: list[tuple[str, object]]) -> dict[str, object]:
    decoded = dict(pairs)
    if len(decoded) != len(pairs):
        raise ValueError("an object has a duplicate name")
    return decoded


def _reject_constant(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not valid JSON")


_DECODER = json.JSONDecoder(object_pairs_hook=_reject_duplicate_names, parse_constant=_reject_constant)
