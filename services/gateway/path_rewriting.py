"""Rewrites paths in the responses of servers that do not know their external path prefix."""

import re
from collections.abc import Iterable

from services.gateway.header_edits import HeadTransformSink
from services.gateway.proxy.exchange import Exchange, Filter
from services.gateway.proxy.heads import ResponseHead


class PathRewriteFilter(Filter):
    """Reverses a route's `rewrite` in `Location` and `Set-Cookie` headers."""

    def __init__(self, path: str, rewrite: str, own_cookies: Iterable[str] = ()) -> None:
        """Creates the filter from a route's `path` and `rewrite`, which must end with `*` and have no `{}` parameters.
        `own_cookies` names the gateway's own cookies, which are not rewritten.
        """
        # Browsers accept `__Host-` cookies only with the path `/`.
        kept = b"|".join((b"__Host-", *(re.escape(name).encode() + b"=" for name in own_cookies)))
        self._cookie = re.compile(rb"(?im)^(set-cookie:[ \t]*+(?!%b)[^\r\n]*?;[ \t]*path=)(/[^;\r\n]*)" % kept)
        self._outside = path[:-2].encode()
        self._inside = rewrite[:-2].encode()
        # An absolute path, optionally with a host. Relative references need no rewriting.
        self._location = re.compile(
            rb"(?:((?i:https?))://([^/?#]+)|(?=/(?!/)))%b((?:[/?#].*)?)" % re.escape(self._inside)
        )

        # Some servers are configured with their external path and already use it.
        is_within = self._inside.startswith(self._outside)
        self._is_right = re.compile(b"(?!)" if is_within else re.escape(self._outside) + rb"(?![^/?#])").match

    def on_request(self, exchange: Exchange) -> None:
        exchange.reply = HeadTransformSink(exchange.reply, lambda head: self._rewrite_head(exchange, head))

    def _rewrite_head(self, exchange: Exchange, head: ResponseHead) -> ResponseHead:
        if b"path=" in head.lines.lower():
            head = ResponseHead(head.status, self._cookie.sub(self._rewrite_cookie_path, head.lines), head.length)
        found = self._location.fullmatch(head.get(b"location") or b"")
        if found is None:
            return head
        scheme, host, rest = found.groups()
        if (host and host.lower() != exchange.host.lower()) or self._is_right(self._inside + rest):
            return head
        # `request_headers` may have sent the server a different host than the client used.
        start = b"%b://%b" % (scheme, exchange.head.host) if host else b""
        return head.with_changes(remove=(b"location",), add=((b"location", start + self._outside + rest),))

    def _rewrite_cookie_path(self, found: re.Match[bytes]) -> bytes:
        start, path = found.groups()
        path = path.strip()
        if self._is_right(path):
            return start + path
        if f"{self._inside.decode()}/".startswith(path.decode("latin-1").rstrip("/") + "/"):
            return start + (self._outside or b"/")  # The cookie covers the entire exposed prefix.
        if path.startswith(self._inside + b"/"):
            return start + self._outside + path[len(self._inside) :]
        return start + path
