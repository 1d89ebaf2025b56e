"""Attribute values, which stay in their JSON form, such as `{"N": "1"}`.

`Normalizer` makes values canonical: numbers and base64 have one spelling, and sets are sorted. Two canonical values are
therefore equal exactly if their dictionaries are equal. No function modifies a value in place.
"""

import binascii
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from services.documents.model.errors import invalid, invalid_parameter, malformed
from services.documents.model.numbers import normalize_number, number_size
from structures.memoize import memoize

Value = dict[str, Any]
Item = dict[str, Value]

ITEM_BYTES_MAX = 400 * 1024
STORED_BYTES_MAX = 4 << 20
"""The limit on an item's stored form, which must fit in a log entry. Only numbers with large exponents can reach it."""
REQUEST_DIGITS_MAX = 8 << 20
"""The limit on the total length of a request's numbers when they are written without exponents."""
DEPTH_MAX = 32
NAME_BYTES_MAX = 65535
SCALAR_TYPES = ("S", "N", "B")
SET_TYPES = ("SS", "NS", "BS")
ITEM_TOO_LARGE = "Item size has exceeded the maximum allowed size"
TOO_DEEP = "Nesting Levels have exceeded supported limits"
JSON_TYPES: dict[str, type] = {
    **dict.fromkeys(SCALAR_TYPES, str),
    **dict.fromkeys((*SET_TYPES, "L"), list),
    "BOOL": bool,
    "NULL": bool,
    "M": dict,
}
_EMPTY_SETS = {
    "SS": "An string set  may not be empty",
    "NS": "An number set  may not be empty",
    "BS": "Binary sets should not be empty",
}


def type_of(value: Value) -> str:
    """Returns the type descriptor of a canonical value."""
    return next(iter(value))


def text_size(text: str) -> int:
    """Returns the length of the text in UTF-8 bytes."""
    return len(text) if text.isascii() else len(text.encode())


def binary_size(encoded: str) -> int:
    """Returns the number of bytes that canonical base64 text represents."""
    padding = encoded[-2:].count("=")
    return len(encoded) // 4 * 3 - padding


@memoize(4, weigh=lambda content: 2 * len(content))
def _decode_binary(content: str) -> bytes:
    """Decodes base64. The cache serves conditions that compare one large value hundreds of times."""
    return binascii.a2b_base64(content)


def ordered(value: Value) -> Any:
    """Returns a Python object that sorts as the scalar value does. Code point order equals UTF-8 byte order."""
    ((kind, content),) = value.items()
    if kind == "S":
        return content
    if kind == "N":
        return Decimal(content)
    return _decode_binary(content)


def make_set(kind: str, members: set[str]) -> Value:
    """Returns the canonical set of the given canonical members."""
    return {kind: sorted(members, key=Decimal) if kind == "NS" else sorted(members)}


def _normalize_binary(text: str) -> str:
    try:
        return binascii.b2a_base64(binascii.a2b_base64(text, strict_mode=True), newline=False).decode()
    except ValueError:
        raise malformed("A binary value is not valid base64") from None


