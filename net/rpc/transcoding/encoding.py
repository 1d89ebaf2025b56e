"""Encodes messages as JSON (proto3 JSON mapping), with the field names of the .proto file.

grpc-gateway writes camelCase names by default, but etcd configures the original names and its clients rely on them.
`google.protobuf.json_format` gives the same output but takes three times as long (`bench/transcoding.py`), because it
inspects each field's descriptor for every message. Here a converter is generated once per message type. Types with a
special JSON form (timestamps, structs and so on) still use `json_format`.
"""

from collections.abc import Callable
from keyword import iskeyword
from struct import Struct
from typing import TypeAlias, cast

import msgspec
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

Converter: TypeAlias = Callable[..., object]
"""A function that converts one field value to input for the JSON encoder."""

SPECIAL_TYPES = frozenset(
    f"google.protobuf.{name}"
    for name in (
        "Any", "BoolValue", "BytesValue", "DoubleValue", "Duration", "FieldMask", "FloatValue", "Int32Value",
        "Int64Value", "ListValue", "StringValue", "Struct", "Timestamp", "UInt32Value", "UInt64Value", "Value",
    )
)  # fmt: skip
"""Messages whose JSON is not an object of their fields."""

LONG_TYPES = frozenset(
    (
        FieldDescriptor.TYPE_INT64,
        FieldDescriptor.TYPE_UINT64,
        FieldDescriptor.TYPE_SINT64,
        FieldDescriptor.TYPE_FIXED64,
        FieldDescriptor.TYPE_SFIXED64,
    )
)
"""Integer types that are written as strings, because JSON parsers that use floats would lose precision."""

_FLOAT_TYPES = frozenset((FieldDescriptor.TYPE_FLOAT, FieldDescriptor.TYPE_DOUBLE))
_SINGLE = Struct("<f")
encode_json_line: Callable[[object], bytes] = msgspec.json.Encoder().encode
"""Encodes dicts, lists and scalars as one line of JSON."""


def descriptor_of(message: Message) -> Descriptor:
    """Returns the message's descriptor, typed as `Descriptor` for type checkers."""
    return message.DESCRIPTOR  # type: ignore[return-value]  # a cast is a call


class JsonEncoder:
    """Encodes messages of any type, caching a converter for each type."""

    def __init__(self, *, defaults: bool = False) -> None:
        """Creates an encoder. With `defaults`, fields without presence are written even if they have the default value.

        etcd omits them, so its clients must treat a missing `count` as 0.
        """
        self._defaults = defaults
        self._converters: dict[str, Converter] = {}

    def encode(self, message: Message) -> bytes:
        return encode_json_line(self.to_document(message))

    def to_document(self, message: Message) -> object:
        return self.message_converter(descriptor_of(message))(message)

    def field_converter(self, field: FieldDescriptor) -> Converter:
        return self._build_field_converter(field) or _identity

    def message_converter(self, descriptor: Descriptor, within: tuple[Descriptor, ...] = ()) -> Converter:
        """Returns the converter for a message type. `within` lists the types that are currently being compiled."""
        convert = self._converters.get(descriptor.full_name)
        if convert is None:
            if descriptor in within:  # A recursive type: its converter exists by the time it is called.
                return self.to_document
            convert = _encode_well_known_type
            if descriptor.full_name not in SPECIAL_TYPES:
                convert = self._compile_converter(descriptor, (*within, descriptor))
            self._converters[descriptor.full_name] = convert
        return convert

    def _compile_converter(self, descriptor: Descriptor, within: tuple[Descriptor, ...]) -> Converter:
        """Generates a converter with one statement per field. A loop over the fields takes twice as long.

        def convert(message):
            document = {}
            document["name"] = message.name
            if message.HasField("settings"): document["settings"] = convert_2(message.settings)
            return document
        """
        lines = ["def convert(message):", " document = {}"]
        names: dict[str, object] = {}
        for field in descriptor.fields:
            name = field.name
            condition = ""
            is_attribute = name.isidentifier() and not iskeyword(name)
            value = f"message.{name}" if is_attribute else f"getattr(message, {name!r})"
            if field.has_presence:
                condition = f"if message.HasField({name!r}): "
            elif not self._defaults:
                # -0.0 is not the default value.
                is_float = field.type in _FLOAT_TYPES and not field.is_repeated
                condition = f"if repr(value := {value}) != '0.0': " if is_float else f"if value := {value}: "
                value = "value"
            convert = self._build_field_converter(field, within)
            if convert is not None:
                names[f"convert_{field.number}"] = convert
                value = f"convert_{field.number}({value})"
            lines.append(f" {condition}document[{name!r}] = {value}")
        lines.append(" return document")
        exec("\n".join(lines), names)  # noqa: S102  names are quoted, or identifiers
        return cast(Converter, names["convert"])

    def _build_field_converter(self, field: FieldDescriptor, within: tuple[Descriptor, ...] = ()) -> Converter | None:
        """Returns the converter for a field's value, or None if the JSON encoder accepts the value as it is."""
        entry = field.message_type
        if entry is not None and entry.GetOptions().map_entry:
            convert_key = _map_key_converter(entry.fields_by_name["key"])
            convert_value = self._element_converter(entry.fields_by_name["value"], within) or _identity
            return lambda pairs: {convert_key(key): convert_value(pairs[key]) for key in sorted(pairs)}
        convert_element = self._element_converter(field, within)
        if not field.is_repeated:
            return convert_element
        if convert_element is None:
            return list
        return lambda values: [convert_element(value) for value in values]

    def _element_converter(self, field: FieldDescriptor, within: tuple[Descriptor, ...]) -> Converter | None:
        if field.message_type is not None:
            return self.message_converter(field.message_type, within)
        kind = field.type
        if kind in LONG_TYPES:
            return str
        if kind == FieldDescriptor.TYPE_ENUM:
            return _enum_converter(field)
        if kind in _FLOAT_TYPES:
            return _encode_float32 if kind == FieldDescriptor.TYPE_FLOAT else _encode_double
        return None  # The JSON encoder writes bytes as base64.


def _identity(value: object) -> object:
    return value


def _encode_double(value: float) -> object:
    if value != value:
        return "NaN"
    if value in (float("inf"), float("-inf")):
        return "Infinity" if value > 0 else "-Infinity"
    return value


def _encode_float32(value: float) -> object:
    """Returns the shortest decimal that round-trips as a 32-bit float, rather than the digits of its 64-bit value."""
    for digits in (6, 7, 8, 9):
        short = float(f"{value:.{digits}g}")
        if _round_to_float32(short) == value:
            return _encode_double(short)
    return _encode_double(value)


def _round_to_float32(value: float) -> float:
    try:
        return cast(float, _SINGLE.unpack(_SINGLE.pack(value))[0])
    except OverflowError:
        return value


def _enum_converter(field: FieldDescriptor) -> Converter:
    assert field.enum_type is not None
    if field.enum_type.full_name == "google.protobuf.NullValue":
        return lambda number: None
    names: dict[int, str] = {}
    for value in field.enum_type.values:
        names.setdefault(value.number, value.name)
    # A number without a name comes from a newer peer; it is written as a number.
    return lambda number: names.get(number, number)


def _map_key_converter(field: FieldDescriptor) -> Callable[[object], str]:
    if field.type == FieldDescriptor.TYPE_BOOL:
        return lambda key: "true" if key else "false"
    return str


def _encode_well_known_type(message: Message) -> object:
    # Imported lazily: most services use no such type, and the import adds milliseconds to startup.
    from google.protobuf import json_format

    return json_format.MessageToDict(message, preserving_proto_field_name=True)
