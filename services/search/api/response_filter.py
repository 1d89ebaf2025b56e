"""The parameter `filter_path`, which selects parts of a response."""

import re
from functools import lru_cache
from typing import TypeAlias

from msgspec import Raw
from msgspec.json import Decoder, encode

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import glob_matches

CHARACTERS_MAX = 4096
_Paths: TypeAlias = frozenset[tuple[str, ...]]
"""The parts of the paths that are still to be matched. An empty path has matched completely."""
_MATCHED: tuple[str, ...] = ()
_OMITTED = b""
_decode_object = Decoder(dict[str, Raw]).decode
_decode_array = Decoder(list[Raw]).decode
_is_array_of_scalars = re.compile(rb"\[\s*+[^\[\]{][^\[{]*+").fullmatch


class ResponseFilter:
    """A list of paths with `*` and `**`. Those that start with `-` are removed before the others are selected."""

    def __init__(self, text: str) -> None:
        """Parses the parameter. Raises SearchError."""
        if len(text) > CHARACTERS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[filter_path] must not be longer than {CHARACTERS_MAX} characters")
        paths = [path.strip() for path in text.split(",") if path.strip()]
        self._includes = frozenset(_split(path) for path in paths if not path.startswith("-"))
        self._excludes = frozenset(_split(path[1:]) for path in paths if path.startswith("-"))

    def apply(self, body: bytes) -> bytes:
        """Filters a JSON value. Values that are selected whole are not decoded, so they keep their notation."""
        empty = b"[]" if body.startswith(b"[") else b"{}"
        if self._excludes:
            body = _Pass(keeps_matches=False).select(body, self._excludes) or empty
        if self._includes:
            body = _Pass(keeps_matches=True).select(body, self._includes) or empty
        return body


class _Pass:
    """One traversal of a response, which keeps either the values that match or all others."""

    def __init__(self, *, keeps_matches: bool) -> None:
        self._keeps_matches = keeps_matches
        self._descend = lru_cache(_descend)  # The hits of a response repeat their keys.

    def select(self, value: bytes | memoryview, paths: _Paths) -> bytes:
        """Returns the filtered value, or `_OMITTED`."""
        check_deadline()
        opening = value[:1]
        if opening == b"{":
            return self._select_members(_decode_object(value), paths)
        if opening == b"[" and not _is_array_of_scalars(value):
            return self._select_elements(_decode_array(value), paths)
        # The value has no keys, so no path can match.
        return _OMITTED if self._keeps_matches else bytes(value)

    def _select_elements(self, elements: list[Raw], paths: _Paths) -> bytes:
        joined = bytearray()
        for element in elements:
            if selected := self.select(memoryview(element), paths):
                joined += b","
                joined += selected
        if not joined:
            return _OMITTED
        without_first_comma = memoryview(joined)[1:]
        return b"".join((b"[", without_first_comma, b"]"))

    def _select_members(self, members: dict[str, Raw], paths: _Paths) -> bytes:
        selected = {}
        for key, value in members.items():
            below = self._descend(paths, key)
            if _MATCHED in below:
                if self._keeps_matches:
                    selected[key] = value
            elif not below:
                if not self._keeps_matches:
                    selected[key] = value
            elif part := self.select(memoryview(value), below):
                selected[key] = Raw(part)
        return encode(selected) if selected else _OMITTED


def _split(path: str) -> tuple[str, ...]:
    """Splits a path at the dots that no backslash escapes."""
    parts = path.replace("\\.", "\0").split(".")
    return tuple(part.replace("\0", ".") for part in parts)


def _descend(paths: _Paths, key: str) -> _Paths:
    """Returns the paths that apply below `key`. As in OpenSearch, `**` matches one or more keys."""
    below = set()
    for path in paths:
        check_deadline()
        if glob_matches(path[0], key):
            below.add(path[1:])
            if path[0] == "**":
                below.add(path)
    return frozenset(below)
