"""The size of a plan. Its parts share clauses, but a comparison or encoding visits a clause once for each use."""

from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

PLAN_BYTES_MAX = 256 << 20
"""The size of the largest plan. One comparison of two such plans holds the GIL for less than a second."""
_NUMBER_BYTES = 9
_NUMBERS, _TEXTS = {int, float}, {str, bytes}
_SHORT_LIST_MAX = 16


def expanded_size(plan: object) -> int:
    """Returns about the size of the MessagePack encoding, in time proportional to the number of distinct objects."""
    sizes: dict[int, int] = {}

    def measure(value: Any) -> int:
        if isinstance(value, str | bytes):
            return len(value) + 1
        if not isinstance(value, Struct | list | tuple | dict):
            return _NUMBER_BYTES if type(value) in _NUMBERS else 1
        if (size := sizes.get(id(value))) is not None:
            return size
        items = (
            astuple(value) if isinstance(value, Struct) else (*value, *value.values()) if type(value) is dict else value
        )
        types = set(map(type, items)) if len(items) > _SHORT_LIST_MAX else None
        if types and types <= _NUMBERS:
            size = _NUMBER_BYTES * len(items)
        elif types and types <= _TEXTS:
            size = len(items) + sum(map(len, items))
        else:
            size = _NUMBER_BYTES + sum(map(measure, items))
        sizes[id(value)] = size
        return size

    return measure(plan)
