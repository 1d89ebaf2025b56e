"""CORS: handles preflight requests and adds CORS headers to responses (Fetch standard, 3.3)."""

import re
from functools import partial
from typing import Annotated

import msgspec
from msgspec import Meta

from services.gateway.header_edits import HeadTransformSink
from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse
from services.gateway.proxy.heads import Fields, ResponseHead

_ORIGIN = re.compile(r"[a-z][a-z0-9+.-]*://(\*\.)?[a-z0-9_.\[\]:-]+")
_NAMES = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z, -]{0,4096}")
"""The pattern of a comma-separated list of HTTP tokens, which is safe to echo in a CORS response header."""
_CORS_HEADERS = frozenset(
    {b"access-control-allow-credentials", b"access-control-allow-origin", b"access-control-expose-headers"}
)
"""The CORS headers that the gateway strips from upstream responses, because browsers reject duplicates."""


class CorsOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The CORS options of a route: the origins that may use it, with any of its methods and any headers."""

    origins: Annotated[tuple[str, ...], Meta(min_length=1)]
    """Allowed origins, such as `https://app.example.org`. `https://*.example.org` matches all subdomains, and `*`
    matches any origin.
    """
    credentials: bool = False
    """Whether browsers may send cookies and client certificates. Not allowed with `*`."""
    exposed_headers: tuple[str, ...] = ()
    """Response headers that pages may read in addition to the safelisted ones."""
    max_age_s: Annotated[int, Meta(ge=0, le=86_400)] = 600
    """Seconds for which a browser may cache a preflight response."""

    def __post_init__(self) -> None:
        for origin in self.origins:
            if origin != "*" and not _ORIGIN.fullmatch(origin):
                raise ValueError(f"origins: {origin!r} must be a lower-case scheme and host, without a path")
        if self.credentials and "*" in self.origins:
            # Any site could act with the user's credentials.
            raise ValueError("credentials: only for origins that are named")

    @property
    def origin_pattern(self) -> re.Pattern[bytes]:
        names = (re.escape(origin).replace(r"\*", "[a-z0-9.-]+") for origin in self.origins)
        return re.compile("|".join(names).encode())


class CorsFilter(Filter):
    """The CORS `Filter` of one route. It runs before authentication, because preflights carry no credentials, and adds
    its headers to all rejections so that pages can read them.
    """

    def __init__(self, options: CorsOptions) -> None:
        self._max_age_s = options.max_age_s
        self._is_for_all = "*" in options.origins
        self._origins = options.origin_pattern
        self._optional_headers: Fields = []
        if options.credentials:
            self._optional_headers.append((b"access-control-allow-credentials", b"true"))
        if options.exposed_headers:
            self._optional_headers.append(
                (b"access-control-expose-headers", ", ".join(options.exposed_headers).encode())
            )

    def on_request(self, exchange: Exchange) -> GatewayResponse | None:
        fields = self._cors_headers(exchange.header(b"origin"))
        exchange.reply = HeadTransformSink(exchange.reply, partial(_with_cors_headers, fields))
        return self._handle_preflight(exchange) if exchange.method == b"OPTIONS" else None

    def _cors_headers(self, origin: bytes | None) -> Fields:
        if self._is_for_all:
            return [(b"access-control-allow-origin", b"*"), *self._optional_headers]
        vary = (b"vary", b"origin")  # Even without an origin: a cache may reuse the response for a request with one.
        if origin is None or not self._origins.fullmatch(origin):
            return [vary]
        return [(b"access-control-allow-origin", origin), *self._optional_headers, vary]

    def _handle_preflight(self, exchange: Exchange) -> GatewayResponse | None:
        method = exchange.header(b"access-control-request-method")
        if method is None or exchange.header(b"origin") is None:
            return None
        headers = exchange.header(b"access-control-request-headers") or b""
        if not _NAMES.fullmatch(method) or not _NAMES.fullmatch(headers):
            return GatewayResponse(400, "the preflight request has a malformed method or header name")
        # The route accepts this method, or it would not have matched. A disallowed origin gains nothing from this
        # response: only `access-control-allow-origin` grants access.
        response_headers = [
            ("access-control-allow-methods", method.decode()),
            ("access-control-max-age", str(self._max_age_s)),
        ]
        if headers:
            response_headers.append(("access-control-allow-headers", headers.decode()))
        return GatewayResponse(204, "", response_headers)


def is_preflight(exchange: Exchange) -> bool:
    """Returns whether the request is a CORS preflight that has no body and no method override header."""
    names = {name for name, _ in exchange.head.fields}
    has_preflight_headers = {b"origin", b"access-control-request-method"} <= names
    return has_preflight_headers and not exchange.has_body and not any(b"override" in name for name in names)


def _with_cors_headers(fields: Fields, head: ResponseHead) -> ResponseHead:
    return head.with_changes(remove=_CORS_HEADERS, add=fields)
