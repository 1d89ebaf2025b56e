"""Edits request and response headers, with variable substitution."""

import re
from collections.abc import Callable

import msgspec

from services.gateway.proxy.client_address import OUTGOING_FORWARDING_HEADERS, parse_host_header
from services.gateway.proxy.exchange import Exchange, Filter, ResponseSink
from services.gateway.proxy.heads import REQUEST_ID, Fields, ResponseHead

_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,256}")
_VALUE = re.compile(r"[\x20-\x7e\xa0-\xff]{0,8192}")
_VARIABLE = re.compile(rb"\$(?:(\w+)|\{(\w+)\})")
VARIABLES = frozenset({"remote_addr", "host", "scheme"})
"""The variables that header values may reference as `$name`. Other references are left unchanged."""
_FRAMING = frozenset({"connection", "content-length", "transfer-encoding", "upgrade"})
_GATEWAY_HEADERS = OUTGOING_FORWARDING_HEADERS | {REQUEST_ID}
"""The headers that the gateway writes itself, and that are therefore not in the client's head."""


class HeaderEdits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Header edits, applied in this order. In values, `$remote_addr` is the client's address, `$host` the requested
    host without a port, and `$scheme` is `http` or `https`. Trusted proxies are taken into account.
    """

    remove: tuple[str, ...] = ()
    """Names of headers to remove."""
    set: dict[str, str] = {}
    """The headers to set, each of which replaces any existing header with the same name."""
    add: dict[str, str] = {}
    """Headers to add. Existing headers with the same name are kept."""

    def __post_init__(self) -> None:
        for name in (*self.remove, *self.set, *self.add):
            if not _NAME.fullmatch(name) or name.lower() in _FRAMING:
                raise ValueError(f"{name!r} is not a header that can be changed")
        for value in (*self.set.values(), *self.add.values()):
            if not _VALUE.fullmatch(value):
                raise ValueError(f"{value!r} is not a valid header value")

    @property
    def removed_names(self) -> frozenset[bytes]:
        """Lower-case names of the headers to strip."""
        return frozenset(name.lower().encode() for name in (*self.remove, *self.set))

    @property
    def host_override(self) -> bytes | None:
        return next((value for name, value in self.added_headers if name.lower() == b"host"), None)

    @property
    def added_headers(self) -> Fields:
        return [(name.encode(), value.encode("latin-1")) for name, value in (*self.set.items(), *self.add.items())]


class HeaderFilter(Filter):
    """A `Filter` that edits request and response headers."""

    def __init__(self, requests: HeaderEdits, replies: HeaderEdits) -> None:
        self._removed = requests.removed_names
        added = [(name, value) for name, value in requests.added_headers if name.lower() != b"host"]
        lines = b"".join(b"%b: %b\r\n" % field for field in added)
        self._lines = TextTemplate(lines) if lines else None
        self._host = TextTemplate(requests.host_override) if requests.host_override is not None else None
        self._replies = replies if replies != HeaderEdits() else None
        if self._replies is not None:
            self._reply_removed = replies.removed_names
            self._reply_added = [(name, TextTemplate(value)) for name, value in replies.added_headers]

    def on_request(self, exchange: Exchange) -> None:
        remove_headers(exchange, self._removed)
        if self._lines is not None:
            exchange.lines += self._lines.render(exchange)
        if self._host is not None:
            exchange.host = self._host.render(exchange)
        if self._replies is not None:
            self._edit_response(exchange)

    def _edit_response(self, exchange: Exchange) -> None:
        if REQUEST_ID in self._reply_removed:
            exchange.reply_id = b""
        added = [(name, value.render(exchange)) for name, value in self._reply_added]
        exchange.reply = HeadTransformSink(
            exchange.reply, lambda head: head.with_changes(remove=self._reply_removed, add=added)
        )


class TextTemplate:
    """A header value or other text with variables that are substituted for each request."""

    __slots__ = ("_has_variables", "_text")

    def __init__(self, text: bytes) -> None:
        self._text = text
        self._has_variables = _VARIABLE.search(text) is not None

    def render(self, exchange: Exchange) -> bytes:
        if not self._has_variables:
            return self._text
        sender = exchange.original_client
        values = {
            b"remote_addr": sender.address.encode(),
            b"host": parse_host_header(sender.host.decode("latin-1")).encode("latin-1"),
            b"scheme": sender.scheme.encode(),
        }

        def substitute(match: "re.Match[bytes]") -> bytes:
            name = match[1] or match[2]  # `$name` or `${name}`.
            return values.get(name, match[0])

        return _VARIABLE.sub(substitute, self._text)


class HeadTransformSink:
    """A `ResponseSink` that transforms the response head."""

    __slots__ = ("_change", "abort", "end", "reply", "write")

    def __init__(self, reply: ResponseSink, change: Callable[[ResponseHead], ResponseHead]) -> None:
        self.reply = reply
        self._change = change
        self.write = reply.write
        self.end = reply.end
        self.abort = reply.abort

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        self.reply.begin_response(self._change(head), data)


def remove_headers(exchange: Exchange, names: frozenset[bytes]) -> None:
    """Strips the named headers before the request goes upstream. Names are lower case, with hyphens.

    An underscore counts as a hyphen, because servers that expose headers as variables (CGI, WSGI) conflate the two.
    """
    exchange.stripped_headers = exchange.stripped_headers | names if exchange.stripped_headers else names
    if not names.isdisjoint(_GATEWAY_HEADERS) or exchange.head.has_any(names):
        exchange.lines = _without_headers(exchange.lines, names)


def _without_headers(lines: bytes, names: frozenset[bytes]) -> bytes:
    remaining = []
    for line in lines.splitlines(keepends=True):
        name, _, _ = line.partition(b":")
        if name.lower().replace(b"_", b"-") not in names:
            remaining.append(line)
    return b"".join(remaining)
