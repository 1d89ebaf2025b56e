"""Measures and compares plans. Their parts share clauses, which `==` and an encoder would visit once for each use."""

from collections.abc import Collection
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

PLAN_BYTES_MAX = 256 << 20
_ITEM_BYTES = 9
"""The size of a number, and of a text or a container in addition to its contents."""
_NUMBERS = {int, float}
_TEXTS = {str, bytes}
_SCALARS = _NUMBERS | _TEXTS
_CONTAINERS = (Struct, list, tuple, dict, set, frozenset)
_SHORT_LIST_MAX = 16


def _items(value: Any) -> Collection[Any]:
    return astuple(value) if isinstance(value, Struct) else (*value, *value.values()) if type(value) is dict else value


def expanded_size(plan: object) -> int:
    """Returns about the size of the MessagePack encoding, in time proportional to the number of distinct objects."""
    sizes: dict[int, int] = {}

    def measure(value: Any) -> int:
        if isinstance(value, str | bytes):
            return len(value) + _ITEM_BYTES
        if not isinstance(value, _CONTAINERS):
            return _ITEM_BYTES if type(value) in _NUMBERS else 1
        if (size := sizes.get(id(value))) is not None:
            return size
        items = _items(value)
        types = set(map(type, items)) if len(items) > _SHORT_LIST_MAX else None
        if types and types <= _NUMBERS:
            size = _ITEM_BYTES * len(items)
        elif types and types <= _TEXTS:
            size = _ITEM_BYTES * len(items) + sum(map(len, items))
        else:
            size = _ITEM_BYTES + sum(map(measure, items))
        sizes[id(value)] = size
        return size

    return measure(plan)


def is_same_plan(first: object, second: object) -> bool:
    """Compares two plans in time proportional to their distinct objects, and lets other threads run meanwhile."""
    compared: set[tuple[int, int]] = set()

    def is_same(left: Any, right: Any) -> bool:
        if left is right:
            return True
        if type(left) is not type(right):
            return False
        if not isinstance(left, _CONTAINERS):
            return bool(left == right)
        if (pair := (id(left), id(right))) in compared:
            return True  # A difference would have ended the comparison.
        compared.add(pair)
        if len(items := _items(left)) != len(others := _items(right)):
            return False
        if len(items) > _SHORT_LIST_MAX and set(map(type, items)) <= _SCALARS:
            return items == others
        return all(map(is_same, items, others))

    return is_same(first, second)
