"""Reads and writes the outer levels of protobuf messages without parsing their contents."""

from collections.abc import Iterator

from google.protobuf.message import DecodeError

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
                tag, position = _decode_varint(data, position - 1)
            start, wire_type = position, tag & 7
            if wire_type == LENGTH_DELIMITED:
                size, start = _decode_varint(data, position)
                position = start + size
            elif wire_type == VARINT:
                position = _decode_varint(data, position)[1]
            elif wire_type in (FIXED64, FIXED32):
                position += 8 if wire_type == FIXED64 else 4
            else:
                raise InvalidPayload(f"the protobuf message has the unsupported wire type {wire_type}")
            if position > end or tag < 8:
                raise InvalidPayload("the protobuf message has a truncated or invalid field")
            yield tag >> 3 if wire_type == LENGTH_DELIMITED else 0, start, position
    except IndexError:
        raise InvalidPayload("the protobuf message is truncated") from None


def _decode_varint(data: bytes, position: int) -> tuple[int, int]:
    byte = data[position]
    number = byte & 0x7F
    shift = 7
    while byte > 0x7F:
        if shift > 63:
            raise InvalidPayload("the protobuf message has a varint of more than ten bytes")
        position += 1
        byte = data[position]
        number |= (byte & 0x7F) << shift
        shift += 7
    return number, position + 1
