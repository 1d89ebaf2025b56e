"""The stored form of an item: a format version, the item's size (4 bytes), and its JSON as a response contains it."""

import struct
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from services.documents.model.values import ITEM_BYTES_MAX, STORED_BYTES_MAX, Item, item_size

_VERSION = b"\x01"
_HEADER_BYTES = 5
_unpack_size: Callable[[bytes], tuple[int]] = struct.Struct(">xI").unpack_from
_encode = msgspec.json.Encoder(order="deterministic").encode
_decode = msgspec.json.Decoder().decode


def encode_item(item: Item) -> bytes:
    """Returns the stored form of a canonical item. Attributes are sorted, so equal items have equal bytes."""
    return _VERSION + item_size(item).to_bytes(4) + _encode(item)


def decode_item(stored: bytes) -> Item:
    """Returns the attributes of a stored item."""
    item: Item = _decode(stored[_HEADER_BYTES:])
    return item


class Image(NamedTuple):
    """An item in both forms, so that an index that projects all attributes need not encode it again."""

    stored: bytes
    attributes: Item


def decode_image(stored: bytes | None) -> Image | None:
    """Returns both forms of a stored item, or None if there is no item."""
    return None if stored is None else Image(stored, decode_item(stored))


def raw_item(stored: bytes) -> msgspec.Raw:
    """Returns the item's JSON, which `msgspec.json.encode` copies into a response without decoding it."""
    return msgspec.Raw(stored[_HEADER_BYTES:])


def with_attributes(stored: bytes, attributes: Item) -> bytes:
    """Returns the stored form of an item's projection. It keeps the item's size, on which consumed capacity depends."""
    return stored[:_HEADER_BYTES] + msgspec.json.encode(attributes)


def count_values(stored: bytes | None) -> int:
    """Returns the approximate number of attribute values and set members in an item, without decoding it."""
    return 0 if stored is None else stored.count(b'{"') + stored.count(b'","')


def is_oversized(stored: bytes) -> bool:
    """Returns whether the item exceeds DynamoDB's size limit or the limit on its stored form."""
    return stored_size(stored) > ITEM_BYTES_MAX or len(stored) > STORED_BYTES_MAX


def stored_size(stored: bytes | None) -> int:
    """Returns the item's size in bytes by DynamoDB's rules, or 0 if there is no item."""
    return _unpack_size(stored)[0] if stored else 0
