"""Message heads as they are forwarded, without hop-by-hop headers (RFC 9110, 7.6.1).

A request head, including its framing, is regenerated from the parsed form. The upstream therefore sees the same message
boundaries as the gateway, which prevents request smuggling.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import copy
from functools import lru_cache
from itertools import product
from operator import itemgetter
from typing import Self

from cluster.oidc.options import COOKIE_PREFIX
from net.bearer import INTERNAL_CLIENT
from net.http.fields import (
    REQUEST_CONTROL_HEADERS,
    RESPONSE_CONTROL_HEADERS,
    CachingHeaderParser,
    MessageFields,
    is_host,
)
from net.http.message import HttpError
from net.http.writer import REASONS, has_no_body, http_date
from net.rpc.transcoding.errors import rejection_body

Fields = Sequence[tuple[bytes, bytes]]
_HOP_BY_HOP = frozenset(
    {
        b"connection",
        b"http2-settings",
        b"keep-alive",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"transfer-encoding",
        b"upgrade",
    }
)
DESTINATION = b"destination"
"""The name of the header that gives the destination URL of a WebDAV COPY or MOVE request."""
REQUEST_ID = b"x-request-id"
HEADER_MARK = b"AWS"
"""A string that occurs in the header lines of every request with an AWS signature in its Authorization header."""
CREDENTIAL_HEADERS = frozenset(
    {b"authorization", b"x-consul-token", b"token", b"grpc-metadata-authorization", b"grpc-metadata-token"}
)
"""The request headers in which Orrery's own services accept credentials."""
FORWARDED = frozenset(
    (
        b"forwarded front-end-https true-client-ip x-client-ip x-cluster-client-ip x-forwarded-for x-forwarded-host"
        b" x-forwarded-port x-forwarded-prefix x-forwarded-proto x-forwarded-protocol x-forwarded-scheme"
        b" x-forwarded-server x-forwarded-ssl x-original-forwarded-for x-original-host x-original-url x-real-ip"
        b" x-rewrite-url x-url-scheme"
    ).split()
)
"""Headers in which proxies describe the original request. They are accepted only from trusted proxies."""


def _underscore_spellings(name: bytes) -> Iterator[bytes]:
    """Yields every spelling of a header name in which each hyphen is either retained or replaced by an underscore."""
    first, *words = name.split(b"-")
    for separators in product((b"-", b"_"), repeat=len(words)):
        yield first + b"".join(separator + word for separator, word in zip(separators, words, strict=True))


_UNDERSCORE_SPELLINGS = {spelling for name in FORWARDED for spelling in _underscore_spellings(name)} - FORWARDED
"""Underscore spellings of the forwarding headers, which CGI and WSGI servers treat as equal to them."""
SPECIAL_REQUEST_HEADERS = _HOP_BY_HOP | FORWARDED | _UNDERSCORE_SPELLINGS | {b"content-length", b"host", DESTINATION}
"""Request headers that need special handling. All others are forwarded unchanged."""
FORBIDDEN_TRAILERS = SPECIAL_REQUEST_HEADERS | {
    b"authorization",
    b"cookie",
    b"set-cookie",
    b"trailer",
    b"content-encoding",
    b"content-type",
}
"""Fields that are not allowed in trailers (RFC 9110, 6.5.1)."""
_FOR_CONNECTIONS = SPECIAL_REQUEST_HEADERS | {b"", b"close"}
"""The Connection header tokens that the gateway ignores when it removes hop-by-hop headers."""
_new_object = object.__new__
_LOGIN_COOKIE = COOKIE_PREFIX.encode()
_INTERNAL_CLIENT = INTERNAL_CLIENT.encode()
_find_sampled_traceparent = re.compile(rb"traceparent:[\t ]*+.{54}[13579bdf]").search
"""Finds a `traceparent` header whose value ends with an odd hexadecimal digit, which means that it is sampled."""
_COOKIE_NAME_BYTES = len(b"cookie:")


