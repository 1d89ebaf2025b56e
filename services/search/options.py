"""Typed access to the JSON objects of a request."""

import json
import math
import re
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

import msgspec

from runtime.durations import parse_duration
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, SearchError, unsupported
from structures.json_depth import exceeds_depth
from structures.json_values import decode_json_value

JSON_DEPTH_MAX = 100
PATTERN_LENGTH_MAX = 32_768
"""The length of a pattern of fields or indexes."""
DIAGNOSED_BYTES_MAX = 64 << 10
"""The size up to which JSON is parsed again to name a duplicate key."""
decode_floats_as_text = msgspec.json.Decoder(float_hook=str).decode
_STARS = re.compile(r"\*\*+")
_SPACE_AND_CONTROL_CHARACTERS = "".join(map(chr, range(ord(" ") + 1)))


def decode_json(data: bytes, error_type: str = PARSING, *, floats_as_text: bool = False) -> Any:
    """Decodes JSON. Raises SearchError if it is invalid or nested more than `JSON_DEPTH_MAX` levels deep."""
    try:
        value = decode_floats_as_text(data) if floats_as_text else decode_json_value(data)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise SearchError(error_type, f"failed to parse JSON: {error}") from None
    is_flat = data.find(b"[") < 0 and data.find(b"{", 1) < 0  # Searching is much faster than counting.
    if not is_flat and exceeds_depth(data, JSON_DEPTH_MAX):
        raise SearchError(error_type, f"the JSON is nested more than {JSON_DEPTH_MAX} levels deep")
    return value


def reject_duplicate_keys(data: bytes, value: Any) -> None:
    """Raises SearchError if an object in `data` repeats a key. `value` is the decoded `data`."""
    # The decoder keeps only the last entry, and every entry that it drops has a colon.
    if _count_colons(data) == msgspec.json.encode(value).count(b":"):
        return
    keys = _duplicate_keys(data) if len(data) <= DIAGNOSED_BYTES_MAX else []
    if keys:
        raise SearchError(PARSING, f"duplicate key [{keys[0]}] in an object")
    raise SearchError(PARSING, "duplicate key in an object")


def _count_colons(data: bytes) -> int:
    """Returns the number of colons in JSON, including those that its strings write as escapes."""
    colons = data.count(b":")
    if b"\\u003" in data:
        without_escaped_backslashes = data.replace(b"\\\\", b"")
        colons += without_escaped_backslashes.count(b"\\u003a")
        colons += without_escaped_backslashes.count(b"\\u003A")
    return colons


def _duplicate_keys(data: bytes) -> list[str]:
    duplicates: list[str] = []

    def collect(entries: list[tuple[str, Any]]) -> None:
        counts = Counter(key for key, _ in entries)
        duplicates.extend(key for key, count in counts.items() if count > 1)

    with suppress(ValueError, RecursionError):  # The limit on depth does not cover a dropped entry.
        json.loads(data, object_pairs_hook=collect)
    return duplicates


def trim(text: str) -> str:
    """Removes leading and trailing spaces and control characters, as Java's `String.trim` does."""
    return text.strip(_SPACE_AND_CONTROL_CHARACTERS)


def split_list(text: str) -> list[str]:
    """Returns the entries of a list setting that is written with commas."""
    entries = [entry.strip() for entry in text.split(",")]
    return [entry for entry in entries if entry]


def as_list(value: Any) -> list[Any]:
    """Returns a list unchanged, None as an empty list, and any other value as a list of one element."""
    if isinstance(value, list):
        return value
    return [] if value is None else [value]


def as_text(value: Any, error_type: str = PARSING) -> str:
    """Returns a JSON scalar as a string."""
    if isinstance(value, str):
        return value
    if isinstance(value, int | float):
        return str(value).lower()
    raise SearchError(error_type, f"expected a string, number or boolean but found [{type(value).__name__}]")


def parse_seconds(text: str) -> float:
    """Returns a duration such as `2m` in seconds. Raises SearchError."""
    try:
        if text.endswith("d"):  # `parse_duration` has no unit for days, and returns nanoseconds.
            return parse_duration(text.removesuffix("d") + "h") * 24e-9
        return parse_duration(text) * 1e-9
    except ValueError:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse the duration [{text}]") from None


def check_patterns(patterns: list[str]) -> list[str]:
    """Returns the patterns of a request. Raises SearchError if one is too long to compare with many names."""
    if max(map(len, patterns), default=0) > PATTERN_LENGTH_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a pattern is longer than {PATTERN_LENGTH_MAX} characters")
    return patterns


