"""Routes without an upstream: redirects and fixed responses."""

import re
from typing import Annotated

import msgspec
from msgspec import Meta

from services.gateway.header_edits import HeaderEdits, TextTemplate
from services.gateway.proxy.error_codes import FIXED_RESPONSE
from services.gateway.proxy.exchange import Exchange, GatewayResponse

_LOCATION = re.compile(r"[\x21-\x7e]*")


class FixedResponseOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `answer` setting of a route: a fixed response. It can use the same variables as `request_headers`."""

    status: Annotated[int, Meta(ge=200, le=599)] = 200
    text: Annotated[str, Meta(max_length=65_536)] = ""
    """The body of the fixed response, as plain text."""
    headers: dict[str, str] = {}
    """The headers to add to the fixed response, by name."""
    location: str = ""
    """Target of a redirect (`status` 301, 302, 303, 307 or 308). A trailing `*` is replaced with the path and query
    after `rewrite`: `https://example.org*`. To redirect to HTTPS on the same host: `https://$host*`.
    """

    def __post_init__(self) -> None:
        HeaderEdits(set=self.headers)
        if not _LOCATION.fullmatch(self.location) or "*" in self.location[:-1]:
            raise ValueError(f"location: {self.location!r} must be a URL or path, with * only at its end")
        if (self.status in (301, 302, 303, 307, 308)) is not bool(self.location):
            raise ValueError("location: redirects require one, and other statuses must not have one")


class FixedResponseHandler:
    """A `Handler` that returns a fixed response."""

    def __init__(self, options: FixedResponseOptions) -> None:
        self._status = options.status
        self._text = TextTemplate(options.text.encode())
        self._headers = [(name, TextTemplate(value.encode("latin-1"))) for name, value in options.headers.items()]
        self._location = TextTemplate(options.location.encode("latin-1"))

    def handle(self, exchange: Exchange) -> None:
        headers = [(name, value.render(exchange).decode("latin-1")) for name, value in self._headers]
        location = self._location.render(exchange).decode("latin-1")
        text = self._text.render(exchange).decode()
        if not location:
            exchange.respond(GatewayResponse(self._status, text, headers, code=FIXED_RESPONSE))
            return
        if location.endswith("*"):
            # Browsers treat `//host` and `/\host` as another host, which would be an open redirect.
            path = exchange.upstream_target.lstrip(b"/\\").decode("latin-1")
            location = f"{location[:-1]}/{path}"
        exchange.respond(GatewayResponse(self._status, text or location, [*headers, ("location", location)]))
