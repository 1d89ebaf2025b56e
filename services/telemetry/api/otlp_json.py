"""Converts between OTLP/JSON and protobuf. OTLP/JSON is protobuf's JSON mapping with hexadecimal trace and span IDs and
numeric enumerations. Unknown fields are ignored, as OTLP requires.

`json_format` is several times slower, reads the IDs as base64, and cannot yield to the event loop.
"""

import base64
import math
import re
import struct
from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from runtime.decode_errors import DECODE_ERRORS
from runtime.pacing import CooperativeYielder
from services.telemetry.records.wire import FIXED32, FIXED64, LENGTH_DELIMITED, VARINT, InvalidPayload, PayloadTooLarge
from structures.json_values import decode_json_value
from structures.varint import encode_varint

JSON_BYTES_MAX = 4 << 20
JSON_VALUES_MAX = 400_000
"""The maximum number of JSON values, counted as commas and opening brackets. It bounds the parsing time."""
DEPTH_MAX = 64

_ID_FIELDS = ("trace_id", "span_id", "parent_span_id")
_INT64_TYPES = (
    FieldDescriptor.TYPE_INT64,
    FieldDescriptor.TYPE_UINT64,
    FieldDescriptor.TYPE_FIXED64,
    FieldDescriptor.TYPE_SFIXED64,
)
_SMALL_VARINTS = [bytes([number]) for number in range(128)]
_LONE_SURROGATE = re.compile(
    r"\\ud(?:[89ab][0-9a-f]{2}(?!\\ud[c-f])|(?<!\\ud[89ab][0-9a-f]{2}\\ud)[c-f][0-9a-f]{2})", re.IGNORECASE
)


class _Field(NamedTuple):
    tag: bytes
    is_repeated: bool
    message: Descriptor | None
    encode: Callable[[Any], bytes]


def _encode_length_delimited(data: bytes) -> bytes:
    size = len(data)
    return (_SMALL_VARINTS[size] if size < 128 else encode_varint(size)) + data


def _parse_bounded_integer(value: object, low: int, high: int) -> int:
    if type(value) not in (int, str):
        is_whole_float = type(value) is float and value.is_integer()
        if not is_whole_float:
            raise TypeError("expected an integer")
    number = int(value)  # type: ignore[call-overload]  # the type is checked above
    if not low <= number < high:
        raise ValueError("the integer is out of range")
    return int(number)


def _encode_boolean(value: object) -> bytes:
    if not isinstance(value, bool):
        raise TypeError("expected a boolean")
    return _SMALL_VARINTS[value]


def _encode_base64(value: str) -> bytes:
    padding = "=" * (-len(value) % 4)
    return _encode_length_delimited(base64.b64decode(value + padding, altchars=b"-_", validate=True))


def _encode_sint32(value: object) -> bytes:
    number = _parse_bounded_integer(value, -(1 << 31), 1 << 31)
    zigzag = (number << 1) ^ (number >> 31)
    return encode_varint(zigzag)


_SCALARS: dict[int, tuple[int, Callable[[Any], bytes]]] = {
    FieldDescriptor.TYPE_STRING: (LENGTH_DELIMITED, lambda value: _encode_length_delimited(str.encode(value))),
    FieldDescriptor.TYPE_BYTES: (LENGTH_DELIMITED, _encode_base64),
    FieldDescriptor.TYPE_BOOL: (VARINT, _encode_boolean),
    FieldDescriptor.TYPE_DOUBLE: (FIXED64, lambda value: struct.pack("<d", float(value))),
    FieldDescriptor.TYPE_INT32: (
        VARINT,
        lambda value: encode_varint(_parse_bounded_integer(value, -(1 << 31), 1 << 31)),
    ),
    FieldDescriptor.TYPE_INT64: (
        VARINT,
        lambda value: encode_varint(_parse_bounded_integer(value, -(1 << 63), 1 << 63)),
    ),
    FieldDescriptor.TYPE_UINT32: (VARINT, lambda value: encode_varint(_parse_bounded_integer(value, 0, 1 << 32))),
    FieldDescriptor.TYPE_UINT64: (VARINT, lambda value: encode_varint(_parse_bounded_integer(value, 0, 1 << 64))),
    FieldDescriptor.TYPE_SINT32: (VARINT, _encode_sint32),
    FieldDescriptor.TYPE_FIXED32: (FIXED32, lambda value: struct.pack("<I", _parse_bounded_integer(value, 0, 1 << 32))),
    FieldDescriptor.TYPE_FIXED64: (FIXED64, lambda value: struct.pack("<Q", _parse_bounded_integer(value, 0, 1 << 64))),
    FieldDescriptor.TYPE_SFIXED64: (
        FIXED64,
        lambda value: struct.pack("<q", _parse_bounded_integer(value, -(1 << 63), 1 << 63)),
    ),
}


