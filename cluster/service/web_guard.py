"""Keeps foreign web pages away from a development cluster, which accepts any credentials.

A browser lets any page send requests to localhost. Such a request has the page's origin in its Origin header. If the
page has resolved its own name to this machine (DNS rebinding), it has that name in its Host header.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from ipaddress import ip_address
from urllib.parse import unquote

from msgspec.structs import replace

from net.http import Handler, Headers, HttpError, Request, Response
from net.http.origins import with_cors_headers
from net.http.server import is_public_host

LOCALSTACK_DOMAIN = "localhost.localstack.cloud"
"""A public domain that resolves to 127.0.0.1, as all of its subdomains do."""
_SHOWN_CHARACTERS_MAX = 200
_MATCHES_NOTHING = "(?!)"


class WebGuard:
    """Decides which hosts and origins are foreign."""

    def __init__(self, allowed_origins: Sequence[str], allowed_hosts: Sequence[str]) -> None:
        """Creates a guard. In both lists, `*` matches any text."""
        self._is_allowed_origin = _matcher(allowed_origins)
        self._is_allowed_host = _matcher([LOCALSTACK_DOMAIN, f"*.{LOCALSTACK_DOMAIN}", *allowed_hosts])

    def is_foreign_host(self, host: str) -> bool:
        """Returns whether the value of a Host header is a public name that no setting allows."""
        return is_public_host(host) and not self._is_allowed_host(_host_name(host))

    def foreign_origin(self, request: Request) -> str | None:
        """Returns the origin of the page that sent a request if it is foreign, and otherwise None."""
        origin = request.headers.get("origin")
        if origin is None:
            if not _is_action_from_page(request):
                return None
            origin = "null"
        is_known = self._is_allowed_origin(origin) or _is_local_origin(origin) or _is_same_origin(origin, request)
        return None if is_known else origin

    def check_host(self, request: Request) -> None:
        """Raises HttpError if a request names a foreign host."""
        host = request.headers.get("host") or ""
        if self.is_foreign_host(host):
            shown = host[:_SHOWN_CHARACTERS_MAX]
            raise HttpError(421, f"development mode rejects the public host name {shown}; add it to dev.allowed_hosts")

    def check(self, request: Request) -> None:
        """Raises HttpError if a request names a foreign host or comes from a foreign origin."""
        self.check_host(request)
        if (origin := self.foreign_origin(request)) is not None:
            raise HttpError(403, describe_foreign_origin(origin))

    def wrap(self, handler: Handler) -> Handler:
        """Returns a handler that rejects foreign requests, and otherwise behaves like `serve`."""

        def handle(request: Request) -> Awaitable[Response]:
            self.check(request)
            return self.serve(handler, request)

        return handle

    def serve(self, handler: Handler, request: Request) -> Awaitable[Response]:
        """Calls a handler for a request whose host was checked, and implements CORS for the allowed origins.

        The handler sees their requests as same-origin, because it may have a stricter check of its own.
        """
        origin = request.headers.get("origin")
        if origin is None:
            return handler(request)
        if self._is_allowed_origin(origin) or _is_same_origin(origin, request):
            return _serve_allowed_origin(handler, request, origin)
        return handler(request)


def describe_foreign_origin(origin: str) -> str:
    """Returns the message that rejects a request from a foreign origin."""
    shown = origin[:_SHOWN_CHARACTERS_MAX]
    return f"development mode rejects requests from web pages of the origin {shown}; add it to dev.allowed_origins"


async def _serve_allowed_origin(handler: Handler, request: Request, origin: str) -> Response:
    if request.method == "OPTIONS":
        return with_cors_headers(Response(200), origin)
    fields = [(name, value) for name, value in request.headers if name not in ("origin", "sec-fetch-site")]
    fields.append(("sec-fetch-site", "same-origin"))
    result = handler(replace(request, headers=Headers(fields)))
    response = result if isinstance(result, Response) else await result
    return with_cors_headers(response, origin)


def _matcher(patterns: Iterable[str]) -> Callable[[str], object]:
    """Returns a function that tests whether a text matches one of the wildcard patterns."""
    alternatives = "|".join(re.escape(pattern).replace(r"\*", ".*") for pattern in patterns)
    return re.compile(alternatives or _MATCHES_NOTHING).fullmatch


def _host_name(host: str) -> str:
    """Returns a host without its port, brackets and final dot."""
    if host.startswith("["):
        name, _, _ = host[1:].partition("]")
    else:
        name, _, _ = host.partition(":")
    return name.rstrip(".").lower()


def _is_same_origin(origin: str, request: Request) -> bool:
    _, _, origin_host = origin.partition("://")
    return origin_host.lower() == request.headers.get("host")


def _is_local_origin(origin: str) -> bool:
    """Returns whether a page was loaded from this machine or from a name that nobody can register."""
    scheme, _, host = origin.partition("://")
    name = _host_name(host)
    if scheme not in ("http", "https") or not name:
        return False
    try:
        address = ip_address(name)
    except ValueError:
        return not is_public_host(name) or f".{name}".endswith(f".{LOCALSTACK_DOMAIN}")
    return address.is_loopback or address.is_unspecified


def _is_action_from_page(request: Request) -> bool:
    """Returns whether another site's page may have sent an action of the AWS Query protocol.

    Images and links send no Origin header. Other GET requests are harmless, because they change nothing and the page
    cannot read their responses. Browsers send Sec-Fetch-Site only over HTTPS and to localhost.
    """
    if "?" not in request.target or "&Action=" not in f"&{unquote(request.query)}":
        return False
    if site := request.headers.get("sec-fetch-site"):
        return site == "cross-site"
    return request.headers.get("user-agent", "").startswith("Mozilla/")
