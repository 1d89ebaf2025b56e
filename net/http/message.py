"""HTTP requests and responses, and the limits of a connection."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Self, TypeAlias
from urllib.parse import unquote

import msgspec

from net.http.body import NO_BODY, BodyStream

_PAIRS = re.compile(r"^([^:\n]++):[\t ]*+([^\n]*)", re.MULTILINE).findall
_SAMPLED_DIGITS = tuple("13579bdf")
"""The hexadecimal digits that end a `traceparent` header whose sampled flag is set."""


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Connection limits. A peer that exceeds one receives the status given below and is disconnected."""

    target_bytes_max: int = 8 * 1024
    """Maximum bytes of the request target (path and query). A longer target gets status 414."""
    header_bytes_max: int = 32 * 1024
    """Maximum bytes of the request line and all header fields, including trailers. Status: 431."""
    headers_max: int = 100
    """Maximum number of header fields in a request, including trailers. Status: 431."""
    body_bytes_max: int = 4 * 1024 * 1024
    """Maximum bytes of a request body, after chunked decoding. Status: 413."""
    body_size_error: str = "the {subject}'s body is larger than {limit} bytes"
    """The message of that error, for protocols whose clients match it. `{size}` is the size known so far."""
    buffered_bytes_max: int = 512 * 1024 * 1024
    """Maximum bytes of the bodies that a listener is receiving or handling. Status: 503, except for small bodies."""
    receive_s_max: float = 30.0
    """Maximum seconds from the first byte of a request to its last. Status: 408. A streamed body may take longer if at
    least `PROGRESS_BYTES_MIN` of it arrive in each such period.
    """
    idle_s_max: float = 120.0
    """Seconds that a connection may stay open between requests."""
    write_s_max: float = 60.0
    """Seconds that a peer may take to read the next part of a response."""
    half_closed_s_max: float = 30.0
    """Seconds for which the server keeps sending responses after the peer half-closes the connection."""
    ends_at_half_close: Callable[["Request"], bool] | None = None
    """Selects the requests that a half-close cancels at once, because it cannot be distinguished from a disconnect."""
    connections_max: int = 1024
    """Maximum open connections per listener. At the limit, a new connection evicts an idle one, or is closed if none is
    idle.
    """


class HttpError(Exception):
    """An error that a handler raises to respond with an error status and a one-line message."""

    def __init__(self, status: int, message: str, headers: Sequence[tuple[str, str]] = ()) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.headers = headers


class Headers:
    """The header fields of a message in their order. Names are lower case. Values are Latin-1, without leading or
    trailing whitespace (RFC 9110, 5.5).
    """

    __slots__ = ("fields", "first_values", "get", "may_be_sampled")

    def __init__(self, fields: Sequence[tuple[str, str]] = ()) -> None:
        self.fields = fields
        self.first_values = dict(reversed(fields))
        """The first value of each name."""
        self.get = self.first_values.get
        """Returns the first value for a lower-case name, or the default (None if not given)."""
        self.may_be_sampled = self.get("traceparent", "").endswith(_SAMPLED_DIGITS) or (
            "x-amzn-trace-id" in self.first_values and "Sampled=1" in self.first_values["x-amzn-trace-id"]
        )
        """Whether the message has a `traceparent` or an X-Ray header with the sampled flag. Neither is validated."""

    @classmethod
    def from_lines(cls, lines: Iterable[bytes]) -> Self:
        pairs = _PAIRS(b"\n".join(lines).decode("latin-1"))
        return cls([(name.lower(), value.rstrip("\t ")) for name, value in pairs])

    def get_all(self, name: str) -> list[str]:
        """Returns all values for a lower-case name, in the order received."""
        if len(self.first_values) == len(self.fields):
            return [self.first_values[name]] if name in self.first_values else []
        return [value for field_name, value in self.fields if field_name == name]

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return iter(self.fields)

    def __len__(self) -> int:
        return len(self.fields)


class Request(msgspec.Struct, frozen=True):
    """A request. The server either buffers `body` before it calls the handler, or lets the handler read `stream`."""

    method: str
    target: str
    """The request target as sent: path and query, still percent-encoded."""
    headers: Headers
    body: bytes
    version: str
    """The HTTP version: `1.0` or `1.1`."""
    peer: str = ""
    """The peer's `host:port`, or empty if the transport does not provide it."""
    stream: BodyStream = NO_BODY
    client_name: str = ""
    """The common name of the client certificate that TLS has verified, or empty."""
    transport: asyncio.Transport | None = None
    """The transport of an HTTP/1.1 connection, for a handler that passes the socket to another process."""

    @property
    def path(self) -> str:
        """The target's path, percent-decoded. Invalid UTF-8 becomes U+FFFD."""
        path = self.target.partition("?")[0]
        return unquote(path) if "%" in path else path

    @property
    def query(self) -> str:
        """The query string, still percent-encoded; empty if there is none."""
        return self.target.partition("?")[2]


class Response(msgspec.Struct, frozen=True):
    """A response. The chunks of an iterator body are not copied, so they must not be modified once yielded."""

    status: int = 200
    body: bytes | AsyncIterator[bytes | memoryview] = b""
    content_type: str = "text/plain; charset=utf-8"
    """The Content-Type, or empty to omit the header."""
    headers: Sequence[tuple[str, str]] = ()
    """The headers other than Content-Type, Content-Length, Transfer-Encoding, Connection and Date."""
    length: int | None = None
    """Total bytes of an iterator body; None selects chunked encoding (RFC 9112, 7.1). In a response to HEAD, which may
    omit the body, the length that GET would return.
    """
    spell_name: Callable[[str], str] | None = None
    """Returns a header's name in the case in which it is sent. None sends the names unchanged."""


Handler: TypeAlias = Callable[[Request], Awaitable[Response]]


def json_response(document: object, status: int = 200, headers: Iterable[tuple[str, str]] = ()) -> Response:
    """Returns a response with a JSON body."""
    return Response(status, msgspec.json.encode(document), "application/json", tuple(headers))


def text_error_response(error: HttpError) -> Response:
    """Returns the default plain-text response for an error."""
    return Response(error.status, f"{error.message}\n".encode(), headers=error.headers)
