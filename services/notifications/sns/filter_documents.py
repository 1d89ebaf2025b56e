"""Flattens the attributes or the body of a message into the values that filter policies read."""

import json
from collections import Counter, defaultdict
from contextlib import suppress
from hashlib import sha256
from math import inf
from sys import float_info
from typing import Any, NamedTuple, TypeAlias

from services.notifications.sns.attributes import Attributes

PATH_CHARACTERS_MAX = 1024
"""The maximum length of a policy's key, including its parent keys. Longer paths of a body are ignored."""
_PLAIN_PATH_CHARACTERS_MAX = 64
_INTEGER_DIGITS_MAX = 999
"""Longer integers are parsed as doubles, because `int` limits the number of digits."""

Scalar: TypeAlias = str | float | bool | None
_PathKey: TypeAlias = str | bytes


def rounded(number: float) -> float:
    """Returns a number as it is compared. Integers of 64 bits or more are compared as doubles."""
    if not isinstance(number, int) or number.bit_length() < 64:
        return number
    if number.bit_length() < float_info.max_exp:
        return float(number)
    return inf if number > 0 else -inf


class KeyPath(NamedTuple):
    """A key of a policy."""

    parent: str
    path: str
    is_leaf: bool
    """Whether the policy expects scalars at the path, rather than objects."""


class Document:
    """The scalars of a JSON object by dot-separated path. Arrays add nothing to a path."""

    def __init__(self, root: dict[str, Any]) -> None:
        """Flattens the object without recursion."""
        self._scalars: defaultdict[_PathKey, list[Scalar]] = defaultdict(list)
        self._items = Counter[_PathKey]()
        """The number of objects at each path that are within an array."""
        self._items_with_scalars = Counter[_PathKey]()
        """For each path, the number of such objects at its parent in which its last key has scalars."""
        self._items_with_objects = Counter[_PathKey]()
        """The same number for objects instead of scalars."""
        pending = [("", root, False)]
        while pending:
            prefix, parent, is_in_array = pending.pop()
            for name, value in parent.items():
                if len(prefix) + len(name) > PATH_CHARACTERS_MAX:
                    continue
                path = prefix + name
                key = _path_key(path)
                scalars, objects = _split_values(value)
                if scalars:
                    self._scalars[key] += scalars
                    if is_in_array:
                        self._items_with_scalars[key] += 1
                if objects:
                    are_items = is_in_array or isinstance(value, list)
                    if are_items:
                        self._items[key] += len(objects)
                    if is_in_array:
                        self._items_with_objects[key] += 1
                    child_prefix = f"{path}."
                    pending += [(child_prefix, child, are_items) for child in objects]

    def has_item_without(self, key: KeyPath) -> bool:
        """Returns whether some, but not all, of the array items at the key's parent have the key."""
        holders = self._items_with_scalars if key.is_leaf else self._items_with_objects
        return 0 < holders[_path_key(key.path)] < self._items[_path_key(key.parent)]

    def values(self, path: str) -> list[Scalar]:
        """Returns the scalars at a path, which are none if the path does not exist. Numbers are `rounded`."""
        return self._scalars.get(_path_key(path), [])


def _split_values(value: Any) -> tuple[list[Scalar], list[dict[str, Any]]]:
    """Returns the scalars and the objects that a value is, or that it contains in arrays of any depth."""
    scalars: list[Scalar] = []
    objects = []
    pending = [value]
    while pending:
        item = pending.pop()
        kind = type(item)
        if kind is list:
            pending += item
        elif kind is dict:
            objects.append(item)
        elif kind is int:
            scalars.append(rounded(item))
        else:
            scalars.append(item)
    return scalars, objects


def _path_key(path: str) -> _PathKey:
    """Replaces a long path with its digest, because every child of a long key repeats that key."""
    if len(path) <= _PLAIN_PATH_CHARACTERS_MAX:
        return path
    return sha256(path.encode(errors="surrogatepass")).digest()


def attribute_document(attributes: Attributes) -> Document | None:
    """Returns the input of policies with the scope MessageAttributes. They ignore Binary attributes."""
    if not attributes:
        return None
    root: dict[str, Any] = {}
    for name, (data_type, value) in attributes.items():
        if data_type == "String.Array":
            items = _decode(value)
            if isinstance(items, list):
                root[name] = items
        elif data_type.startswith("Number") and isinstance(value, str):
            is_integer = value.lstrip("+-").isdigit()
            with suppress(ValueError):
                root[name] = _parse_integer(value) if is_integer else float(value)
        elif isinstance(value, str):
            root[name] = value
    return Document(root)


def body_document(message: str) -> Document | None:
    """Returns the input of policies with the scope MessageBody. Only a JSON object can match."""
    root = _decode(message)
    return Document(root) if isinstance(root, dict) else None


def _decode(text: str | bytes) -> object:
    """Returns a JSON value, or None. Unlike msgspec, the standard library accepts lone surrogates and huge numbers."""
    try:
        return json.loads(text, parse_int=_parse_integer, parse_constant=int)  # `int` rejects NaN and Infinity.
    except (ValueError, RecursionError):
        return None


def _parse_integer(text: str) -> float:
    return int(text) if len(text) <= _INTEGER_DIGITS_MAX else float(text)