class HeadLayout:
    """The properties that all heads with the same sequence of header names share. See `net.http.layouts`."""

    def __init__(self, names: Sequence[bytes], prefixes: Sequence[bytes], dropped: Collection[bytes]) -> None:
        """Analyzes the fields with these lower-case `names` and raw `prefixes`. `dropped` fields are not forwarded."""
        self.names = names
        self.prefixes = prefixes
        self.hyphenated_names = _hyphenate(names)
        positions = {name: at for at, name in enumerate(names)}
        self.positions = positions if len(positions) == len(names) else None
        """The position of each header, or None if a name is repeated."""
        self.host_at = positions.get(b"host", -1)
        """The position of the Host header, or -1 if there is none. The next two attributes have the same form."""
        self.length_at = positions.get(b"content-length", -1)
        self.connection_at = positions.get(b"connection", -1)
        self.forwarded = [(name, at) for at, name in enumerate(names) if name in FORWARDED]
        """The name and position of each forwarding header."""
        self.has_authorization = b"authorization" in positions
        self.has_cookie = b"cookie" in positions
        agents_at = [at for at, name in enumerate(names) if name.endswith(b"user-agent")]
        self.user_agents_of = itemgetter(*agents_at) if agents_at else None
        """Selects the user agent headers from a head's values. It is None if the layout has no such header."""
        self.unmarked_user_agents: object = None
        """The last result of `user_agents_of` without the internal marker. A comparison is faster than a search."""
        self.has_request_id = REQUEST_ID in positions
        self.has_traceparent = b"traceparent" in positions
        self.is_unique = self.has_request_id or self.has_traceparent
        """Whether the heads carry an ID of their request, so that they are not worth caching."""
        self.uses = 0
        """The number of heads parsed with this layout, which decides when `pattern` is compiled."""
        self.pattern: re.Pattern[bytes] | None = None
        """Matches a request head with this layout. Its groups are the method, the target and the header values."""
        self.template = b"".join(
            b"%.0b" if name in dropped else prefix.replace(b"%", b"%%") + b"%b\r\n"
            for name, prefix in zip(names, prefixes, strict=True)
        )
        """The format string that turns all values into the header lines to forward. `%.0b` omits a value."""


