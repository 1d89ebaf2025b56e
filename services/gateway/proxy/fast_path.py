"""A fast path that parses most message heads by their layout, and leaves the rest to `net.http.reader`.

`net.http.layouts` validates a head with a few C-level operations. The cached layout then gives the position of each
header that the gateway interprets, and a template for the header lines to forward. Heads and entire requests that
repeat are also cached by their bytes. Heads that carry an ID never repeat, so a frequent layout of that kind is
compiled into a pattern instead, which splits the connection's next head in one step.

A head is plain if its only hop-by-hop header is `Connection: keep-alive` and its only framing is one Content-Length.
Anything unusual or invalid yields None.
"""

import re
from collections.abc import Collection, Sequence

from net.http.fields import add_to_cache, is_host
from net.http.layouts import LayoutCache, layout_pattern
from services.gateway.proxy.heads import FORWARDED, SPECIAL_REQUEST_HEADERS, HeadLayout, RequestHead, ResponseHead

REQUEST_LINE = re.compile(rb"(GET|HEAD|POST|PUT|DELETE|OPTIONS|PATCH) (/[!\x22$-~]*+) HTTP/1\.1\r\n")
"""The pattern of request lines that are eligible for the fast path."""
USES_BEFORE_COMPILING = 4096
"""The number of heads that must have a layout before it is compiled, and the minimum number of heads between two
compilations. Compiling takes milliseconds, so a client must not be able to cause it with a few requests.
"""
_STATUS = re.compile(rb"HTTP/1\.1 ([2-4][0-9][0-9]) [^\r]*+\r\n").match
"""Matches the status lines of the fast path. 5xx responses take the slow path."""
_WITHOUT_BODY = (b"204", b"304")
_LENGTH_DIGITS_MAX = 18
_SINGLE_REQUEST_HEADERS = frozenset({b"host", b"content-length", b"connection", b"cookie"})
"""Headers that a plain request has at most once. The full parser merges or rejects repeated ones."""
_SINGLE_RESPONSE_HEADERS = frozenset({b"content-length", b"connection"})
_UNUSUAL_REQUEST_HEADERS = SPECIAL_REQUEST_HEADERS - _SINGLE_REQUEST_HEADERS - FORWARDED
_UNUSUAL_RESPONSE_HEADERS = SPECIAL_REQUEST_HEADERS - _SINGLE_RESPONSE_HEADERS


class FastHeadParser:
    """A parser of plain HTTP request and response heads that caches layouts and repeated heads."""

    def __init__(self) -> None:
        self.requests: dict[bytes, RequestHead] = {}
        """The cache of parsed request heads, keyed by the raw bytes of their header block."""
        self.whole_requests: dict[bytes, tuple[bytes, bytes, RequestHead]] = {}
        """Method, target and head of requests without a body, keyed by the entire request."""
        self.responses: dict[bytes, ResponseHead] = {}
        """The cache of parsed response heads, keyed by their raw bytes."""
        self._valid_hosts: dict[bytes, None] = {}
        self._heads_since_compiling = 0
        self._request_layouts = LayoutCache(_analyze_request)
        self._response_layouts = LayoutCache(_analyze_response)

    def parse_request(self, block: bytes, lines_max: int) -> RequestHead | None:
        """Parses an uncached request header block with its empty line. Returns None if it needs the full parser."""
        found = self._request_layouts.split(b"\r\n" + block[:-4])
        if found is None:
            return None
        layout, values = found
        if len(values) > lines_max:
            return None
        head = self.build_request(layout, values)
        if head is None:
            return None
        if layout.is_unique:
            layout.uses += 1
            self._heads_since_compiling += 1
            if layout.pattern is None and min(layout.uses, self._heads_since_compiling) >= USES_BEFORE_COMPILING:
                self._heads_since_compiling = 0
                layout.pattern = re.compile(REQUEST_LINE.pattern + layout_pattern(layout.prefixes))
        elif self._request_layouts.is_repeated(block):
            add_to_cache(self.requests, block, head)
        return head

    def build_request(self, layout: HeadLayout, values: Sequence[bytes]) -> RequestHead | None:
        """Returns the head with these well-formed header `values`, or None if it needs the full parser."""
        host = values[layout.host_at]
        if host not in self._valid_hosts:
            if not is_host(host):
                return None
            add_to_cache(self._valid_hosts, host, None)
        if layout.connection_at >= 0 and values[layout.connection_at].lower() != b"keep-alive":
            return None
        length = None
        if layout.length_at >= 0:
            digits = values[layout.length_at]
            if not digits.isdigit() or len(digits) > _LENGTH_DIGITS_MAX:
                return None
            length = int(digits)
        return RequestHead.from_layout(layout, values, length)

    def parse_response(self, block: bytes) -> ResponseHead | None:
        """Parses the uncached head of a 2xx to 4xx response with a Content-Length. Returns None for any other head.

        `block` ends with the last header value, without a CRLF.
        """
        status = _STATUS(block)
        if status is None or status[1] in _WITHOUT_BODY:
            return None
        found = self._response_layouts.split(block)  # This also rejects control characters in the status line.
        if found is None:
            return None
        layout, values = found
        digits = values[layout.length_at]
        if not digits.isdigit() or len(digits) > _LENGTH_DIGITS_MAX:
            return None
        if layout.connection_at >= 0 and values[layout.connection_at].lower() != b"keep-alive":
            return None
        head = ResponseHead(int(status[1]), layout.template % tuple(values), int(digits), layout.has_request_id)
        if not layout.is_unique and self._response_layouts.is_repeated(block):
            add_to_cache(self.responses, block, head)
        return head


def _analyze_request(names: Sequence[bytes], prefixes: Sequence[bytes]) -> HeadLayout | None:
    if b"host" not in names or not _is_plain(names, _SINGLE_REQUEST_HEADERS, _UNUSUAL_REQUEST_HEADERS):
        return None
    return HeadLayout(names, prefixes, dropped=SPECIAL_REQUEST_HEADERS)


def _analyze_response(names: Sequence[bytes], prefixes: Sequence[bytes]) -> HeadLayout | None:
    if b"content-length" not in names or not _is_plain(names, _SINGLE_RESPONSE_HEADERS, _UNUSUAL_RESPONSE_HEADERS):
        return None
    return HeadLayout(names, prefixes, dropped={b"connection"})


def _is_plain(names: Sequence[bytes], single: Collection[bytes], unusual: frozenset[bytes]) -> bool:
    """Returns whether `names` has none of the `unusual` headers, and each `single` header at most once."""
    return unusual.isdisjoint(names) and all(names.count(name) <= 1 for name in single)