def _field_encoder(field: FieldDescriptor) -> tuple[int, Callable[[Any], bytes]]:
    """Returns a field's wire type, and the function that encodes a value. A message's value is already encoded."""
    if field.message_type is not None:
        return LENGTH_DELIMITED, _encode_length_delimited
    if field.name in _ID_FIELDS:
        return LENGTH_DELIMITED, lambda value: _encode_length_delimited(bytes.fromhex(value))
    if field.enum_type is not None:
        numbers = {member.name: member.number for member in field.enum_type.values}
        _, encode_int32 = _SCALARS[FieldDescriptor.TYPE_INT32]
        return VARINT, lambda value: encode_int32(numbers.get(value, value))
    return _SCALARS[field.type]


@cache
def _fields_by_name(kind: Descriptor) -> dict[str, _Field]:
    fields = {}
    for field in kind.fields:
        wire_type, encode = _field_encoder(field)
        tag = encode_varint(field.number << 3 | wire_type)
        entry = _Field(tag, field.is_repeated, field.message_type, encode)
        fields[field.name] = entry
        fields[field.json_name] = entry
    return fields


async def json_to_protobuf(body: bytes, kind: Descriptor) -> tuple[bytes, str]:
    """Returns the protobuf encoding of an OTLP/JSON message, and a warning if all of its top-level fields are unknown
    (otherwise an empty string). Raises InvalidPayload.
    """
    if len(body) > JSON_BYTES_MAX or sum(map(body.count, (b",", b"{", b"["))) > JSON_VALUES_MAX:
        raise PayloadTooLarge(
            f"a JSON request may have at most {JSON_BYTES_MAX} bytes and {JSON_VALUES_MAX} values;"
            " send smaller batches or use protobuf"
        )
    try:
        document = _decode_document(body or b"{}")
    except (*DECODE_ERRORS, RecursionError) as error:
        raise InvalidPayload(f"the body is not valid JSON: {error}") from None
    encoded = await _encode_message(document, kind, DEPTH_MAX, CooperativeYielder())
    if isinstance(document, dict) and document and _fields_by_name(kind).keys().isdisjoint(document):
        unknown = next(iter(document))[:64]
        expected = kind.fields[0].json_name
        return encoded, (
            f"nothing was stored: the request has only unknown fields, such as {unknown!r};"
            f" an OTLP {kind.name} has the field {expected!r}"
        )
    return encoded, ""


def _decode_document(body: bytes) -> object:
    """Parses JSON, and replaces invalid Unicode with U+FFFD. The JavaScript SDK sends half of a surrogate pair when it
    truncates a value, which must not cost the whole request.
    """
    try:
        return decode_json_value(body)
    except DECODE_ERRORS:
        # Without escaped backslashes, each remaining backslash starts an escape sequence.
        text = body.decode(errors="replace").replace("\\\\", "\\u005c")
        return decode_json_value(_LONE_SURROGATE.sub("\ufffd", text))


async def _encode_message(document: object, kind: Descriptor, depth_left: int, pacer: CooperativeYielder) -> bytes:
    if not isinstance(document, dict):
        raise InvalidPayload(f"{kind.name} must be a JSON object")
    if not depth_left:
        raise InvalidPayload(f"the request is nested more than {DEPTH_MAX} levels deep")
    fields = _fields_by_name(kind)
    parts = []
    for name, value in document.items():
        field = fields.get(name)
        if field is None or value is None:
            continue
        tag, is_repeated, message, encode = field
        if is_repeated and not isinstance(value, list):
            raise InvalidPayload(f"{kind.name}.{name} must be a JSON array")
        items = value if is_repeated else (value,)
        for item in items:
            if is_repeated:
                await pacer.record_work(8)
            content = item if message is None else await _encode_message(item, message, depth_left - 1, pacer)
            try:
                parts.append(tag + encode(content))
            except (TypeError, ValueError, OverflowError) as error:
                raise InvalidPayload(f"{kind.name}.{name} is invalid: {str(error)[:100]}") from None
    return b"".join(parts)


def message_to_json(message: Message) -> dict[str, object]:
    """Converts a protobuf message to its OTLP/JSON form, as Python built-in types."""
    document: dict[str, object] = {}
    for field, value in message.ListFields():
        if field.is_repeated:
            document[field.json_name] = [_json_value(field, item) for item in value]
        else:
            document[field.json_name] = _json_value(field, value)
    return document


def _json_value(field: FieldDescriptor, value: Any) -> object:
    if field.message_type is not None:
        return message_to_json(value)
    if isinstance(value, bytes):
        return value.hex() if field.name in _ID_FIELDS else base64.b64encode(value).decode()
    if isinstance(value, float) and not math.isfinite(value):
        if math.isnan(value):
            return "NaN"
        return "Infinity" if value > 0 else "-Infinity"
    return str(value) if field.type in _INT64_TYPES else value
