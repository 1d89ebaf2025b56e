"""Parses commands from a connection's byte stream.

Most reads contain only complete commands, and hiredis parses those. It has two pitfalls: a bare array header
(`*100000000`) makes it allocate 800 MB, and it accepts non-string elements. Input that may contain the former never
reaches it. The latter shows up as fewer `$` than elements, unless a value contains more, so callers must also check
`are_strings`. Partial and inline commands are parsed here, with no allocation for data that has not arrived.
"""

import re
from collections.abc import Callable, Iterable

import hiredis

from services.cache.protocol.inline import UnbalancedQuotes, split_inline

LINE_BYTES_MAX = 64 << 10
ARGUMENTS_MAX = 1 << 20
STRING_BYTES_MAX = 512 << 20
COMMAND_BYTES_MAX = 128 << 20
"""Maximum bytes of a command, transaction or script. The write must fit in the in-memory Raft log, because no snapshot
is taken until a majority has all of it.
"""
TOO_LONG = f"a command, transaction or script is limited to {COMMAND_BYTES_MAX >> 20} MB"
UNAUTHENTICATED_ARGUMENTS_MAX = 10
UNAUTHENTICATED_STRING_BYTES_MAX = 16 << 10
SMALL_BYTES = 64 << 10
"""The maximum size of a bulk string that is parsed in place. Longer strings are collected in chunks."""

_find_huge_array_header = re.compile(rb"\*[0-9]{7}").search
"""Searches for the header of an oversized RESP array. Bytes within a value can be a false positive."""
_MINUS = ord("-")
"""The byte value of `-`. An `in` test is ten times faster with an int than with `bytes`."""
_HTTP = (b"post", b"host:")
"""Prefixes of HTTP lines. Rejecting them stops web pages from sending commands in request bodies."""
_NUMBER = re.compile(rb"-?[0-9]{1,18}")


class MalformedRequest(Exception):
    """A protocol error. The client gets an error reply and is disconnected."""