class RequestHead:
    """A parsed request head and the headers to forward. One instance may be shared by many requests."""

    __slots__ = (
        "_fields", "_hyphenated_names", "_source", "_values",
        "forwarded", "host", "layout", "length", "lines", "may_be_sampled", "may_be_signed", "may_have_request_id",
    )  # fmt: skip

    _source: bytes
    """The bytes from which `fields` is parsed on demand, if the head has no layout."""
    _values: Sequence[bytes]
    """The header values in the order of `layout.names`, if the head has a layout."""

    def __init__(self, fields: Fields = (), *, host: bytes = b"") -> None:
        """Builds a request head from header fields whose framing is already validated. `host` is HTTP/2's `:authority`.
        Raises HttpError for a request that cannot be forwarded.
        """
        self._fields: Fields | None = [(name.lower(), value) for name, value in fields]
        self.layout: HeadLayout | None = None
        self._hyphenated_names: frozenset[bytes] | None = None
        self.length: int | None = None
        self.forwarded: list[tuple[bytes, bytes]] = []
        """The forwarding headers that earlier proxies added to the request, and any Destination header."""
        lines: list[bytes] = []
        cookies: list[bytes] = []
        for (lower, value), (name, _) in zip(self._fields, fields, strict=True):
            if lower not in SPECIAL_REQUEST_HEADERS:
                lines.append(b"%b: %b" % (name, value))
                if lower == b"cookie":
                    cookies.append(lines[-1])
            elif lower == b"host":
                host = value
            elif lower == b"content-length":
                self.length = int(value)
            elif lower in FORWARDED or lower == DESTINATION:
                self.forwarded.append((lower, value))
        if host and not is_host(host):
            raise HttpError(400, "the host is malformed")
        self.host = host
        self.lines = _strip_internal_marker(_strip_login_cookies(_join_header_lines(lines, cookies)))
        lower_lines = self.lines.lower()
        self.may_have_request_id = REQUEST_ID in lower_lines
        """Whether `lines` may contain an X-Request-Id header. If False, it certainly does not."""
        self.may_be_sampled = _find_sampled_traceparent(lower_lines)
        """The match for a sampled `traceparent` header in `lines`, or None if the request has no such header."""
        self.may_be_signed = self.lines.find(HEADER_MARK) >= 0
        """Whether the Authorization header may hold an AWS signature. If False, it certainly does not."""

    @classmethod
    def from_fields(cls, fields: MessageFields[Self]) -> Self:
        head = cls.__new__(cls)
        head._fields = None
        head.length = fields.length
        head.host = fields.host or b""
        head.forwarded = []
        head.layout = head._hyphenated_names = None
        lines = fields.lines.copy()
        cookies = []
        hop_by_hop = fields.connection - _FOR_CONNECTIONS
        if hop_by_hop:
            # Also hide them from the cache, which must not vary on headers that the upstream has not seen.
            lines = [line for line in lines if line.partition(b":")[0].lower() not in hop_by_hop]
        head._source = b"\r\n".join(lines)
        for line, name, value in fields.interpreted:
            if name in SPECIAL_REQUEST_HEADERS:
                lines.remove(line)
                if name in FORWARDED or name == DESTINATION:
                    head.forwarded.append((name, value))
            elif name == b"cookie" and name not in hop_by_hop:
                cookies.append(line)
        head.lines = _strip_internal_marker(_strip_login_cookies(_join_header_lines(lines, cookies)))
        lower_lines = head.lines.lower()
        head.may_have_request_id = REQUEST_ID in lower_lines
        head.may_be_sampled = _find_sampled_traceparent(lower_lines)
        head.may_be_signed = head.lines.find(HEADER_MARK) >= 0
        return head

    @staticmethod
    def from_layout(layout: HeadLayout, values: Sequence[bytes], length: int | None) -> "RequestHead":
        """Builds a plain head (see `fast_path`) from its validated header values."""
        head = _new_object(RequestHead)
        head._fields = None
        head.layout = layout
        head._values = values
        head._hyphenated_names = layout.hyphenated_names
        head.length = length
        head.host = values[layout.host_at]
        head.forwarded = []
        if layout.forwarded:
            for name, at in layout.forwarded:
                head.forwarded.append((name, values[at].rstrip()))
        lines = layout.template % tuple(values)
        user_agents_of = layout.user_agents_of
        if user_agents_of is not None and user_agents_of(values) != layout.unmarked_user_agents:
            if lines.find(_INTERNAL_CLIENT) < 0:
                layout.unmarked_user_agents = user_agents_of(values)
            else:
                lines = _strip_internal_marker(lines)
        head.lines = _strip_login_cookies(lines) if layout.has_cookie else lines
        head.may_have_request_id = layout.has_request_id
        head.may_be_sampled = _find_sampled_traceparent(lines.lower()) if layout.has_traceparent else None
        head.may_be_signed = layout.has_authorization and lines.find(HEADER_MARK) >= 0
        return head

    def with_content_length(self, length: int) -> "RequestHead":
        """Returns a copy of the head with Content-Length `length`, for a fully buffered body."""
        head = copy(self)
        head.length = length
        return head

    def with_fields(self, fields: Fields) -> "RequestHead":
        """Returns a copy with the given parsed header `fields`. The header lines sent upstream are unchanged."""
        head = copy(self)
        head._fields = list(fields)
        head.layout = None
        head._hyphenated_names = None
        return head

    @property
    def fields(self) -> Fields:
        """The lower-case name and the value of each header."""
        if self._fields is None:
            if self.layout is None:
                self._fields = parse_header_lines(self._source)
            else:
                self._fields = list(zip(self.layout.names, map(bytes.rstrip, self._values), strict=True))
        return self._fields

    def get(self, name: bytes) -> bytes | None:
        """Returns the first header with this lower-case name."""
        layout = self.layout
        if layout is not None and layout.positions is not None:
            at = layout.positions.get(name)
            return None if at is None else self._values[at].rstrip()
        for key, value in self.fields:
            if key == name:
                return value
        return None

    def get_all(self, name: bytes) -> list[bytes]:
        """Returns the values of all headers with this lower-case name."""
        layout = self.layout
        if layout is not None and layout.positions is not None:
            at = layout.positions.get(name)
            return [] if at is None else [self._values[at].rstrip()]
        return _values_of(self.fields, name)

    def has_any(self, names: frozenset[bytes]) -> bool:
        """Returns whether the head has a header in `names`. An underscore in its name counts as a hyphen."""
        if self._hyphenated_names is None:
            self._hyphenated_names = _hyphenate(name for name, _ in self.fields)
        return not names.isdisjoint(self._hyphenated_names)