class Normalizer:
    """Validates the values of one request. It stops early in an oversized item or request, which bounds its time."""

    __slots__ = ("_digits", "_digits_max", "_remaining_bytes")

    def __init__(self) -> None:
        self._digits = 0
        """The total length of the request's canonical numbers so far."""
        self._digits_max = 0
        """The value of `_digits` above which the current item or value is too large to store."""
        self._remaining_bytes = 0
        """ITEM_BYTES_MAX minus a lower bound on the size of the current item or value so far."""

    def item(self, raw: dict[str, Any]) -> Item:
        """Returns the canonical form of a decoded JSON item or key. The caller checks the exact size."""
        self._remaining_bytes = ITEM_BYTES_MAX
        self._digits_max = self._digits + STORED_BYTES_MAX
        return self._attributes(raw, 1)

    def value(self, raw: Any) -> Value:
        """Returns the canonical form of a decoded JSON attribute value."""
        self._remaining_bytes = ITEM_BYTES_MAX
        self._digits_max = self._digits + STORED_BYTES_MAX
        return self._value(raw, 1)

    def _count(self, minimum_bytes: int) -> None:
        self._remaining_bytes -= minimum_bytes
        if self._remaining_bytes < 0:
            raise invalid(ITEM_TOO_LARGE)

    def _number(self, text: str) -> str:
        number = normalize_number(text)
        self._digits += len(number)
        if len(number) > 4:  # A short number is not worth measuring for a lower bound.
            self._remaining_bytes -= number_size(number) - 1
        if self._remaining_bytes < 0 or self._digits > self._digits_max:
            raise invalid(ITEM_TOO_LARGE)
        if self._digits > REQUEST_DIGITS_MAX:
            raise invalid(f"The numbers of the request exceed {REQUEST_DIGITS_MAX} bytes without their exponents")
        return number

    def _set(self, kind: str, members: list[Any]) -> Value:
        if not members:
            raise invalid_parameter(_EMPTY_SETS[kind])
        self._count(len(members))
        if any(type(member) is not str for member in members):
            raise malformed(f"A member of a set of type {kind} is not a string")
        if kind == "SS":
            unique = set(members)
        elif kind == "NS":
            unique = set(map(self._number, members))
        else:
            unique = set(map(_normalize_binary, members))
        if len(unique) != len(members):
            raise invalid_parameter(f"Input collection [{', '.join(members)[:1024]}] contains duplicates.")
        return make_set(kind, unique)

    def _attributes(self, raw: dict[str, Any], depth: int) -> Item:
        self._count(2 * len(raw))
        for name in raw:
            if not name:
                raise invalid_parameter("Empty attribute name")
            # A character has at most 4 bytes, so a short name need not be measured.
            if len(name) > NAME_BYTES_MAX // 4 and text_size(name) > NAME_BYTES_MAX:
                raise invalid_parameter("Attribute name is too large, must be less than 65536 bytes")
        item = {}
        for name, value in raw.items():
            item[name] = self._value(value, depth)
        return item

    def _value(self, raw: Any, depth: int) -> Value:
        if depth > DEPTH_MAX:
            raise invalid(TOO_DEEP)
        if type(raw) is dict and len(raw) == 1:  # A fast path for the most common types.
            if type(raw.get("S")) is str or type(raw.get("BOOL")) is bool:
                return raw
            number = raw.get("N")
            if type(number) is str:
                return {"N": self._number(number)}
        if type(raw) is not dict:
            if raw is not None:
                raise malformed("An attribute value is not a JSON object")
            raw = {}
        if len(raw) != 1:
            raw = {kind: content for kind, content in raw.items() if kind in JSON_TYPES and content is not None}
        if len(raw) > 1:
            raise invalid(
                "Supplied AttributeValue has more than one datatypes set, "
                "must contain exactly one of the supported datatypes"
            )
        kind, content = next(iter(raw.items()), ("", None))
        if content is None or kind not in JSON_TYPES:
            raise invalid("Supplied AttributeValue is empty, must contain exactly one of the supported datatypes")
        actual: type = type(content)
        if actual is not JSON_TYPES[kind]:
            raise malformed(f"An attribute value of type {kind} has the wrong JSON type")
        if kind == "N":
            content = self._number(content)
        elif kind == "B":
            content = _normalize_binary(content)
        elif kind == "M":
            content = self._attributes(content, depth + 1)
        elif kind == "L":
            self._count(len(content))
            content = [self._value(element, depth + 1) for element in content]
        elif kind in SET_TYPES:
            return self._set(kind, content)
        elif kind == "NULL" and not content:
            raise invalid_parameter("Null attribute value types must have the value of true")
        return {kind: content}


def value_size(value: Value) -> int:
    """Returns the bytes that a value counts toward the size of an item."""
    ((kind, content),) = value.items()
    if kind in _SCALAR_SIZES:
        return _SCALAR_SIZES[kind](content)
    # A map or a list has an overhead of 3 bytes, and of 1 byte per element.
    if kind == "M":
        return 3 + len(content) + item_size(content)
    if kind == "L":
        return 3 + len(content) + sum(map(value_size, content))
    if kind in SET_TYPES:
        member_kind = kind[0]
        return sum(map(_SCALAR_SIZES[member_kind], content))
    return 1  # BOOL or NULL.


def item_size(item: Item) -> int:
    """Returns the size of an item in bytes, including the attribute names."""
    size = text_size("".join(item))
    for value in item.values():
        if "S" in value:
            size += text_size(value["S"])
        elif "N" in value:
            size += number_size(value["N"])
        else:
            size += value_size(value)
    return size


def value_depth(value: Value) -> int:
    """Returns the number of nesting levels, which is 1 for a scalar."""
    children = value["M"].values() if "M" in value else value.get("L", ())
    return 1 + max(map(value_depth, children), default=0)


_SCALAR_SIZES: dict[str, Callable[[str], int]] = {"S": text_size, "N": number_size, "B": binary_size}