class CommandReader:
    """Parses the bytes of one connection into commands: lists of a name and its arguments.

    `feed` returns complete commands. After a protocol error it returns no more, and `fault` holds the error.
    """

    __slots__ = (
        "_bulk_bytes_max",
        "_chunks",
        "_declared_count",
        "_hiredis",
        "_missing_bytes",
        "_partial_argv",
        "_partial_argv_bytes",
        "_unparsed",
        "fault",
        "is_unauthenticated",
    )

    def __init__(self, bulk_bytes_max: Callable[[], int] = lambda: STRING_BYTES_MAX) -> None:
        """Creates a reader. The callback `bulk_bytes_max` returns the current value of `proto-max-bulk-len`."""
        self._bulk_bytes_max = bulk_bytes_max
        self.is_unauthenticated = False
        """Whether the client is unauthenticated, so that stricter size limits apply."""
        self.fault: MalformedRequest | None = None
        self._hiredis = hiredis.Reader(notEnoughData=None)
        """The hiredis parser for complete commands, which holds no data between calls."""
        self._unparsed = b""
        """The buffered bytes of an incomplete line or short string, kept until more input arrives."""
        self._partial_argv: list[bytes] = []
        self._partial_argv_bytes = 0
        """The total size of the arguments in `_partial_argv`."""
        self._declared_count = 0
        """The number of arguments that the current command's array header declared, or 0 between commands."""
        self._chunks: list[bytes] = []
        self._missing_bytes = 0
        """Bytes still to be received of the large bulk string that is being read, including its CRLF."""

    @property
    def buffered_bytes(self) -> int:
        return len(self._unparsed) + sum(map(len, self._chunks)) + self._partial_argv_bytes

    def feed(self, data: bytes) -> list[list[bytes]]:
        is_between_commands = not self._unparsed and not self._declared_count
        if is_between_commands and not self.is_unauthenticated and data[-1:] == b"\n":
            commands = self._parse_with_hiredis(data)
            if commands is not None:
                return commands
        commands = []
        try:
            self._parse_incrementally(data, commands)
        except MalformedRequest as fault:
            self.fault = fault
        return commands

    def _parse_with_hiredis(self, data: bytes) -> list[list[bytes]] | None:
        """Parses input that consists only of complete commands. Returns None if it may contain anything else."""
        if _find_huge_array_header(data) is not None or (_MINUS in data and data.find(b"$-") >= 0):
            return None
        parser = self._hiredis
        gets = parser.gets
        try:
            parser.feed(data)
            first = gets()
            second = gets()
            commands = [first] if second is None else [first, second, *iter(gets, None)]
            count = len(commands)
            word_count = len(first) if second is None else sum(map(len, commands))
            # An incomplete command adds markers but yields no result. Few values contain these markers.
            is_whole = data.count(b"*") == count and data.count(b"$") == word_count
            if not is_whole and data.startswith(b"*"):
                # A value may contain a marker, so count only those at the start of a line.
                is_whole = data.count(b"\r\n*") == count - 1 and data.count(b"\r\n$") == word_count
            if is_whole and all(commands) and not parser.has_data():
                return commands
        except (hiredis.ProtocolError, TypeError):
            pass  # Invalid RESP, or not an array.
        self._hiredis = hiredis.Reader(notEnoughData=None)
        return None

    def _parse_incrementally(self, data: bytes, commands: list[list[bytes]]) -> None:
        if self._missing_bytes:
            consumed = len(data[: self._missing_bytes])
            self._chunks.append(data[:consumed])
            self._missing_bytes -= consumed
            if self._missing_bytes:
                return
            self._partial_argv.append(self._join_chunks())
            self._partial_argv_bytes += len(self._partial_argv[-1])
            data = data[consumed:]
        data = self._unparsed + data
        self._unparsed = b""
        position = 0
        while True:
            if self._declared_count and len(self._partial_argv) == self._declared_count:
                commands.append(self._partial_argv)
                self._partial_argv = []
                self._partial_argv_bytes = 0
                self._declared_count = 0
            if position == len(data):
                return
            if self._declared_count:
                consumed = self._parse_bulk_string(data, position)
            else:
                consumed = self._parse_first_line(data, position, commands)
            if not consumed:
                self._unparsed = data[position:]
                return
            position += consumed

    def _parse_first_line(self, data: bytes, position: int, commands: list[list[bytes]]) -> int:
        """Consumes a command's first line and returns its length, or 0 if it is incomplete."""
        is_array = data.startswith(b"*", position)
        end = data.find(b"\n", position, position + LINE_BYTES_MAX)
        if end < 0:
            if len(data) - position >= LINE_BYTES_MAX:
                raise MalformedRequest("too big mbulk count string" if is_array else "too big inline request")
            return 0
        line = data[position:end].removesuffix(b"\r")
        if is_array:
            count = _parse_length(line[1:])
            if count is None or count > ARGUMENTS_MAX:
                raise MalformedRequest("invalid multibulk length")
            if self.is_unauthenticated and count > UNAUTHENTICATED_ARGUMENTS_MAX:
                raise MalformedRequest("unauthenticated multibulk length")
            self._declared_count = max(count, 0)
        else:
            try:
                command = split_inline(line)
            except UnbalancedQuotes:
                raise MalformedRequest("unbalanced quotes in request") from None
            if command and command[0].lower() in _HTTP:
                raise MalformedRequest("HTTP requests are not accepted")
            if command:
                commands.append(command)
        return end + 1 - position

    def _parse_bulk_string(self, data: bytes, position: int) -> int:
        """Consumes the next bulk string, or the start of a long one. Returns the bytes consumed, possibly 0."""
        if not data.startswith(b"$", position):
            raise MalformedRequest(f"expected '$', got '{chr(data[position])}'")
        end = data.find(b"\r\n", position, position + LINE_BYTES_MAX)
        if end < 0:
            if len(data) - position >= LINE_BYTES_MAX:
                raise MalformedRequest("too big bulk count string")
            return 0
        size = _parse_length(data[position + 1 : end])
        if size is None or size < 0 or (size > SMALL_BYTES and size > self._bulk_bytes_max()):
            raise MalformedRequest("invalid bulk length")
        if self.is_unauthenticated and size > UNAUTHENTICATED_STRING_BYTES_MAX:
            raise MalformedRequest("unauthenticated bulk length")
        if self._partial_argv_bytes + size > COMMAND_BYTES_MAX:
            raise MalformedRequest(TOO_LONG)
        begin = end + 2
        if len(data) - begin >= size + 2:
            self._partial_argv.append(data[begin : begin + size])
            self._partial_argv_bytes += size
            return begin + size + 2 - position
        if size <= SMALL_BYTES:
            return 0
        self._chunks.append(data[begin:])
        self._missing_bytes = size + 2 - (len(data) - begin)
        return len(data) - position

    def _join_chunks(self) -> bytes:
        """Joins the chunks of a long string without its CRLF, which may span the last two chunks."""
        chunks, self._chunks = self._chunks, []
        last = chunks.pop()
        if len(last) == 1:
            last = chunks.pop() + last
        return b"".join([*chunks, last[:-2]])


def are_strings(argv: Iterable[object]) -> bool:
    """Returns whether all arguments are strings."""
    return _STRINGS.issuperset(map(type, argv))


_STRINGS = frozenset({bytes})


def _parse_length(text: bytes) -> int | None:
    return int(text) if _NUMBER.fullmatch(text) is not None else None
