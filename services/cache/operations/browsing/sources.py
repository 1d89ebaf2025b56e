"""Reads keys, and the elements of each type of collection, in batches."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from net.http import HttpError
from services.cache.glob import linear_superset, matcher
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
        following, names = await self.connection.run("SCAN", cursor, "MATCH", superset, "COUNT", count, *options)
        return following.decode(), list(map(Element, names if superset == self.pattern else self._filter(names)))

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
        run = self.connection.run
        key = self.key
        if not self.is_ordered:
            following, words = await run("HSCAN" if self.type == "hash" else "SSCAN", key, cursor, "COUNT", count)
            return following.decode(), _pairs(words) if self.type == "hash" else list(map(Element, words))
        if self.type == "stream":
            entries = await run("XREVRANGE", key, "+" if cursor == START else cursor, "-", "COUNT", count + 1)
            return entries[count][0].decode() if entries[count:] else START, [Element(*e) for e in entries[:count]]
        if not cursor.isdecimal():
            raise HttpError(400, "the cursor is invalid")
        start = int(cursor)
        end = int(cursor) + count
        read = ("LRANGE", key, start, end - 1) if self.type == "list" else ("ZRANGE", key, start, end - 1, "WITHSCORES")
        words, length = await self.connection.run_all([read, (LENGTH_COMMANDS[self.type], key)])
        if self.type == "list":
            found = [Element(b"%d" % index, (word,)) for index, word in enumerate(words, start)]
        else:
            found = _pairs(words)
        return str(end) if end < length else START, found

    async def find(self, name: bytes) -> Element | None:
        """Returns the element with this name, or None."""
        run = self.connection.run
        key = self.key
        if self.type == "set":
            return Element(name) if await run("SISMEMBER", key, name) else None
        if self.type == "stream":
            return next((Element(*entry) for entry in await run("XRANGE", key, name, name, "COUNT", 1)), None)
        value = await run({"list": "LINDEX", "hash": "HGET", "zset": "ZSCORE"}[self.type], key, name)
        return None if value is None else Element(name, (value,))


def _pairs(words: list[Any]) -> list[Element]:
    return [Element(name, (value,)) for name, value in zip(words[::2], words[1::2], strict=True)]
