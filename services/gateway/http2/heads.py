"""Converts between HTTP/2 header blocks and the gateway's heads (RFC 9113, section 8).

`net.rpc.http2.validation` has already rejected what HTTP/2 forbids: connection-specific fields, line breaks, and
missing, repeated or late pseudo-headers. This module rejects input that is valid in HTTP/2 framing but ambiguous as
HTTP/1.1 text. For example, a space in a path would end the request target.
"""

import re
from functools import lru_cache

from net.http.fields import CACHE_KEY_BYTES_MAX
from net.http.message import HttpError, HttpLimits
from net.rpc.http2 import Field, HeaderBlock, encode_headers
from services.gateway.proxy.heads import (
    FORBIDDEN_TRAILERS,
    REQUEST_ID,
    Fields,
    RequestHead,
    ResponseHead,
    parse_header_lines,
)

_TOKEN = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+").fullmatch
_METHOD = re.compile(rb"[A-Z][A-Z0-9_-]*").fullmatch
"""Matches an upper-case HTTP method. Accepting `post` would let a request bypass the route for POST."""
_TARGET = re.compile(rb"/[!\x22$-~]*").fullmatch
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search
_TE_TRAILERS = encode_headers([(b"te", b"trailers")])
_REQUEST_ID_NAME = encode_headers([(REQUEST_ID, b"")])[:-1]
"""The encoded X-Request-Id field up to the length of its value."""
_COLON = ord(":")
"""The first byte of a pseudo-header's name."""
_REQUEST_ID_LINE = REQUEST_ID + b": "
_SHORT_STRING_BYTES_MAX = 126
"""The longest HPACK string whose length takes one byte (RFC 7541, 5.2)."""


class Http2Request:
    """A parsed HTTP/2 request head. Requests with an identical header block share one instance."""

    __slots__ = ("head", "is_websocket", "method", "target")

    def __init__(self, block: HeaderBlock, limits: HttpLimits) -> None:
        """Parses the header block of a request. Raises HttpError if the request cannot be forwarded."""
        pseudo: dict[bytes, bytes] = {}
        hosts: list[bytes] = []
        cookie_count = 0
        fields: list[Field] = []
        for name, value in block.fields:
            if _CONTROL(value):
                raise HttpError(400, "a control character in a header field")
            if name[0] == _COLON:
                pseudo[name] = value
            elif name == b"host":
                hosts.append(value)
            elif _TOKEN(name):
                fields.append((name, value))
                if name == b"cookie":
                    cookie_count += 1
            else:
                raise HttpError(400, "a malformed name of a header field")
        self.method = pseudo[b":method"]
        protocol = pseudo.get(b":protocol")
        self.is_websocket = self.method == b"CONNECT" and protocol == b"websocket"
        if self.is_websocket:
            self.method = b"GET"  # Routes and HTTP/1.1 servers expect GET.
        elif protocol is not None:
            raise HttpError(501, "websocket is the only supported value of :protocol")  # RFC 9220, section 3
        elif self.method == b"CONNECT":
            raise HttpError(405, "CONNECT is not supported: this is not a forward proxy")
        if not _METHOD(self.method):
            raise HttpError(400, "a malformed method")
        self.target = pseudo[b":path"]
        if len(self.target) > limits.target_bytes_max:
            raise HttpError(414, "the request target is too long")
        if not _TARGET(self.target):
            raise HttpError(400, "the path is malformed")
        if len(fields) - cookie_count > limits.headers_max:
            raise HttpError(431, "the request has too many header fields")
        authorities = [value for value in (pseudo.get(b":authority"), *hosts) if value is not None]
        if len({value.lower() for value in authorities}) != 1:
            raise HttpError(400, "exactly one host is required, by :authority or Host")  # Section 8.3.1.
        host = authorities[0]
        if not host:
            raise HttpError(400, "the host is malformed")
        self.head = RequestHead(fields, host=host)
        if (self.head.length or 0) > limits.body_bytes_max:
            raise HttpError(413, f"the request's body is larger than {limits.body_bytes_max} bytes")


def forwardable_trailers(fields: Fields) -> list[Field]:
    """Returns the trailers that may be forwarded, with lower-case names."""
    return [(name.lower(), value) for name, value in fields if name.lower() not in FORBIDDEN_TRAILERS]


def encode_response_head(head: ResponseHead) -> bytes:
    """Encodes a response head as an HTTP/2 header block."""
    encode = _encode_response_block if len(head.lines) <= CACHE_KEY_BYTES_MAX else _encode_response_block.__wrapped__
    return encode(head.status, head.lines, head.length == 0)


@lru_cache(maxsize=1024)
def _encode_response_block(status: int, lines: bytes, is_empty: bool) -> bytes:
    fields = parse_header_lines(lines)
    if is_empty:
        # END_STREAM implies the length, and gRPC clients would treat the header as metadata.
        fields = [field for field in fields if field != (b"content-length", b"0")]
    return encode_headers([(b":status", b"%d" % status), *fields])


def encode_request_id(request_id: bytes) -> bytes:
    """Encodes X-Request-Id. It bypasses the field cache, from which unique values would evict useful entries."""
    if len(request_id) > _SHORT_STRING_BYTES_MAX:
        return encode_headers([(REQUEST_ID, request_id)])
    return b"%b%c%b" % (_REQUEST_ID_NAME, len(request_id), request_id)


def encode_request(
    method: bytes,
    scheme: bytes,
    host: bytes,
    target: bytes,
    lines: bytes,
    length: int | None,
    *,
    takes_trailers: bool,
    is_websocket: bool = False,
) -> bytes:
    """Returns the HPACK header block of an upstream request. `lines` holds its headers in HTTP/1.1 format."""
    request_id_field = b""
    if lines.startswith(_REQUEST_ID_LINE):
        line, _, lines = lines.partition(b"\r\n")
        request_id_field = encode_request_id(line[len(_REQUEST_ID_LINE) :].strip())
    encode_lines = _encode_request_lines if len(lines) <= CACHE_KEY_BYTES_MAX else _encode_request_lines.__wrapped__
    pseudo = [(b":method", method), (b":scheme", scheme), (b":authority", host), (b":path", target)]
    if is_websocket:
        pseudo = [(b":method", b"CONNECT"), (b":protocol", b"websocket"), *pseudo[1:]]
    block = encode_headers(pseudo) + encode_lines(lines)
    if length is not None:
        block += encode_headers([(b"content-length", b"%d" % length)])
    if takes_trailers:
        block += _TE_TRAILERS
    return block + request_id_field


@lru_cache(maxsize=1024)
def _encode_request_lines(lines: bytes) -> bytes:
    return encode_headers(parse_header_lines(lines))


def parse_response_head(block: HeaderBlock, method: bytes, *, ended: bool) -> ResponseHead:
    """Returns the head of an upstream's response to a `method` request. `ended` means that no body follows."""
    head = block.memo
    if not isinstance(head, ResponseHead):
        _, status = block.fields[0]  # `:status` is the only pseudo-header of a response.
        lines = b"".join(b"%b: %b\r\n" % field for field in block.fields[1:])
        head = ResponseHead(int(status), lines, block.content_length)
        block.memo = head
    has_no_body = method == b"HEAD" or head.status in (204, 304)
    body_follows = not ended and not has_no_body
    if body_follows or head.length == 0:
        return head
    lines = head.lines
    if head.length is None and not has_no_body:
        lines += b"content-length: 0\r\n"  # HTTP/1.1 clients do not see END_STREAM.
    return ResponseHead(head.status, lines, 0)
