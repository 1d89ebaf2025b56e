"""Splits the values of an entry into fields of text, also inside JSON, MessagePack, pickles and zlib streams."""

import io
import json
import pickle
import pickletools
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Self, TypeAlias

import msgspec

from plugin.state import VALUE_BYTES_MAX

Field: TypeAlias = tuple[str, str]
"""A path such as `payload.items.0`, and the value at that path."""
MASK = "*"

_PICKLE_STARTS = (b"\x80\x02", b"\x80\x03", b"\x80\x04", b"\x80\x05")
_ZLIB_OR_GZIP = zlib.MAX_WBITS | 32
_GENERATED_MODULES = frozenset({"datetime", "uuid"})


def split_fields(entry: Mapping[str, object]) -> list[Field]:
    """Returns the fields of an entry. A null value has no field."""
    fields = []
    pending = list(entry.items())
    containers: dict[int, object] = {}  # A pickle can have cycles. The references keep the IDs unique.
    while pending:
        path, encoded = pending.pop()
        value = _decode(encoded)
        if value is None:
            continue
        children = _list_children(value)
        if children is None:
            fields.append((path, _format_scalar(value)))
        elif id(value) not in containers:
            containers[id(value)] = value
            pending += [(f"{path}.{_format_scalar(name)}", child) for name, child in children]
    return fields


def _list_children(value: object) -> Iterable[tuple[object, object]] | None:
    """Returns the members of a container with their names, or None for a scalar."""
    if isinstance(value, _PickledObject):
        return value.members.items()
    if isinstance(value, Mapping):
        return value.items()
    if isinstance(value, list | tuple):
        return enumerate(value)
    if isinstance(value, set | frozenset):
        return [("member", member) for member in value]
    return None


def _format_scalar(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, bytes | bytearray):
        return f"({len(value):,} bytes, CRC {zlib.crc32(value):08x})"
    if isinstance(value, _GeneratedObject):
        return MASK
    return str(value)


def _decode(value: object) -> object:
    """Returns the content of an encoded value, or the value itself."""
    if isinstance(value, bytes) and len(value) <= VALUE_BYTES_MAX:
        value = _decode_bytes(_decompress(value))
    if isinstance(value, str) and value.startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            return json.loads(value, parse_float=str)
    return value


def _decompress(data: bytes) -> bytes:
    stream = zlib.decompressobj(_ZLIB_OR_GZIP)
    with suppress(zlib.error):
        content = stream.decompress(data, VALUE_BYTES_MAX)
        if stream.eof and not stream.unused_data:
            return content
    return data


def _decode_bytes(data: bytes) -> object:
    with suppress(UnicodeDecodeError):
        return data.decode()
    if data.startswith(_PICKLE_STARTS):
        with suppress(Exception):  # A pickle that needs its real classes can cause any error.
            return _unpickle(data)
    with suppress(msgspec.DecodeError, ValueError, TypeError, RecursionError):
        document = msgspec.msgpack.decode(data)
        if isinstance(document, dict | list):
            return document
    return data


def _unpickle(data: bytes) -> object:
    """Validates the sizes first, because binary data that only starts like a pickle could allocate gigabytes."""
    for opcode, argument, _ in pickletools.genops(data):
        is_size = opcode.name in ("PUT", "LONG_BINPUT", "FRAME")
        if is_size and isinstance(argument, int) and argument > len(data):
            raise ValueError("the pickle is malformed")
    return _InertUnpickler(io.BytesIO(data)).load()


class _PickledObject:
    """Stands for an instance of any class, and keeps the values from which pickle would build it."""

    members: dict[object, object]

    def __new__(cls, *arguments: object, **named: object) -> Self:
        instance = super().__new__(cls)
        instance.members = {"arguments": arguments}
        return instance

    def __setstate__(self, state: object) -> None:
        self.members.update(state if isinstance(state, dict) else {"state": state})

    def __setitem__(self, name: object, value: object) -> None:
        self.members[name] = value

    def append(self, value: object) -> None:
        self.members[len(self.members)] = value


class _GeneratedObject:
    """Stands for a time or a UUID."""

    def __init__(self, *arguments: object) -> None:
        pass

    def __setstate__(self, state: object) -> None:
        pass


class _InertUnpickler(pickle.Unpickler):
    """Loads a pickle without importing or calling anything that it names."""

    def find_class(self, module: str, name: str) -> Any:
        return _GeneratedObject if module in _GENERATED_MODULES else _PickledObject
