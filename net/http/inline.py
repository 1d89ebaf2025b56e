"""A server connection that responds from the read callback when its handler does not have to wait.

It suits APIs whose requests are small POSTs with unique headers, such as signed requests, for which the parser's caches
of whole heads are useless. Any request that is not of this simple form is left to the general parser.
"""

import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeAlias

from net.http.connection import HttpConnection
from net.http.fields import REQUEST_CONTROL_HEADERS, is_host
from net.http.layouts import LayoutCache, decode_headers
from net.http.message import HttpError, HttpLimits, Request, Response
from net.http.reader import COMPLETE, IDLE
from net.http.writer import encode_short_response

log = logging.getLogger(__name__)

InlineHandler: TypeAlias = Callable[[Request], Response | Coroutine[Any, Any, Response]]
"""A handler that returns its response, or a coroutine for it if it has to wait. It must not use the current task."""

_REQUEST_LINE = b"POST / HTTP/1.1\r\n"
_REQUIRED_HEADERS = frozenset({b"host", b"content-length"})
_UNSUPPORTED_HEADERS = REQUEST_CONTROL_HEADERS - _REQUIRED_HEADERS - {b"connection"}


def _simple_names(names: Sequence[bytes], _: Sequence[bytes]) -> list[str] | None:
    """Returns the decoded header names, or None if a request with these headers needs the general parser."""
    unique = set(names)
    is_simple = len(unique) == len(names) and unique >= _REQUIRED_HEADERS and unique.isdisjoint(_UNSUPPORTED_HEADERS)
    return [name.decode() for name in names] if is_simple else None


class SimplePostParser:
    """Parses complete `POST /` requests that have a Content-Length, keep the connection open and repeat no header."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._layouts = LayoutCache(_simple_names)

    def parse(self, data: bytes, peer: str = "", client_name: str = "") -> Request | None:
        """Returns the request if `data` is exactly one such request, and otherwise None."""
        limits = self._limits
        head_end = data.find(b"\r\n\r\n")
        body_start = head_end + 4
        if head_end <= 0 or body_start > limits.header_bytes_max or not data.startswith(_REQUEST_LINE):
            return None
        split = self._layouts.split(data[:head_end])
        if split is None:
            return None
        names, values = split
        body = data[body_start:]
        if len(names) > limits.headers_max or not 0 < len(body) <= limits.body_bytes_max:
            return None
        headers = decode_headers(names, values)
        by_name = headers.first_values
        if by_name["content-length"] != str(len(body)):
            return None
        if not is_host(by_name["host"].encode("latin-1")):
            return None
        if "connection" in by_name and by_name["connection"].lower() != "keep-alive":
            return None
        return Request("POST", "/", headers, body, "1.1", peer, client_name=client_name)


class InlineConnection(HttpConnection):
    """An `HttpConnection` for an `InlineHandler`. Its task runs only for the requests that have to wait."""

    def __init__(self, handler: InlineHandler, parser: SimplePostParser, *arguments: Any, **options: Any) -> None:
        """Creates a connection. The remaining arguments are those of `HttpConnection` after its handler."""
        super().__init__(self._finish_response, *arguments, **options)
        self._inline_handler = handler
        self._parser = parser
        self._started: Response | Coroutine[Any, Any, Response] | None = None
        """The handler's result for the request that was passed to the task."""

    def buffer_updated(self, nbytes: int) -> None:
        is_between_requests = not self.is_busy and self._reader.state is IDLE
        if not is_between_requests or self._closing or self._lingers_until_s is not None:
            super().buffer_updated(nbytes)
            return
        request = self._parser.parse(bytes(self._scratch[:nbytes]), self._peer, self._client_name)
        outbound = self._outbound
        assert outbound is not None
        if request is None or request.headers.may_be_sampled or outbound.is_paused or self._drain_timer is not None:
            super().buffer_updated(nbytes)
            return
        self.has_received_data = True
        try:
            result = self._inline_handler(request)
        except HttpError as error:
            result = self._render_error(error, request)
        except Exception:
            log.exception("a handler failed: %s %s", request.method, request.path)
            result = Response(500, b"internal error\n")
        encoded = encode_short_response(result, self._clock.wall_s()) if type(result) is Response else None
        if encoded is not None:
            try:
                outbound.write(encoded)
            except ConnectionError:
                return
            self._wait_for_request()
        else:
            # The task awaits or sends the result, as if the general parser had read the request.
            self._started = result
            self._next_request = request
            self._keep_alive = True
            self._reader.state = COMPLETE
            self._dispatch_or_wait()

    def connection_lost(self, error: Exception | None) -> None:
        started, self._started = self._started, None
        if started is not None and not isinstance(started, Response):
            started.close()
        super().connection_lost(error)

    def _finish_response(self, request: Request) -> Awaitable[Response]:
        result = self._started or self._inline_handler(request)
        self._started = None
        return _completed(result) if isinstance(result, Response) else result


async def _completed(response: Response) -> Response:
    return response
