"""Parses RESP2 replies in bounded memory. No command returns a part of an element, so the parser cuts long strings."""

from collections import deque
from collections.abc import Generator
from hashlib import sha256
from typing import Any, TypeAlias, TypeVar

KEPT_BYTES_MAX = 8 << 20
"""The bytes of strings after which the replies to one request keep only `HEAD_BYTES` of each string."""
HEAD_BYTES = 4096

T = TypeVar("T")
_Parser: TypeAlias = Generator[None, None, T]
"""A generator that yields while it needs more input."""


class CutString(bytes):
    """The first bytes of a string. The attributes describe the whole string."""

    size: int
    digest: str
    has_search_text: bool


def size_of(data: bytes) -> int:
    """Returns the length of the whole string."""
    return data.size if isinstance(data, CutString) else len(data)


def digest_of(data: bytes) -> str:
    """Returns the SHA-256 digest of the whole string in hexadecimal."""
    return data.digest if isinstance(data, CutString) else sha256(data).hexdigest()


class ReplyReader:
    """A parser with the `feed` and `gets` methods of `hiredis.Reader`."""

    def __init__(self) -> None:
        self.search_text = b""
        """The text for `CutString.has_search_text`."""
        self.kept_bytes = 0
        """The bytes of the parsed replies, without the parts that were cut. The caller resets it for each request."""
        self._input = b""
        self._position = 0
        self._replies = deque[Any]()
        self._parser = self._parse_replies()

    def feed(self, data: bytes) -> None:
        self._input = self._input[self._position :] + data
        self._position = 0
        next(self._parser)

    def gets(self) -> Any:
        """Returns the next reply, or False if it is incomplete."""
        return self._replies.popleft() if self._replies else False

    def close(self) -> None:
        """Releases an incomplete reply, and the reference cycle between this object and its parser."""
        self._parser.close()

    def _parse_replies(self) -> _Parser[None]:
        while True:
            self._replies.append((yield from self._parse_reply()))

    def _parse_reply(self) -> _Parser[Any]:
        while (end := self._input.find(b"\r\n", self._position)) < 0:
            yield
        line = self._input[self._position : end]
        self._position = end + 2
        self.kept_bytes += len(line)
        kind = line[:1]
        text = line[1:]
        if kind == b"+":
            return text
        if kind == b"-":
            return Exception(text.decode(errors="replace"))
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"$":
            return (yield from self._parse_string(number))
        items = []
        for _ in range(number):
            items.append((yield from self._parse_reply()))  # noqa: PERF401
        return items

    def _parse_string(self, size: int) -> _Parser[bytes]:
        kept = min(size, max(HEAD_BYTES, KEPT_BYTES_MAX - self.kept_bytes))
        self.kept_bytes += kept
        if kept == size and (end := self._position + size) + 2 <= len(self._input):
            data = self._input[self._position : end]
            self._position = end + 2
            return data
        chunks = []
        missing = kept
        while missing:
            chunks.append((yield from self._take(missing)))
            missing -= len(chunks[-1])
        data = b"".join(chunks)
        chunks.clear()
        if kept < size:
            data = yield from self._skip_rest(CutString(data), size)
        while len(self._input) < self._position + 2:
            yield
        self._position += 2
        return data

    def _skip_rest(self, head: CutString, size: int) -> _Parser[CutString]:
        text = self.search_text
        digest = sha256(head)
        missing = size - len(head)
        window = head[-len(text) - 1 :]
        is_found = head.find(text) >= 0
        while missing:
            chunk = yield from self._take(missing)
            digest.update(chunk)
            missing -= len(chunk)
            window = window[-len(text) - 1 :] + chunk
            is_found = is_found or text in window
        head.digest = digest.hexdigest()
        head.size = size
        head.has_search_text = is_found
        return head

    def _take(self, bytes_max: int) -> _Parser[bytes]:
        while self._position == len(self._input):
            yield
        chunk = self._input[self._position : self._position + bytes_max]
        self._position += len(chunk)
        return chunk
