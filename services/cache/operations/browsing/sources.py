"""Reads keys, and the elements of each type of collection, in batches."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from net.http import HttpError
from services.cache.algorithms.glob import linear_superset, matcher
from services.cache.operations.browsing.connection import Connection

START = "0"
"""The cursor before the first batch, and after the last one."""
MATCH_STEPS_MAX = 1 << 26
"""The limit of name length x pattern length, summed over a batch of keys. It takes about 0.15 seconds."""
LENGTH_COMMANDS = {
    "string": "STRLEN",
    "list": "LLEN",
    "hash": "HLEN",
    "set": "SCARD",
    "zset": "ZCARD",
    "stream": "XLEN",
}
_LOOKUP_COMMANDS = {"list": "LINDEX", "hash": "HGET", "zset": "ZSCORE"}


class Element(NamedTuple):
    """A key, or an element of a collection."""

    name: bytes
    """The key, list index, hash field, member or stream ID."""
    values: Sequence[bytes] = ()
    """The value of a list element or a hash field, a member's score, or a stream entry's fields and values."""


@dataclass(slots=True)
class Keys:
    """The keys of a database that match a glob pattern and, unless it is empty, a type.

    A node cannot interrupt SCAN, so it gets a pattern that takes linear time. The rest of the match is done here.
    """

    connection: Connection
    pattern: bytes = b"*"
    type: str = ""
    is_approximate: bool = False
    """Whether a name was returned without being compared with the whole pattern."""
    is_ordered = False
    count_max = 2000

    async def read(self, cursor: str, count: int) -> tuple[str, list[Element]]:
        """Returns the next cursor, and the matches among about `count` keys."""
        options = ("TYPE", self.type) if self.type else ()
        superset = linear_superset(self.pattern)
        next_cursor, names = await self.connection.run("SCAN", cursor, "MATCH", superset, "COUNT", count, *options)
        if superset != self.pattern:
            names = self._filter(names)
        return next_cursor.decode(), [Element(name) for name in names]

    def _filter(self, names: list[bytes]) -> Iterator[bytes]:
        matches = matcher(self.pattern)
        steps = 0
        for name in sorted(names, key=len):
            steps += len(name) * len(self.pattern)
            if steps > MATCH_STEPS_MAX:
                self.is_approximate = True
                yield name
            elif matches(name):
                yield name


@dataclass(frozen=True, slots=True)
class Collection:
    """The elements of a key that is not a string. A stream starts with its newest entry."""

    connection: Connection
    key: bytes
    type: str
    count_max = 32
    """A node builds a reply at once, and small elements can be followed by very large ones."""

    @property
    def is_ordered(self) -> bool:
        return self.type not in ("hash", "set")

    async def read(self, cursor: str, count: int) -> tuple[str, list[Element]]:
        """Returns the next cursor and about `count` elements, or at most that many if they are ordered."""
        if self.type == "hash":
            next_cursor, words = await self.connection.run("HSCAN", self.key, cursor, "COUNT", count)
            return next_cursor.decode(), _pairs(words)
        if self.type == "set":
            next_cursor, members = await self.connection.run("SSCAN", self.key, cursor, "COUNT", count)
            return next_cursor.decode(), [Element(member) for member in members]
        if self.type == "stream":
            return await self._read_stream(cursor, count)
        return await self._read_by_index(cursor, count)

    async def _read_stream(self, cursor: str, count: int) -> tuple[str, list[Element]]:
        """Reads a batch of a stream. The cursor is the ID of the batch's first entry."""
        newest_id = "+" if cursor == START else cursor
        entries = await self.connection.run("XREVRANGE", self.key, newest_id, "-", "COUNT", count + 1)
        elements = [Element(entry_id, fields) for entry_id, fields in entries]
        if len(elements) <= count:
            return START, elements
        return elements[count].name.decode(), elements[:count]

    async def _read_by_index(self, cursor: str, count: int) -> tuple[str, list[Element]]:
        """Reads a batch of a list or a sorted set. The cursor is the index of the batch's first element."""
        if not cursor.isdecimal():
            raise HttpError(400, "the cursor is invalid")
        start = int(cursor)
        end = start + count
        read_length = (LENGTH_COMMANDS[self.type], self.key)
        if self.type == "list":
            words, length = await self.connection.run_all([("LRANGE", self.key, start, end - 1), read_length])
            elements = [Element(b"%d" % index, (word,)) for index, word in enumerate(words, start)]
        else:
            read_members = ("ZRANGE", self.key, start, end - 1, "WITHSCORES")
            words, length = await self.connection.run_all([read_members, read_length])
            elements = _pairs(words)
        next_cursor = str(end) if end < length else START
        return next_cursor, elements

    async def find(self, name: bytes) -> Element | None:
        """Returns the element with this name, or None."""
        if self.type == "set":
            is_member = await self.connection.run("SISMEMBER", self.key, name)
            return Element(name) if is_member else None
        if self.type == "stream":
            entries = await self.connection.run("XRANGE", self.key, name, name, "COUNT", 1)
            if not entries:
                return None
            entry_id, fields = entries[0]
            return Element(entry_id, fields)
        value = await self.connection.run(_LOOKUP_COMMANDS[self.type], self.key, name)
        if value is None:
            return None
        return Element(name, (value,))


def _pairs(words: list[Any]) -> list[Element]:
    return [Element(name, (value,)) for name, value in zip(words[::2], words[1::2], strict=True)]
