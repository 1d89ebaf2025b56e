"""Reads and writes the outer levels of protobuf messages without parsing their contents."""

from collections.abc import Iterator

from google.protobuf.message import DecodeError

from structures.varint import VarintTooLong, decode_varint

VARINT = 0
FIXED64 = 1
LENGTH_DELIMITED = 2
FIXED32 = 5


class InvalidPayload(ValueError):
    """A request is malformed. Retrying it cannot succeed."""


class PayloadTooLarge(InvalidPayload):
    """A request exceeds a size or count limit."""


def is_invalid_utf8(error: DecodeError) -> bool:
    """Returns whether decoding failed on invalid UTF-8, which the OpenTelemetry Collector forwards unchecked.

    protobuf reports the cause since version 7.35. With older versions, such text fails the whole request.
    """
    return "UTF-8" in str(error)


def iter_fields(data: bytes, position: int, end: int) -> Iterator[tuple[int, int, int]]:
    """Yields the number and the value's bounds of each field in `data[position:end]`. The number is 0 for a field that
    is not length-delimited. Raises InvalidPayload.
    """
    try:
        while position < end:
            tag = data[position]
            position += 1
            if tag > 0x7F:
                tag, position = decode_varint(data, position - 1)
            start = position
            wire_type = tag & 7
            if wire_type == LENGTH_DELIMITED:
                size, start = decode_varint(data, position)
                position = start + size
            elif wire_type == VARINT:
                position = decode_varint(data, position)[1]
            elif wire_type == FIXED64:
                position += 8
            elif wire_type == FIXED32:
                position += 4
            else:
                raise InvalidPayload(f"the protobuf message has the unsupported wire type {wire_type}")
            if position > end or tag < 8:
                raise InvalidPayload("the protobuf message has a truncated or invalid field")
            number = tag >> 3 if wire_type == LENGTH_DELIMITED else 0
            yield number, start, position
    except VarintTooLong:
        raise InvalidPayload("the protobuf message has a varint of more than ten bytes") from None
    except IndexError:
        raise InvalidPayload("the protobuf message is truncated") from None
