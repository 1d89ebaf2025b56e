"""The stored form of a `RecordState`'s values: a format version, followed by MessagePack."""

from functools import cache
from typing import Any, TypeVar, cast

from msgspec.msgpack import Decoder, encode

T = TypeVar("T")

FORMAT_VERSION = b"\x01"

_decoder = cache(Decoder)


def encode_record(value: object) -> bytes:
    """Returns the stored form of a value."""
    return FORMAT_VERSION + encode(value)


def decode_record(data: bytes | None, kind: type[T]) -> T:
    """Decodes a stored value. Raises ValueError if it is missing or has another format version."""
    if data is None:
        raise ValueError("a stored record is missing")
    if data[:1] != FORMAT_VERSION:
        raise ValueError(f"a stored record has the unknown format version {data[:1].hex()}")
    return cast("T", _decoder(cast("Any", kind)).decode(memoryview(data)[1:]))