def glob_matches(pattern: str, name: str) -> bool:
    """Returns whether `name` matches a pattern in which only `*` is special."""
    if len(pattern) > len(name):
        literal_length = len(pattern) - pattern.count("*")
        if literal_length > len(name):
            return False
    if "**" in pattern:
        pattern = _STARS.sub("*", pattern)
    parts = pattern.split("*")
    if len(parts) == 1:
        return name == pattern
    if not name.startswith(parts[0]):
        return False
    position = len(parts[0])
    for part in parts[1:-1]:
        position = name.find(part, position)
        if position < 0:
            return False
        position += len(part)
    return name.endswith(parts[-1], position)


def matches_any(patterns: Iterable[str], name: str) -> bool:
    """Returns whether at least one pattern matches a name."""
    return any(glob_matches(pattern, name) for pattern in patterns)


class Options:
    """A JSON object that records which keys were read, so that `finish` can reject all others.

    Reading a key removes it from `unread`. A null is equivalent to an absent key. An invalid value raises SearchError.
    """

    __slots__ = ("_error_type", "name", "unread")

    def __init__(self, name: str, value: Any, error_type: str = PARSING) -> None:
        self.name = name
        self._error_type = error_type
        if not isinstance(value, dict):
            raise self.error("must be an object")
        self.unread: dict[str, Any] = value.copy()

    def error(self, problem: str) -> SearchError:
        return SearchError(self._error_type, f"[{self.name}] {problem}")

    def has(self, key: str) -> bool:
        """Returns whether an unread key has a value, without reading it."""
        return self.unread.get(key) is not None

    def get(self, key: str, default: Any = None) -> Any:
        value = self.unread.pop(key, None)
        return default if value is None else value

    def required(self, key: str) -> Any:
        if (value := self.unread.pop(key, None)) is None:
            raise self.error(f"requires [{key}]")
        return value

    def text(self, key: str, default: str | None = None) -> str:
        """Returns a string. The key is required if there is no default."""
        value = self.unread.pop(key, None)
        if value is None:
            if default is None:
                raise self.error(f"requires [{key}]")
            return default
        return value if type(value) is str else as_text(value, self._error_type)

    def texts(self, key: str) -> list[str]:
        """Returns a list of strings. One value need not be in an array."""
        return [as_text(value, self._error_type) for value in as_list(self.get(key))]

    def choice(self, key: str, choices: Collection[str], default: str) -> str:
        """Returns one of the lowercase `choices`. The request can write it in any case."""
        value = self.text(key, default).lower()
        if value not in choices:
            raise unsupported(f"[{self.name}] option [{key}] with the value [{value}]", self._error_type)
        return value

    def flag(self, key: str, default: bool = False) -> bool:
        if key not in self.unread:
            return default
        return self.choice(key, ("true", "false"), str(default)) == "true"

    def number(self, key: str, default: float, lowest: float = 0, highest: float = 2**31 - 1) -> float:
        """Returns a number from `lowest` to `highest`. The default need not be in that range."""
        if (value := self.unread.pop(key, None)) is None:
            return default
        try:
            number = float(value)
        except (TypeError, ValueError, OverflowError):
            number = math.nan  # It is in no range.
        if lowest <= number <= highest:
            return number
        raise self.error(f"option [{key}] must be a number between {lowest} and {highest}")

    def integer(self, key: str, default: int, lowest: int = 0, highest: int = 2**31 - 1) -> int:
        """Returns the result of `number` without its fractional part."""
        if key not in self.unread:
            return default
        return int(self.number(key, default, lowest, highest))

    def object(self, key: str) -> dict[str, Any]:
        """Returns a copy of an inner object, which is empty by default."""
        if key not in self.unread:
            return {}
        return Options(key, self.get(key, {}), self._error_type).unread

    def only_entry(self) -> tuple[str, Any]:
        """Removes and returns the only unread entry."""
        if len(self.unread) != 1:
            raise self.error(f"requires exactly one entry but found [{', '.join(self.unread)}]")
        return self.unread.popitem()

    def finish(self, *ignored: str) -> None:
        """Rejects every unread key except those in `ignored`."""
        for key in self.unread:
            if key not in ignored:
                raise unsupported(f"[{self.name}] option [{key}]", self._error_type)
