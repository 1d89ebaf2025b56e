"""The parameter `filter_path`, which selects parts of a response."""

import asyncio
import re
from typing import TypeAlias

from msgspec import Raw
from msgspec.json import Decoder, encode

from runtime.pacing import CooperativeYielder
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import glob_matches

CHARACTERS_MAX = 4096
_LONG_KEY_LENGTH = 1024
_KNOWN_SIZE_MAX = 100_000
"""The size of a request's cached results, in units of about 50 bytes."""
_BYTES_PER_US = 200
SMALL_VALUES_MAX = 50_000
"""The most values of a small response, estimated from its punctuation. Each takes about 100 bytes to filter."""
SMALL_WORK_MAX = 500_000
"""The most work for a small response: the number of paths times its values, and one more value per 64 bytes."""
CONCURRENT_SMALL_RESPONSES = 8
_Paths: TypeAlias = frozenset[tuple[str, ...]]
"""The parts of the paths that are still to be matched."""
_decode_object = Decoder(dict[str, Raw]).decode
_decode_array = Decoder(list[Raw]).decode
_is_array_of_scalars = re.compile(rb"\[\s*+[^\[\]{][^\[{]*+").fullmatch


def _split(path: str) -> tuple[str, ...]:
    return tuple(part.replace("\0", ".") for part in path.replace("\\.", "\0").split("."))


def _descend(paths: _Paths, key: str) -> _Paths:
    """Returns the paths that apply below `key`. An empty path means that one has matched.

    As in OpenSearch, `**` matches one or more keys.
    """
    below: set[tuple[str, ...]] = set()
    for path in paths:
        if glob_matches(path[0], key):
            below.update((path, path[1:]) if path[0] == "**" else (path[1:],))
    return frozenset(below)


class FilterSlots:
    """Limits the responses that a node filters at once. Small responses do not wait for large ones."""

    def __init__(self) -> None:
        self._small = asyncio.Semaphore(CONCURRENT_SMALL_RESPONSES)
        self._large = asyncio.Semaphore(1)

    def for_body(self, body: bytes, paths: int) -> asyncio.Semaphore:
        values = sum(map(body.count, (b",", b"[", b"{")))
        is_small = values <= SMALL_VALUES_MAX and paths * (values + len(body) // 64) <= SMALL_WORK_MAX
        return self._small if is_small else self._large


class ResponseFilter:
    """A list of paths with `*` and `**`. Those that start with `-` are removed before the others are selected."""

    def __init__(self, text: str, slots: FilterSlots | None = None) -> None:
        """Parses the parameter. Raises SearchError."""
        if len(text) > CHARACTERS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[filter_path] must not be longer than {CHARACTERS_MAX} characters")
        paths = [each.strip() for each in text.split(",") if each.strip()]
        self._includes = frozenset(_split(each) for each in paths if each[0] != "-")
        self._excludes = frozenset(_split(each[1:]) for each in paths if each[0] == "-")
        self._slots = slots or FilterSlots()
        self._yielder = CooperativeYielder()
        self._known: dict[tuple[_Paths, str], _Paths] = {}
        self._known_size = 0

    async def apply(self, body: bytes) -> bytes:
        """Filters a JSON value. Values that are selected whole are not decoded, so they keep their notation."""
        async with self._slots.for_body(body, len(self._includes) + len(self._excludes)):
            for paths, includes in ((self._excludes, False), (self._includes, True)):
                if paths:
                    body = await self._select(body, paths, includes) or (b"[]" if body[:1] == b"[" else b"{}")
        return body

    async def _select(self, value: bytes | memoryview, paths: _Paths, includes: bool) -> bytes:
        """Returns the filtered value, or nothing if it is omitted."""
        if self._yielder.should_yield(2 + len(value) // _BYTES_PER_US):
            await asyncio.sleep(0)
        if value[:1] not in (b"[", b"{") or _is_array_of_scalars(value):
            return b"" if includes else bytes(value)
        if value[:1] == b"{":
            return await self._select_members(_decode_object(value), paths, includes)
        return await self._select_elements(_decode_array(value), paths, includes)

    async def _select_elements(self, elements: list[Raw], paths: _Paths, includes: bool) -> bytes:
        joined = bytearray()
        for element in elements:
            if selected := await self._select(memoryview(element), paths, includes):
                joined += b","
                joined += selected
        return b"".join((b"[", memoryview(joined)[1:], b"]")) if joined else b""

    async def _select_members(self, members: dict[str, Raw], paths: _Paths, includes: bool) -> bytes:
        entries = {}
        for key, child in members.items():
            if self._yielder.should_yield(2 * len(paths)):
                await asyncio.sleep(0)
            if (below := self._known.get((paths, key))) is None:
                below = await self._descend_and_remember(paths, key)
            if (matches := () in below) or not below:
                if matches == includes:
                    entries[key] = child
            elif selected := await self._select(memoryview(child), below, includes):
                entries[key] = Raw(selected)
        return encode(entries) if entries else b""

    async def _descend_and_remember(self, paths: _Paths, key: str) -> _Paths:
        """Caches the result of `_descend`, because the hits of a response repeat their keys."""
        if len(key) >= _LONG_KEY_LENGTH:
            return await self._descend_in_steps(paths, key)
        if (below := _descend(paths, key)) == paths:
            below = paths
        if self._known_size < _KNOWN_SIZE_MAX:
            self._known_size += 8 + len(key) // 32 + len(below) * (below is not paths)
            self._known[paths, key] = below
        return below

    async def _descend_in_steps(self, paths: _Paths, key: str) -> _Paths:
        below: _Paths = frozenset()
        for path in paths:
            await self._yielder.record_work(len(key) // 8)
            below |= _descend(frozenset([path]), key)
        return below
