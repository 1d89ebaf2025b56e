"""Indexes the attributes or the body of a message once, so that each filter policy needs only lookups."""

import json
import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from math import inf
from operator import itemgetter
from typing import Any

from services.notifications.sns.attributes import Attributes
from structures.memoize import unlocked_property

PATH_CHARACTERS_MAX = 1024
"""The maximum length of a policy's key, including its parent keys. Longer paths of a body are not indexed."""
_NUMBERS = (int, float)
_resembles_address = re.compile(r"(?:[0-9]{1,3}\.){3}[0-9]{1,3}|(?:[0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f.]{0,15}").fullmatch


def rounded(number: float) -> float:
    """Returns a number as it is compared. Integers of 64 bits or more are compared as doubles."""
    if not isinstance(number, int) or number.bit_length() < 64:
        return number
    return float(number) if number.bit_length() < 1024 else inf if number > 0 else -inf


def _encode(number: float) -> bytes:
    """Returns a number in a form with a randomized hash. Chosen numbers can make a set of numbers quadratic."""
    return b"%d" % number if abs(number) < 1e19 and number == int(number) else repr(number).encode()


class Values:
    """The distinct JSON scalars at one path. A number is stored as bytes."""

    def __init__(self, scalars: list[Any]) -> None:
        """Creates the set. Each index is built when a policy first needs it."""
        self._numbers = [rounded(each) for each in scalars if type(each) in _NUMBERS]
        self.scalars = {each for each in scalars if type(each) not in _NUMBERS}.union(map(_encode, self._numbers))

    @unlocked_property
    def strings(self) -> list[str]:
        """The strings in ascending order."""
        return sorted(each for each in self.scalars if isinstance(each, str))

    @unlocked_property
    def joined(self) -> str:
        """The concatenated strings, in which one search shows that none of them contains a text."""
        return "\0".join(self.strings)

    @unlocked_property
    def _reversed_strings(self) -> list[str]:
        return sorted(each[::-1] for each in self.strings)

    def with_prefix(self, prefix: str) -> list[str]:
        """Returns the strings that start with a text."""
        start = bisect_left(self.strings, prefix)
        return self.strings[start : start + self.count_affix(prefix, is_suffix=False)]

    def count_affix(self, text: str, *, is_suffix: bool) -> int:
        """Returns the number of strings that start with a text, or that end with it."""
        strings, prefix = (self._reversed_strings, text[::-1]) if is_suffix else (self.strings, text)
        start = itemgetter(slice(len(prefix)))
        return bisect_right(strings, prefix, key=start) - bisect_left(strings, prefix)

    @unlocked_property
    def lowercase(self) -> set[str]:
        """The strings in lower case."""
        return set(map(str.lower, self.strings))

    @unlocked_property
    def numbers(self) -> list[float]:
        """The numbers in ascending order."""
        return sorted(self._numbers)

    @unlocked_property
    def addresses(self) -> list[tuple[int, int]]:
        """The version and the value of each IP address, in ascending order."""
        addresses = []
        for text in filter(_resembles_address, self.strings):
            with suppress(ValueError):
                address = ip_address(text)
                addresses.append((address.version, int(address)))
        return sorted(addresses)


_NO_VALUES = Values([])


class Document:
    """The scalars of a JSON object by dot-separated path. Arrays add nothing to a path."""

    def __init__(self, root: dict[str, Any]) -> None:
        """Flattens the object without recursion."""
        self._scalars: defaultdict[str | bytes, list[Any]] = defaultdict(list)
        self._values: dict[str, Values] = {}
        self._objects = Counter[str | bytes]()
        """The number of objects at each path within an array."""
        self._with_scalars = Counter[str | bytes]()
        self._with_objects = Counter[str | bytes]()
        """The number of those objects in which a path's last key has scalars, and in which it has objects."""
        pending = [("", key, child, False) for key, child in root.items()]  # Siblings share their prefix.
        while pending:
            prefix, name, node, is_in_array = pending.pop()
            if len(prefix) + len(name) > PATH_CHARACTERS_MAX:
                continue
            path = prefix + name
            stored = _key(path)
            prefix = f"{path}."
            is_array = isinstance(node, list)
            items = node if is_array else [node]
            scalars = list[Any]()
            objects = 0
            for item in items:
                if (kind := type(item)) is list:
                    items += item
                elif kind is dict:
                    pending += [(prefix, key, child, is_in_array or is_array) for key, child in item.items()]
                    objects += 1
                else:
                    scalars.append(item)
            if scalars:
                self._scalars[stored] += scalars
            if objects and (is_in_array or is_array):
                self._objects[stored] += objects
            if is_in_array and scalars:
                self._with_scalars[stored] += 1
            if is_in_array and objects:
                self._with_objects[stored] += 1

    def has_item_without(self, parent: str, path: str, is_leaf: bool) -> bool:
        """Returns whether only some objects at `parent` within an array have scalars at `path`, or else objects."""
        holders = self._with_scalars if is_leaf else self._with_objects
        return 0 < holders[_key(path)] < self._objects[_key(parent)]

    def values(self, path: str) -> Values:
        """Returns the values at a path, which are empty if the path does not exist."""
        if path not in self._values:
            if not (scalars := self._scalars.get(_key(path))):
                return _NO_VALUES  # The policies of a topic can name thousands of keys.
            self._values[path] = Values(scalars)
        return self._values[path]


def _key(path: str) -> str | bytes:
    """Replaces a long path with its digest, because every child of a long key repeats that key."""
    return path if len(path) <= 64 else sha256(path.encode(errors="surrogatepass")).digest()


def attribute_document(attributes: Attributes) -> object:
    """Returns the input of policies with the scope MessageAttributes. They ignore Binary attributes."""
    root: dict[str, Any] = {}
    for name, (data_type, value) in attributes.items():
        if data_type == "String.Array":
            root[name] = items if isinstance(items := _decode(value), list) else []
        elif data_type.startswith("Number") and isinstance(value, str):
            with suppress(ValueError):
                root[name] = _parse_integer(value) if value.lstrip("+-").isdigit() else float(value)
        elif isinstance(value, str):
            root[name] = value
    return Document(root) if attributes else None


def body_document(message: str) -> object:
    """Returns the input of policies with the scope MessageBody. Only a JSON object can match."""
    return Document(root) if isinstance(root := _decode(message), dict) else None


def _decode(text: str | bytes) -> object:
    """Returns a JSON value, or None. Unlike msgspec, the standard library accepts lone surrogates and huge numbers."""
    try:
        return json.loads(text, parse_int=_parse_integer, parse_constant=int)  # `int` rejects NaN and Infinity.
    except (ValueError, RecursionError):
        return None


def _parse_integer(text: str) -> float:
    return int(text) if len(text) < 1000 else float(text)  # `int` limits the number of digits.
