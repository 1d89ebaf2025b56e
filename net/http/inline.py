"""A server connection that responds from the read callback when its handler does not have to wait.

It suits APIs whose requests are small POSTs with unique headers, such as signed requests, for which the parser's caches
of whole heads are useless. Any request that is not of this simple form is left to the general parser.
"""

import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeAlias

from net.http.connection import HttpConnection
from net.http.fields import REQUEST_CONTROL_HEADERS, add_to_cache, is_host
from net.http.message import Headers, HttpError, HttpLimits, Request, Response
from net.http.reader import COMPLETE, IDLE
from net.http.writer import TOKEN, encode_short_response

log = logging.getLogger(__name__)

InlineHandler: TypeAlias = Callable[[Request], Response | Coroutine[Any, Any, Response]]
"""A handler that returns its response, or a coroutine for it if it has to wait. It must not use the current task."""

_REQUEST_LINE = b"POST / HTTP/1.1\r\n"
_CONTROL_HEADERS = frozenset(name.decode() for name in REQUEST_CONTROL_HEADERS)


class SimplePostParser:
    """Parses complete `POST /` requests that have a Content-Length, keep the connection open and repeat no header."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._fields: dict[str, tuple[str, str]] = {}
        """A cache of the name and value of valid header lines."""
        self._names: dict[str, str] = {}
        """A cache of the lower-case form of valid header names."""

    def parse(self, data: bytes, peer: str = "", client_name: str = "") -> Request | None:
        """Returns the request if `data` is exactly one such request, and otherwise None."""
        limits, end = self._limits, data.find(b"\r\n\r\n")
        if not 0 < end <= limits.header_bytes_max - 4 or not data.startswith(_REQUEST_LINE):
            return None
        lines = data[len(_REQUEST_LINE) : end].decode("latin-1").split("\r\n")
        cached, parse_field, body = self._fields.get, self._parse_field, data[end + 4 :]
        try:
            headers = Headers([cached(line) or parse_field(line) for line in lines])
        except ValueError:
            return None
        if (
            headers.get("content-length") != str(len(body))
            or headers.get("host") is None
            or len(headers.first_values) != len(lines)
            or len(lines) > limits.headers_max
            or not 0 < len(body) <= limits.body_bytes_max
        ):
            return None
        return Request("POST", "/", headers, body, "1.1", peer, client_name=client_name)

    def _parse_field(self, line: str) -> tuple[str, str]:
        """Returns a header's name and value. Raises ValueError if it needs the general parser."""
        spelling, value = line.split(": ", 1)
        name = self._names.get(spelling)
        if name is None:
            if not TOKEN.fullmatch(spelling):
                raise ValueError(line)
            name = spelling.lower()
            add_to_cache(self._names, spelling, name)
        if not value.isprintable() or value[:1] == " ":
            raise ValueError(line)
        if name in _CONTROL_HEADERS and not _is_simple_control_header(name, value):
            raise ValueError(line)
        add_to_cache(self._fields, line, (name, value))
        return name, value


def _is_simple_control_header(name: str, value: str) -> bool:
    if name == "host":
        return is_host(value.encode("latin-1")) is not None
    return name == "content-length" or (name == "connection" and value.lower() == "keep-alive")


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
        if self.is_busy or self._reader.state is not IDLE or self._closing or self._lingers_until_s is not None:
            super().buffer_updated(nbytes)
            return
        request = self._parser.parse(bytes(self._scratch[:nbytes]), self._peer, self._client_name)
        outbound = self._outbound
        assert outbound is not None
        if request is None or request.headers.may_be_sampled or outbound.is_paused:
            super().buffer_updated(nbytes)
            return
        self.has_received_data = True
        try:
            result = self._inline_handler(request)
        except HttpError as error:
            result = self._render_error(error)
        except Exception:
            log.exception("a handler failed: %s %s", request.method, request.path)
            result = Response(500, b"internal error\n")
        if type(result) is Response and (encoded := encode_short_response(result, self._clock.wall_s())) is not None:
            try:
                outbound.write(encoded)
            except ConnectionError:
                return
            self._wait_for_request()
        else:
            self._started, self._next_request, self._keep_alive = result, request, True
            self._reader.state = COMPLETE
            self._dispatch_or_wait()

    def connection_lost(self, error: Exception | None) -> None:
        started, self._started = self._started, None
        if started is not None and not isinstance(started, Response):
            started.close()
        super().connection_lost(error)

    def _finish_response(self, request: Request) -> Awaitable[Response]:
        result, self._started = self._started or self._inline_handler(request), None
        return _completed(result) if isinstance(result, Response) else result


async def _completed(response: Response) -> Response:
    return response
