"""Assembles serialized protobuf messages from serialized parts.

Records are stored as serialized KeyValue messages. A response with thousands of them is built by concatenating their
bytes under the field's tag, and is parsed once in C. Decoding each record and adding it to the response would cost two
Python calls per record. See "Encoding" in the protobuf documentation for tags and lengths.
"""

# Field tags, named by message. The value is included if only one is ever written.
KEY_VALUE_KEY = b"\x0a"
KEY_VALUE_CREATE_REVISION = b"\x10"
KEY_VALUE_MOD_REVISION = b"\x18"
KEY_VALUE_VERSION = b"\x20"
KEY_VALUE_VALUE = b"\x2a"
KEY_VALUE_LEASE = b"\x30"
PUT_RESPONSE_PREV_KV = b"\x12"
RANGE_RESPONSE_KVS = b"\x12"
RANGE_RESPONSE_MORE = b"\x18\x01"
RANGE_RESPONSE_COUNT = b"\x20"
RANGE_STREAM_RESPONSE_RANGE = b"\x0a"
DELETE_RANGE_RESPONSE_DELETED = b"\x10"
DELETE_RANGE_RESPONSE_PREV_KVS = b"\x1a"
TXN_RESPONSE_SUCCEEDED = b"\x10\x01"
TXN_RESPONSE_RESPONSES = b"\x1a"
RESPONSE_OP = {
    "request_range": b"\x0a",
    "request_put": b"\x12",
    "request_delete_range": b"\x1a",
    "request_txn": b"\x22",
}
"""Tags of ResponseOp, by request kind."""
HEADER = b"\x0a"
"""The protobuf tag of the `header` field, which is the same in every response message."""
HEADER_REVISION = b"\x18"
WATCH_RESPONSE_EVENTS = b"\x5a"
EVENT_IS_DELETE = b"\x08\x01"
"""The encoded protobuf field `Event.type = DELETE`. PUT is the default value and is not encoded."""
EVENT_KV = b"\x12"
EVENT_PREV_KV = b"\x1a"

LENGTH_DELIMITED = 2
"""The wire type of bytes and embedded messages, in the low three bits of a tag."""

_VARINTS = [bytes([number]) for number in range(0x80)] + [
    bytes([number & 0x7F | 0x80, number >> 7]) for number in range(0x80, 0x4000)
]
_VARINT_STARTS = [bytes([number & 0x7F | 0x80, number >> 7 | 0x80]) for number in range(0x4000)]
"""The first two bytes of longer varints, indexed by the number's low 14 bits."""


def varint(number: int) -> bytes:
    """Encodes a non-negative number as a base-128 varint.

    The tables take 1.4 MB. They make it about twice as fast as `structures.varint`, which the other services use.
    """
    if number < 0x4000:
        return _VARINTS[number]
    return _VARINT_STARTS[number & 0x3FFF] + varint(number >> 14)


def encode_field(tag: bytes, payload: bytes) -> bytes:
    """Encodes a length-delimited protobuf field."""
    return tag + varint(len(payload)) + payload


def encode_value_fields(value: bytes, lease: int) -> bytes:
    """Encodes the trailing fields of a KeyValue: value and lease."""
    fields = encode_field(KEY_VALUE_VALUE, value) if value else b""
    # A negative number is encoded as its 64-bit two's complement.
    return fields + KEY_VALUE_LEASE + varint(lease % (1 << 64)) if lease else fields


def encode_range_response_tail(count: int, *, more: bool) -> bytes:
    """Encodes the fields that follow the key-value pairs of a RangeResponse."""
    return (RANGE_RESPONSE_MORE if more else b"") + (RANGE_RESPONSE_COUNT + varint(count) if count else b"")


def encode_repeated(tag: bytes, payloads: list[bytes]) -> bytes:
    """Encodes a repeated length-delimited field."""
    return b"".join([part for payload in payloads for part in (tag, varint(len(payload)), payload)])


def key_of_record(record: bytes) -> bytes:
    """Extracts the key from a stored KeyValue, in which it is always the first field and never empty."""
    length = record[1]
    if length < 0x80:
        return record[2 : 2 + length]
    position = 2
    shift = 7
    length &= 0x7F
    while True:
        byte = record[position]
        length |= (byte & 0x7F) << shift
        position += 1
        shift += 7
        if byte < 0x80:
            return record[position : position + length]
