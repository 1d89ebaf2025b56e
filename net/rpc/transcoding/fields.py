"""Sets fields, named by paths such as `shelf.name`, from the text of path variables and query parameters."""

from collections.abc import Callable, Sequence
from typing import TypeAlias, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from net.rpc.transcoding.decoding import DecodeError
from net.rpc.transcoding.encoding import descriptor_of
from net.rpc.transcoding.scalars import scalar_parser
from structures.memoize import memoize, retained_bytes

_WRAPPERS = frozenset(
    f"google.protobuf.{name}Value"
    for name in ("Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64")
)
_TEXTS = frozenset(("google.protobuf.Timestamp", "google.protobuf.Duration", "google.protobuf.FieldMask"))

TextSetter: TypeAlias = Callable[[Message, Sequence[str]], None]


def _weigh_path(_: Descriptor, path: tuple[str, ...]) -> int:
    return retained_bytes(path)


@memoize(4096, weigh=_weigh_path)
def find_field(descriptor: Descriptor, path: tuple[str, ...]) -> FieldDescriptor | None:
    """Returns the field at a path of field names (in either form), or None if it cannot be set from text.

    A message field can be set only if its type has a text form. All intermediate fields must be singular messages.
    """
    for position, name in enumerate(path):
        field = descriptor.fields_by_name.get(name) or descriptor.fields_by_camelcase_name.get(name)
        if field is None:
            return None
        if position == len(path) - 1:
            message_type = field.message_type
            has_text_form = (
                message_type is None or message_type.full_name in _WRAPPERS or message_type.full_name in _TEXTS
            )
            return field if has_text_form else None
        if field.message_type is None or field.is_repeated:
            return None
        descriptor = field.message_type
    return None


def set_field(message: Message, path: tuple[str, ...], texts: Sequence[str]) -> bool:
    """Sets the field at `path`. A repeated field takes all `texts`, and any other field the last.

    Returns False if there is no such field. Raises DecodeError, naming the field, for an invalid value.
    """
    setter = _setter_for_path(descriptor_of(message), path)
    if setter is None:
        return False
    try:
        setter(message, texts)
    except (ValueError, TypeError, OverflowError) as error:
        raise DecodeError(f"{'.'.join(path)}: {error}") from error
    return True


@memoize(4096, weigh=_weigh_path)
def _setter_for_path(descriptor: Descriptor, path: tuple[str, ...]) -> TextSetter | None:
    field = find_field(descriptor, path)
    if field is None:
        return None
    if len(path) == 1:
        return _setter_for_field(field)
    parent = descriptor.fields_by_name.get(path[0]) or descriptor.fields_by_camelcase_name[path[0]]
    assert parent.message_type is not None
    name = parent.name
    setter = _setter_for_path(parent.message_type, path[1:])
    assert setter is not None

    def set_nested(message: Message, texts: Sequence[str]) -> None:
        part = cast(Message, getattr(message, name))
        part.SetInParent()
        setter(part, texts)

    return set_nested


def _setter_for_field(field: FieldDescriptor) -> TextSetter:
    name = field.name
    is_repeated = field.is_repeated
    message_type = field.message_type
    if message_type is None:
        parse = scalar_parser(field, from_text=True)
        if is_repeated:
            return lambda message, texts: getattr(message, name).extend([parse(text) for text in texts])
        return lambda message, texts: setattr(message, name, parse(texts[-1]))
    parse_wrapped = None
    if message_type.full_name in _WRAPPERS:
        parse_wrapped = scalar_parser(message_type.fields_by_name["value"], from_text=True)

    def set_message_field(message: Message, texts: Sequence[str]) -> None:
        if not is_repeated:
            texts = texts[-1:]
        for text in texts:
            value = getattr(message, name)
            part = value.add() if is_repeated else value
            if parse_wrapped is None:
                part.FromJsonString(text)
            else:
                part.SetInParent()
                part.value = parse_wrapped(text)

    return set_message_field