class ResponseHead:
    """The status and headers of a response. It is immutable, because many responses may share it."""

    __slots__ = ("_fields", "length", "lines", "may_have_request_id", "status")

    def __init__(self, status: int, lines: bytes, length: int | None, has_request_id: bool | None = None) -> None:
        """Creates a head. A caller that knows `has_request_id` saves a search of `lines`."""
        self.status = status
        self.lines = lines
        """Header lines (`name: value` with CRLF), without framing headers other than Content-Length."""
        self.length = length
        """Size of the body that follows (0 for HEAD, regardless of the headers), or None if unknown."""
        if has_request_id is None:
            has_request_id = lines.lower().find(REQUEST_ID) >= 0
        self.may_have_request_id = has_request_id
        """Whether `lines` may contain an X-Request-Id header. False means that it certainly does not."""
        self._fields: Fields | None = None

    @classmethod
    def from_fields(cls, fields: MessageFields[Self]) -> Self:
        lines = fields.lines.copy()
        hop_by_hop = fields.connection - _HOP_BY_HOP - {b"close", b"content-length"}
        for line, name, _ in fields.interpreted:
            if name != b"content-length":
                lines.remove(line)
        if hop_by_hop:
            lines = [line for line in lines if line.partition(b":")[0].lower() not in hop_by_hop]
        length = 0 if has_no_body(fields.status) and fields.status != 101 else fields.length
        return cls(fields.status, b"".join(line + b"\r\n" for line in lines), length)

    @property
    def fields(self) -> Fields:
        """The lower-case name and the value of each header."""
        if self._fields is None:
            self._fields = parse_header_lines(self.lines)
        return self._fields

    @property
    def serialized(self) -> bytes:
        """The head serialized as HTTP/1.1, without connection-specific headers."""
        return b"%b%b\r\n" % (status_line(self.status), self.lines)

    def get(self, name: bytes) -> bytes | None:
        """Returns the first header with this lower-case name."""
        return next((value for key, value in self.fields if key == name), None)

    def with_changes(
        self, *, remove: Collection[bytes] = (), add: Fields = (), length: int | None = -1
    ) -> "ResponseHead":
        """Returns a copy without the headers in `remove` (lower case) and with `add`. Pass `length` if the body
        changes; -1 retains the current length.
        """
        lines = self.lines
        if remove:
            lines = b"".join(
                line for line in lines.splitlines(keepends=True) if line.partition(b":")[0].lower() not in remove
            )
        lines += b"".join(part for name, value in add for part in (name, b": ", value, b"\r\n"))
        return ResponseHead(self.status, lines, self.length if length == -1 else length)


def split_url(target: str) -> tuple[str, str] | None:
    """Returns the host and path of an absolute-form target, or None."""
    if not target.lower().startswith(("http://", "https://")):
        return None
    _, _, rest = target.partition("://")
    authority, _, path = rest.partition("/")
    if not is_host(authority.encode("latin-1")):
        return None
    return authority, "/" + path


def parse_header_lines(lines: bytes) -> list[tuple[bytes, bytes]]:
    """Parses header lines into lower-case names and values."""
    pairs = (line.partition(b":") for line in lines.splitlines())
    return [(name.lower(), value.strip()) for name, _, value in pairs]


def _values_of(fields: Fields, name: bytes) -> list[bytes]:
    return [value for key, value in fields if key == name]


def _hyphenate(names: Iterable[bytes]) -> frozenset[bytes]:
    return frozenset(name.replace(b"_", b"-") for name in names)


