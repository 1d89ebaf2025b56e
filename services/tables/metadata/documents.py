"""Decodes JSON documents within limits, and defines the types that all metadata shares."""

from itertools import chain
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct

from runtime.decode_errors import DECODE_ERRORS
from services.tables.errors import BAD_REQUEST, CatalogError, require
from structures.json_values import parse_float

T = TypeVar("T")

DEPTH_MAX = 64
REQUEST_BYTES_MAX = 8 << 20
REQUEST_VALUES_MAX = 250_000
FILE_BYTES_MAX = 32 << 20
FILE_VALUES_MAX = 2_000_000
LAST_ADDED = -1
"""The ID with which an update refers to the item that the same commit added last."""

Int = Annotated[int, Meta(ge=-(2**31), lt=2**31)]
Long = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
Uuid = Annotated[str, Meta(pattern=r"^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}\Z")]


class Document(Struct, rename="kebab"):
    """A JSON object whose field names have hyphens."""


def decode(data: bytes | msgspec.Raw, kind: type[T]) -> T:
    """Decodes a JSON document. Raises CatalogError."""
    try:
        return msgspec.json.Decoder(kind, float_hook=parse_float).decode(data)
    except DECODE_ERRORS as error:
        raise CatalogError(BAD_REQUEST, f"Invalid JSON document: {error}") from None


def count_values(data: bytes) -> int:
    """Returns an upper bound of the number of values inside a JSON document, without allocating them."""
    return data.count(b",") + data.count(b"[") + data.count(b"{")  # Each value follows one of these characters.


def check_limits(data: bytes, values_max: int) -> None:
    """Raises CatalogError unless `data` is JSON with at most `values_max` values and DEPTH_MAX levels."""
    require(count_values(data) <= values_max, f"A JSON document may have at most {values_max} values")
    containers: list[Any] = [[decode(data, object)]]  # The objects and arrays at the current depth.
    for _ in range(DEPTH_MAX + 1):
        contents = (container.values() if type(container) is dict else container for container in containers)
        containers = [child for child in chain.from_iterable(contents) if type(child) in (dict, list)]
        if not containers:
            return
    raise CatalogError(BAD_REQUEST, f"A JSON document may be nested at most {DEPTH_MAX} levels deep")


def unknown_fields(fields: dict[str, msgspec.Raw], kind: type[Struct]) -> dict[str, msgspec.Raw]:
    """Returns the fields of a JSON object that `kind` does not define."""
    return {name: value for name, value in fields.items() if name not in kind.__struct_encode_fields__}


def encode_file(document: Struct, extra_fields: dict[str, msgspec.Raw]) -> bytes:
    """Encodes a metadata file. Raises CatalogError if it is too large."""
    data = msgspec.json.encode(document)
    if extra_fields:
        # Joins the two objects by replacing the first one's `}` and the second one's `{` with a comma.
        extra = msgspec.json.encode(extra_fields)
        data = b"%b,%b" % (data[:-1], extra[1:])
    require(len(data) <= FILE_BYTES_MAX, f"The metadata would exceed {FILE_BYTES_MAX} bytes; expire old snapshots")
    return data


def integer_property(properties: dict[str, str], name: str, default: int) -> int:
    """Returns the value of a property that must be a non-negative integer. Raises CatalogError."""
    text = properties.get(name, str(default))
    require(text.isascii() and text.isdigit() and len(text) < 10, f"Property {name} must be a non-negative integer")
    return int(text)
