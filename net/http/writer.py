"""Serialization of HTTP/1.1 message heads (RFC 9112)."""

import re
from collections.abc import Sequence
from email.utils import formatdate
from functools import lru_cache

from net.http.message import Response
from net.http.url import Url

REASONS = {
    100: "Continue", 101: "Switching Protocols", 103: "Early Hints",
    200: "OK", 201: "Created", 202: "Accepted", 204: "No Content", 206: "Partial Content",
    301: "Moved Permanently", 302: "Found", 303: "See Other", 304: "Not Modified", 307: "Temporary Redirect",
    308: "Permanent Redirect", 400: "Bad Request", 401: "Unauthorized", 403: "Forbidden", 404: "Not Found",
    405: "Method Not Allowed", 408: "Request Timeout", 409: "Conflict", 411: "Length Required",
    412: "Precondition Failed", 413: "Content Too Large", 414: "URI Too Long", 415: "Unsupported Media Type",
    416: "Range Not Satisfiable", 422: "Unprocessable Content", 429: "Too Many Requests",
    431: "Request Header Fields Too Large", 500: "Internal Server Error", 501: "Not Implemented",
    502: "Bad Gateway", 503: "Service Unavailable", 504: "Gateway Timeout", 505: "HTTP Version Not Supported",
}  # fmt: skip
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"
SHORT_BYTES = 64 * 1024
TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,256}")
"""The syntax of an HTTP token, such as a header name or a method (RFC 9110, section 5.6.2)."""
_FORBIDDEN_VALUE = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_FRAMING_HEADERS = frozenset(
    {"connection", "content-length", "expect", "te", "trailer", "transfer-encoding", "upgrade"}
)
"""Framing headers, which callers may not set. Duplicates would allow request smuggling."""
_WITH_LENGTH = frozenset({"POST", "PUT", "PATCH"})


@lru_cache(maxsize=1024)
def http_date(wall_s: int) -> str:
    """Formats a Unix time as an IMF-fixdate (RFC 9110, 5.6.7)."""
    return formatdate(wall_s, usegmt=True)


def has_no_body(status: int) -> bool:
    """Returns whether the status forbids a body and a Content-Length (RFC 9110, 6.4.1)."""
    return status < 200 or status in (204, 304)


def encode_head(response: Response, wall_s: float, *, length: int | None, chunked: bool, close: bool) -> bytes:
    """Encodes the status line and the header fields.

    Raises ValueError if a field would allow response splitting, since handlers may put user input into headers.
    """
    status = response.status
    lines = [f"HTTP/1.1 {status} {REASONS.get(status, 'Unknown')}", f"date: {http_date(int(wall_s))}"]
    if not has_no_body(status):
        if response.content_type:
            lines.append(f"content-type: {response.content_type}")
        if length is not None:
            lines.append(f"content-length: {length}")
        elif chunked:
            lines.append("transfer-encoding: chunked")
    for name, value in response.headers:
        lines.append(f"{name}: {value}")
    if close:
        lines.append("connection: close")
    if (spell := response.spell_name) is not None:
        for index in range(1, len(lines)):
            name, _, value = lines[index].partition(":")
            lines[index] = f"{spell(name)}:{value}"
    breaks = len(lines) + 1  # One CRLF ends each line, and one more ends the head.
    lines += ("", "")
    head = "\r\n".join(lines)
    if head.count("\r") != breaks or head.count("\n") != breaks or "\0" in head:
        raise ValueError("a response header holds a line break")
    return head.encode("latin-1")


def encode_short_response(response: Response, wall_s: float) -> bytes | None:
    """Encodes a complete short response whose headers are printable. Returns None for any other response."""
    body = response.body
    if type(body) is not bytes or len(body) > SHORT_BYTES or has_no_body(response.status) or response.spell_name:
        return None
    try:
        prefix = _cached_head_prefix(response.status, response.content_type, int(wall_s))
        if not response.headers:
            return b"%b%d\r\n\r\n%b" % (prefix, len(body), body)
        lines = list(map(": ".join, response.headers))
        if not all(map(str.isprintable, lines)):
            return None
        header_block = "\r\n".join(lines).encode("latin-1")
        return b"%b%d\r\n%b\r\n\r\n%b" % (prefix, len(body), header_block, body)
    except ValueError:
        return None  # `encode_head` reports the error.


@lru_cache(maxsize=256)
def _cached_head_prefix(status: int, content_type: str, wall_s: int) -> bytes:
    """Returns the cached head, up to the Content-Length value, of a response with only the default headers."""
    response = Response(status, content_type=content_type)
    head = encode_head(response, wall_s, length=0, chunked=False, close=True)
    return head.removesuffix(b"0\r\nconnection: close\r\n\r\n")


def encode_chunk(part: bytes | memoryview) -> bytes:
    """Encodes one HTTP/1.1 body chunk. `part` must not be empty, which would end the body."""
    return b"".join((b"%x\r\n" % len(part), part, b"\r\n"))


@lru_cache(maxsize=1024)
def _validate_header_name(name: str) -> str:
    """Validates a request header name and returns it in lower case. Raises ValueError."""
    if not TOKEN.fullmatch(name):
        raise ValueError(f"the header name {name!r} is malformed")
    if name.lower() in _FRAMING_HEADERS:
        raise ValueError(f"the header {name} is set by the client itself")
    return name.lower()


def encode_request_head(
    method: str, url: Url, headers: Sequence[tuple[str, str]], *, length: int | None, close: bool
) -> bytes:
    """Encodes the request line and the header fields. `length` is the body size, or None for chunked encoding.

    `headers` may set anything except the framing headers. Raises ValueError for an invalid method or header.
    """
    if not TOKEN.fullmatch(method) or method.upper() == "CONNECT":
        raise ValueError(f"{method!r} is not a supported method")
    lines = [f"{method} {url.target} HTTP/1.1"]
    hosts = 0
    for name, value in headers:
        if _validate_header_name(name) == "host":
            hosts += 1
        if _FORBIDDEN_VALUE.search(value):
            raise ValueError(f"the header {name} has control characters in it")
        lines.append(f"{name}: {value.strip()}")
    if not hosts:
        lines.insert(1, f"Host: {url.authority}")
    elif hosts > 1:
        raise ValueError("there is more than one Host header")
    if length is None:
        lines.append("Transfer-Encoding: chunked")
    elif length or method.upper() in _WITH_LENGTH:
        lines.append(f"Content-Length: {length}")
    if close:
        lines.append("Connection: close")
    try:
        return "\r\n".join((*lines, "", "")).encode("latin-1")
    except UnicodeEncodeError as error:
        raise ValueError("a header has characters beyond Latin-1 in it") from error
