"""The common interface of values. A string is `bytes` or `bytearray`; every other type has its own class."""

from typing import ClassVar, Self

import msgspec

from services.cache.protocol.arguments import is_integer
from services.cache.settings import Settings

EMBEDDED_BYTES_MAX = 44
OBJECT_BYTES = 80
"""The estimated fixed memory overhead of a small object, in bytes."""
ELEMENT_BYTES = 41
"""The memory overhead in bytes of a collection element that is stored as a separate Python object."""
BULK_BUILD_ARGUMENTS_MIN = 16
"""The argument count above which a command builds a new collection in bulk instead of one by one."""


class CollectionValue(msgspec.Struct, gc=False, eq=False):
    """A non-string value. It has no reference cycles, so the garbage collector does not track it."""

    type_name: ClassVar[str]
    """The type name that the TYPE command returns for this value."""

    __ne__ = object.__ne__  # Delegates to `__eq__`, unlike the `__ne__` of structs.

    def __len__(self) -> int:
        raise NotImplementedError

    def encoding(self, settings: Settings) -> str:
        """Returns the encoding that Redis would use, for OBJECT ENCODING."""
        raise NotImplementedError

    @property
    def estimated_bytes(self) -> int:
        raise NotImplementedError

    def copy(self) -> Self:
        """Returns a copy that shares no mutable state."""
        raise NotImplementedError


def type_name_of(value: object) -> str:
    """Returns the name of a value's type."""
    return value.type_name if isinstance(value, CollectionValue) else "string"


def encoding_of(value: object, settings: Settings) -> str:
    """Returns the encoding that Redis would use for a value."""
    if isinstance(value, CollectionValue):
        return value.encoding(settings)
    assert isinstance(value, (bytes, bytearray))
    if isinstance(value, bytearray):
        return "raw"
    if len(value) <= 20 and is_integer(value):
        return "int"
    return "embstr" if len(value) <= EMBEDDED_BYTES_MAX else "raw"


def copy_of(value: object) -> object:
    """Returns a copy that shares no mutable state."""
    if isinstance(value, CollectionValue):
        return value.copy()
    return bytearray(value) if isinstance(value, bytearray) else value
