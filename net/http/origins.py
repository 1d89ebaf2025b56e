"""Origin checks (CORS) for requests from web pages.

A browser lets any page send requests to any reachable address, including localhost. Without this check, any page that a
user opens could read and write the data of unauthenticated local services.
"""

from collections.abc import Awaitable, Sequence

from msgspec.structs import replace

from net.http.message import Handler, HttpError, Request, Response
from net.http.server import is_public_host

ANY_ORIGIN = "*"
# The wildcard does not cover `authorization`, which must be listed explicitly (Fetch Standard, 4.8).
_CORS_HEADERS = (
    ("access-control-allow-methods", "*"),
    ("access-control-allow-headers", "*, authorization"),
    ("access-control-expose-headers", "*"),
)


def with_origin_check(handler: Handler, allowed: Sequence[str]) -> Handler:
    """Wraps a handler to reject cross-origin requests unless their origin is in `allowed`.

    `*` allows all origins. Requests without an Origin header are always accepted.
    """

    def handle(request: Request) -> Awaitable[Response]:
        origin = request.headers.get("origin")
        return handler(request) if origin is None else handle_with_origin(request, origin)

    async def handle_with_origin(request: Request, origin: str) -> Response:
        is_allowed = ANY_ORIGIN in allowed or origin in allowed
        if not is_allowed and not _is_same_origin(origin, request):
            raise HttpError(403, f"the origin {origin} is not among the allowed_origins")
        if not is_allowed:
            return await handler(request)
        return with_cors_headers(Response(200) if request.method == "OPTIONS" else await handler(request), origin)

    return handle


def with_cors_headers(response: Response, origin: str) -> Response:
    """Returns a response that pages of `origin` may read."""
    headers = (("access-control-allow-origin", origin), ("vary", "origin"), *_CORS_HEADERS)
    return replace(response, headers=(*response.headers, *headers))


def _is_same_origin(origin: str, request: Request) -> bool:
    """Returns whether the request is same-origin, as from the gateway's own page.

    Public host names never qualify, because their owner can point them to this machine (DNS rebinding).
    """
    host = request.headers.get("host") or ""
    return origin.partition("://")[2].lower() == host.lower() and not is_public_host(host)
