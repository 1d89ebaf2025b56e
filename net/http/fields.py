"""Parsing of header fields, including those that control message framing and connection reuse.

Clients repeat the same headers, and servers respond with nearly identical ones. Parsed header blocks are therefore
cached by their bytes, and so are individual lines.
"""

import re
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from net.http.message import HttpError

ViewT = TypeVar("ViewT")
T = TypeVar("T")

CACHE_ENTRIES_MAX = 1024
"""Maximum entries per cache. A full cache is cleared, so that untrusted peers cannot exhaust memory."""
CACHE_KEY_BYTES_MAX = 1024
FIELD = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+):[\t ]*+([\t -~\x80-\xff]*)").fullmatch
"""A header field as in RFC 9112, section 5, without obsolete line folding."""
RESPONSE_CONTROL_HEADERS = frozenset({b"connection", b"content-length", b"transfer-encoding", b"upgrade"})
"""Response headers that control framing and connection reuse."""
REQUEST_CONTROL_HEADERS = RESPONSE_CONTROL_HEADERS | {b"expect", b"host"}
_LENGTH = re.compile(rb"[0-9]{1,19}").fullmatch
is_host = re.compile(rb"[^\x00- \x7f-\xff/?#@\\]{1,260}").fullmatch
"""Matches a valid host with an optional port. It rejects slashes, which are ambiguous in cache keys, and text much
longer than a DNS name (253 characters).
"""


class MessageFields(Generic[ViewT]):
    """A parsed header block, shared by messages with identical headers."""

    # Class-level defaults, because most messages override few of them.
    view: ViewT
    """The application's form of the headers, built by the `view` callback given to `CachingHeaderParser`."""
    status = 0
    """Response status, or 0 for a request."""
    is_new = False
    """Whether the block or one of its lines was not seen recently, in which case the block is unlikely to repeat."""
    host: bytes | None = None
    length: int | None = None
    """Content-Length in bytes, or None if absent."""
    is_chunked = False
    has_body = False
    """Whether the message is chunked or has a Content-Length above 0."""
    connection: frozenset[bytes] = frozenset()
    """Tokens of the Connection header, in lower case."""
    upgrade = b""
    """The protocol offered or accepted in the Upgrade header."""
    expects_continue = False
    """Whether the client is waiting for 100 Continue (RFC 9110, 10.1.1)."""

    def __init__(self, lines: list[bytes], others: list[tuple[bytes, bytes, bytes]]) -> None:
        """Parses a message's header fields. Raises HttpError if the framing headers are invalid or conflict."""
        self.lines = lines
        """The raw header lines, without line terminators."""
        self.interpreted = others
        """The raw line, lower-case name and value of each header that the parser acts on, such as Host."""
        encoding = b""
        for _, name, value in others:
            if name == b"host":
                if self.host is not None:
                    raise HttpError(400, "exactly one Host header is required")  # RFC 9112, 3.2
                self.host = value
            elif name == b"connection":
                self.connection |= {token.strip() for token in value.lower().split(b",")}
            elif name == b"content-length":
                if self.length is not None or not _LENGTH(value):
                    raise HttpError(400, "the Content-Length header is malformed or repeated")
                self.length = int(value)
                self.has_body = self.length > 0
            elif name == b"transfer-encoding":
                if encoding or not value:
                    raise HttpError(400, "the Transfer-Encoding header is empty or repeated")
                encoding = value.lower()
            elif name == b"upgrade":
                self.upgrade = value
            elif name == b"expect":
                self.expects_continue = value.lower() == b"100-continue"
        if encoding:
            if self.length is not None:
                raise HttpError(400, "the message has both Content-Length and Transfer-Encoding")
            if encoding != b"chunked":
                raise HttpError(501, "only the chunked transfer encoding is supported")
            self.is_chunked = self.has_body = True
        if self.upgrade and b"upgrade" not in self.connection:
            self.upgrade = b""

    def is_keep_alive(self, version: bytes) -> bool:
        """Returns whether the connection is persistent (RFC 9112, 9.3)."""
        return b"close" not in self.connection and (version == b"1.1" or b"keep-alive" in self.connection)


class CachingHeaderParser(Generic[ViewT]):
    """A caching header parser, shared by many connections."""

    def __init__(self, view: Callable[[MessageFields[ViewT]], ViewT], names: frozenset[bytes]) -> None:
        """Creates a parser. `view` converts parsed fields to the caller's representation, once per cached block.
        `names` are the fields to interpret: `REQUEST_CONTROL_HEADERS` or `RESPONSE_CONTROL_HEADERS`, plus those that
        `view` needs.
        """
        self._view = view
        self._names = names
        self.requests: dict[bytes, MessageFields[ViewT]] = {}
        """Parsed request headers, keyed by their raw bytes."""
        self.heads: dict[bytes, Any] = {}
        """A reader's parsed message heads, keyed by their raw bytes including the start line."""
        self.targets: dict[bytes, None] = {}
        """The set of request targets (URLs) seen in requests whose headers were already cached."""
        self._uninterpreted_lines: dict[bytes, None] = {}
        """A cache of validated header lines whose values the parser does not have to interpret."""
        self._interpreted_lines: dict[bytes, tuple[bytes, bytes, bytes]] = {}
        """A cache of the entries for `MessageFields.interpreted`, by raw line."""

    def parse(self, block: bytes, status: int = 0) -> MessageFields[ViewT]:
        """Parses a header block that ends with an empty line. Raises HttpError."""
        lines = block.split(b"\r\n")
        del lines[-2:]  # The final CRLF and the empty line leave two empty parts.
        uninterpreted = self._uninterpreted_lines
        interpreted = []
        is_new = False
        for line in [line for line in lines if line not in uninterpreted]:
            entry = self._interpreted_lines.get(line)
            if entry is None:
                match = FIELD(line)
                if match is None:
                    raise HttpError(400, "a header field is malformed")
                name = match[1].lower()
                if name not in self._names:
                    add_to_cache(uninterpreted, line, None)
                    is_new = True
                    continue
                entry = self._interpret(line, name, match[2])
            interpreted.append(entry)
        fields: MessageFields[ViewT] = MessageFields(lines, interpreted)
        if status:
            fields.status = status
        if is_new:
            fields.is_new = True
        fields.view = self._view(fields)
        return fields

    def _interpret(self, line: bytes, name: bytes, value: bytes) -> tuple[bytes, bytes, bytes]:
        """Returns and caches a valid line's entry in `MessageFields.interpreted`. Raises HttpError for a bad host."""
        trimmed = value.rstrip(b"\t ")
        if name == b"host" and value and not is_host(trimmed):
            raise HttpError(400, "the host is malformed")
        entry = line, name, trimmed
        add_to_cache(self._interpreted_lines, line, entry)
        return entry


def add_to_cache(known: dict[bytes, T], block: bytes, value: T) -> None:
    """Caches `value` under `block`, unless that is too long. Clears the cache if it is full."""
    if len(block) <= CACHE_KEY_BYTES_MAX:
        if len(known) >= CACHE_ENTRIES_MAX:
            known.clear()
        known[block] = value
