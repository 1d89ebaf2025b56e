"""Conversion of metadata and timeouts between the wire format and grpc's types.

Keys that end in `-bin` have byte values, which are sent as unpadded base64. A receiver must accept padded and unpadded
values, and several values joined by commas (gRPC over HTTP/2, "Custom-Metadata").
"""

import base64
import binascii
import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple, TypeAlias

import grpc.aio

from net.rpc.http2 import Field

Datum: TypeAlias = tuple[str, str | bytes]
MetadataLike: TypeAlias = grpc.aio.Metadata | Sequence[Datum]
Pairs: TypeAlias = tuple[Datum, ...]

_KEY = re.compile(r"[0-9a-z_.\-]+").fullmatch
_VALUE = re.compile(r"[ -~]*").fullmatch
_NOT_METADATA = frozenset({b"content-type", b"te", b"grpc-encoding", b"grpc-accept-encoding", b"grpc-timeout",
                           b"grpc-status", b"grpc-message", b"content-length"})  # fmt: skip
_RESERVED_KEYS = frozenset(name.decode() for name in _NOT_METADATA)
_PSEUDO_HEADER_MARK = ord(":")

_UNITS_S = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_TIMEOUT = re.compile(rb"([0-9]{1,8})([HMSmun])").fullmatch
TIMEOUT_DIGITS_MAX = 8


class Metadatum(NamedTuple):
    """A metadata entry as grpc passes it to servicers, accessible by position or by name."""

    key: str
    value: str | bytes


def decode_metadata(fields: Iterable[Field]) -> Pairs:
    """Extracts the metadata from header fields. Raises ValueError for a `-bin` value that is not base64."""
    pairs: list[Datum] = []
    for name, value in fields:
        if name[0] == _PSEUDO_HEADER_MARK or name in _NOT_METADATA:
            continue
        key = name.decode("ascii")
        if name.endswith(b"-bin"):
            pairs.extend(Metadatum(key, _decode_base64(part)) for part in value.split(b","))
        else:
            pairs.append(Metadatum(key, value.decode("ascii", "replace")))
    return tuple(pairs)


def encode_metadata(metadata: MetadataLike) -> list[Field]:
    """Returns the header fields for `metadata`. Raises ValueError for invalid or reserved keys and invalid values."""
    fields: list[Field] = []
    for key, value in metadata:
        if not _KEY(key):
            raise ValueError(f"metadata was invalid: illegal key {key!r}")
        if key in _RESERVED_KEYS or (key.startswith("grpc-") and key not in _ALLOWED_GRPC):
            raise ValueError(f"metadata was invalid: reserved key {key!r}")
        if key.endswith("-bin"):
            raw = value.encode() if isinstance(value, str) else bytes(value)
            fields.append((key.encode(), base64.b64encode(raw).rstrip(b"=")))
            continue
        text = value.decode("latin-1") if isinstance(value, bytes) else value
        if not _VALUE(text):
            raise ValueError(f"metadata was invalid: illegal value for {key!r}")
        fields.append((key.encode(), text.strip(" ").encode()))
    return fields


# Keys in gRPC's reserved namespace that applications may set.
_ALLOWED_GRPC = frozenset({"grpc-trace-bin", "grpc-tags-bin", "grpc-status-details-bin", "grpc-previous-rpc-attempts",
                           "grpc-retry-pushback-ms", "grpc-internal-encoding-request"})  # fmt: skip


def _decode_base64(value: bytes) -> bytes:
    stripped = value.strip().rstrip(b"=")
    try:
        return binascii.a2b_base64(stripped + b"=" * (-len(stripped) % 4))
    except binascii.Error as error:
        raise ValueError(f"binary metadata is not base64: {error}") from None


def parse_timeout_s(value: bytes) -> float:
    """Parses a `grpc-timeout` value into seconds. Raises ValueError."""
    match = _TIMEOUT(value)
    if match is None:
        raise ValueError(f"grpc-timeout is not a timeout: {value!r}")
    return int(match[1]) * _UNITS_S[match[2]]


@lru_cache(maxsize=1024)
def format_timeout(timeout_s: float) -> bytes:
    """Formats a `grpc-timeout` value, rounded up, in the finest unit that fits in eight digits."""
    if timeout_s <= 0.0:
        return b"0n"
    for unit, per_s in ((b"u", 1_000_000), (b"m", 1_000), (b"S", 1)):
        amount = timeout_s * per_s
        if amount < 10 ** (TIMEOUT_DIGITS_MAX - 1):
            rounded_up = -int(-amount // 1)
            return b"%d%s" % (rounded_up, unit)
    hours_rounded_up = -int(-timeout_s // 3600)
    return b"%dH" % min(hours_rounded_up, 10**TIMEOUT_DIGITS_MAX - 1)


def as_pairs(metadata: MetadataLike | None) -> Pairs:
    """Converts any of grpc.aio's metadata forms to pairs."""
    return tuple((key, value) for key, value in metadata) if metadata else ()


def as_metadata(pairs: Pairs) -> grpc.aio.Metadata:
    """Converts pairs to `grpc.aio.Metadata`."""
    return grpc.aio.Metadata(*pairs)