def _join_header_lines(lines: list[bytes], cookies: list[bytes]) -> bytes:
    """Joins header lines and merges cookies. HTTP/2 splits them (RFC 9113, 8.2.3), but most servers read one header."""
    if len(cookies) > 1:
        lines = [line for line in lines if line not in cookies]
        values = (line[_COOKIE_NAME_BYTES:].strip() for line in cookies)
        lines.append(b"cookie: " + b"; ".join(values))
    lines.append(b"")
    return b"\r\n".join(lines)


def _strip_login_cookies(lines: bytes) -> bytes:
    """Removes single sign-on cookies from header lines.

    This applies even without `[logins]`: browsers also send the cookies of a console on another port of this host.
    """
    if lines.find(_LOGIN_COOKIE) < 0:
        return lines
    remaining = []
    for line in lines.splitlines(keepends=True):
        if line[:_COOKIE_NAME_BYTES].lower() != b"cookie:":
            remaining.append(line)
            continue
        cookies = (cookie.strip() for cookie in line[_COOKIE_NAME_BYTES:].split(b";"))
        others = [
            cookie for cookie in cookies if cookie and not cookie.removeprefix(b"__Host-").startswith(_LOGIN_COOKIE)
        ]
        if others:
            remaining.append(b"cookie: %b\r\n" % b"; ".join(others))
    return b"".join(remaining)


def _strip_internal_marker(lines: bytes) -> bytes:
    """Removes the user agent headers with which a client would pass as one of Orrery's own, and not be logged."""
    if lines.find(_INTERNAL_CLIENT) < 0:
        return lines
    remaining = []
    for line in lines.splitlines(keepends=True):
        name, _, _ = line.partition(b":")
        is_marked = _INTERNAL_CLIENT in line and name.lower().endswith(b"user-agent")
        if not is_marked:
            remaining.append(line)
    return b"".join(remaining)


def request_head_cache() -> CachingHeaderParser[RequestHead]:
    """Returns the parsed-header cache that client connections share."""
    return CachingHeaderParser(RequestHead.from_fields, REQUEST_CONTROL_HEADERS | SPECIAL_REQUEST_HEADERS | {b"cookie"})


def response_head_cache() -> CachingHeaderParser[ResponseHead]:
    """Returns the parsed-header cache that server connections share."""
    return CachingHeaderParser(ResponseHead.from_fields, RESPONSE_CONTROL_HEADERS | _HOP_BY_HOP)


def encode_trailers(fields: Fields) -> bytes:
    """Returns the last chunk with the trailers that may be forwarded."""
    lines = (b"%b: %b\r\n" % (name, value) for name, value in fields if name.lower() not in FORBIDDEN_TRAILERS)
    return b"0\r\n%b\r\n" % b"".join(lines)


def weigh_request_head(head: RequestHead) -> int:
    """Estimates the bytes of a head and of a modified copy. Each has its headers both as lines and as fields."""
    return 2 * len(head.host) + sum([5 * (len(name) + len(value)) + 300 for name, value in head.fields])


@lru_cache(maxsize=256)
def status_line(status: int) -> bytes:
    """Returns a status line with the standard reason phrase, which clients must ignore anyway (RFC 9112, 4)."""
    return f"HTTP/1.1 {status} {REASONS.get(status, '')}\r\n".encode()


def build_gateway_response(
    status: int, text: str, headers: Sequence[tuple[str, str]], wall_s: float, method: bytes, *, in_json: bool = False
) -> tuple[ResponseHead, bytes]:
    """Returns the head and body of a gateway-generated response."""
    lines = [f"date: {http_date(int(wall_s))}\r\n"]
    body = b""
    if not has_no_body(status):
        body = rejection_body(status, text) if in_json else f"{text}\n".encode()
        kind = "application/json" if in_json else "text/plain; charset=utf-8"
        lines.append(f"content-type: {kind}\r\ncontent-length: {len(body)}\r\n")
    lines += [f"{name}: {value}\r\n" for name, value in headers]
    if method == b"HEAD":
        body = b""
    return ResponseHead(status, "".join(lines).encode("latin-1"), len(body)), body
