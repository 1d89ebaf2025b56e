"""Decodes JSON into messages (proto3 JSON mapping), with limits.

As in grpc-gateway, both the .proto name and the camelCase name of a field are accepted, unknown fields can be ignored,
and `null` leaves a field unchanged. `google.protobuf.json_format` cannot do this: when it ignores unknown fields it
also ignores unknown enum names, and it always skips invalid base64 characters.
"""

import json
from collections.abc import Callable
from typing import NoReturn, TypeAlias, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from net.rpc.transcoding.encoding import SPECIAL_TYPES, descriptor_of
from net.rpc.transcoding.scalars import describe_value, map_key_parser, scalar_parser

DEPTH_MAX = 64
"""Maximum message nesting depth. protobuf's own limit is 100."""

_WHITESPACE = " \t\n\r"

FieldSetter: TypeAlias = Callable[[Message, object, int], None]
"""A function that stores a JSON value in a protobuf field. Its arguments: message, value, nesting depth."""


class DecodeError(ValueError):
    """The request does not match the method's input type. The error message is meant for the client."""


def _reject_nan_and_infinity(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_scan = json.JSONDecoder(parse_constant=_reject_nan_and_infinity).raw_decode


def parse_json(text: str, start: int = 0) -> tuple[object, int]:
    """Parses the first JSON value from `start`, and returns it with its end position. Raises DecodeError."""
    while start < len(text) and text[start] in _WHITESPACE:
        start += 1
    try:
        return _scan(text, start)
    except json.JSONDecodeError as error:
        if error.pos >= len(text):
            raise DecodeError("unexpected EOF") from None
        if error.msg == "Expecting value":
            raise DecodeError(f"invalid character '{text[error.pos]}' looking for beginning of value") from None
        raise DecodeError(f"invalid JSON at character {error.pos}: {error.msg}") from None
    except RecursionError:
        raise DecodeError("the JSON is nested too deeply") from None
    except ValueError as error:  # constants that are not JSON, and integers of thousands of digits
        raise DecodeError(f"invalid JSON: {error}") from None


def skip_whitespace(text: str, start: int) -> int:
    """Returns the position of the next value, or the length of the text if there is none."""
    while start < len(text) and text[start] in _WHITESPACE:
        start += 1
    return start


class JsonDecoder:
    """Decodes parsed JSON into protobuf messages of any type, caching each type's field setters."""

    def __init__(self, *, is_strict: bool = False) -> None:
        """Creates a decoder. With `is_strict`, an unknown field is an error."""
        self._is_strict = is_strict
        self._tables: dict[str, dict[str, FieldSetter]] = {}

    def decode_into(self, message: Message, document: object) -> None:
        """Sets the message's fields from a parsed JSON value; null sets none. Raises DecodeError."""
        try:
            if document is not None:
                self._set_message(message, document, 0)
        except (ValueError, TypeError, OverflowError) as error:
            raise DecodeError(str(error)) from error

    def decode_field_into(self, message: Message, name: str, document: object) -> None:
        """Sets the one field to which an HTTP rule maps the request body. Raises DecodeError."""
        if document is None:
            return
        try:
            self._get_field_setters(descriptor_of(message))[name](message, document, 0)
        except (ValueError, TypeError, OverflowError) as error:
            raise DecodeError(f"{name}: {error}") from error

    def _set_message(self, message: Message, value: object, depth: int) -> None:
        if depth > DEPTH_MAX:
            raise ValueError(f"messages are nested more than {DEPTH_MAX} levels deep")
        descriptor = descriptor_of(message)
        if descriptor.full_name in SPECIAL_TYPES:
            _set_well_known_type(message, value, DEPTH_MAX - depth)
            return
        if type(value) is not dict:
            raise ValueError(f"an object is expected for {descriptor.full_name}, not {describe_value(value)}")
        table = self._get_field_setters(descriptor)
        for name, part in value.items():
            setter = table.get(name)
            if setter is not None:
                try:
                    setter(message, part, depth)
                except (ValueError, TypeError, OverflowError) as error:
                    raise ValueError(_prefix_field_path(name, error)) from error
            elif self._is_strict:
                raise ValueError(f"unknown field {name[:100]!r} in {descriptor.name}")

    def _get_field_setters(self, descriptor: Descriptor) -> dict[str, FieldSetter]:
        table = self._tables.get(descriptor.full_name)
        if table is None:
            table = self._tables[descriptor.full_name] = {}
            for field in descriptor.fields:
                table[field.name] = table[field.json_name] = self._field_setter(field)
        return table

    def _field_setter(self, field: FieldDescriptor) -> FieldSetter:
        entry = field.message_type
        if entry is not None and entry.GetOptions().map_entry:
            setter = self._map_setter(field.name, entry)
        elif field.is_repeated:
            setter = self._repeated_setter(field)
        else:
            setter = self._singular_setter(field)
        if _accepts_null(field):
            return setter

        def set_unless_null(message: Message, value: object, depth: int) -> None:
            if value is not None:
                setter(message, value, depth)

        return set_unless_null

    def _singular_setter(self, field: FieldDescriptor) -> FieldSetter:
        name = field.name
        if field.message_type is None:
            parse = scalar_parser(field)

            def set_value(message: Message, value: object, depth: int) -> None:
                setattr(message, name, parse(value))

        else:

            def set_value(message: Message, value: object, depth: int) -> None:
                part = cast(Message, getattr(message, name))
                part.SetInParent()
                self._set_message(part, value, depth + 1)

        oneof = field.containing_oneof
        if oneof is None or len(oneof.fields) == 1:
            return set_value

        def set_oneof_member(message: Message, value: object, depth: int) -> None:
            if value is None and not takes_null:
                return
            current_member = message.WhichOneof(oneof.name)
            if current_member is not None and current_member != name:
                raise ValueError(f"only one of {current_member} and {name} may be set")
            set_value(message, value, depth)

        takes_null = _accepts_null(field)
        return set_oneof_member

    def _repeated_setter(self, field: FieldDescriptor) -> FieldSetter:
        name = field.name
        if field.message_type is None:
            parse = scalar_parser(field)

            def set_elements(message: Message, value: object, depth: int) -> None:
                getattr(message, name).extend([parse(part) for part in _require_array(value)])

        else:

            def set_elements(message: Message, value: object, depth: int) -> None:
                parts = getattr(message, name)
                for part in _require_array(value):
                    self._set_message(parts.add(), part, depth + 1)

        return set_elements

    def _map_setter(self, name: str, entry: Descriptor) -> FieldSetter:
        parse_key = map_key_parser(entry.fields_by_name["key"])
        value_field = entry.fields_by_name["value"]
        if value_field.message_type is None:
            parse = scalar_parser(value_field)

            def set_entries(message: Message, value: object, depth: int) -> None:
                pairs = getattr(message, name)
                for key, part in _require_object(value).items():
                    pairs[parse_key(key)] = parse(part)

        else:

            def set_entries(message: Message, value: object, depth: int) -> None:
                pairs = getattr(message, name)
                for key, part in _require_object(value).items():
                    self._set_message(pairs[parse_key(key)], part, depth + 1)

        return set_entries


def _accepts_null(field: FieldDescriptor) -> bool:
    if field.is_repeated:
        return False
    is_value = field.message_type is not None and field.message_type.full_name == "google.protobuf.Value"
    is_null_value = field.enum_type is not None and field.enum_type.full_name == "google.protobuf.NullValue"
    return is_value or is_null_value


def _require_array(value: object) -> list[object]:
    if type(value) is not list:
        raise ValueError(f"an array is expected, not {describe_value(value)}")
    return value


def _require_object(value: object) -> dict[str, object]:
    if type(value) is not dict:
        raise ValueError(f"an object is expected, not {describe_value(value)}")
    return value


def _prefix_field_path(name: str, error: Exception) -> str:
    """Prefixes an error with its field path: `kv.lease: an integer is expected, not "x"`."""
    text = str(error)
    has_path = isinstance(error.__cause__, ValueError | TypeError | OverflowError)  # A nested field has added its name.
    return f"{name}.{text}" if has_path else f"{name}: {text}"


def _set_well_known_type(message: Message, value: object, depth_max: int) -> None:
    # Imported lazily, as in `encoding`: most services never need it.
    from google.protobuf import json_format

    # Before version 7.35, protobuf does not apply its depth limit to the arrays and objects of a Value.
    level = [value]
    for _ in range(depth_max + 1):
        children: list[object] = []
        for element in level:
            if isinstance(element, dict):
                children += element.values()
            elif isinstance(element, list):
                children += element
        if not children:
            break
        level = children
    else:
        raise ValueError("it is nested too deeply")
    try:
        json_format.ParseDict(cast(dict[str, object], value), message, max_recursion_depth=depth_max)
    except json_format.ParseError as error:
        # The library's depth count means nothing to the client.
        raise ValueError("it is nested too deeply" if "recursion" in str(error) else str(error)) from None
