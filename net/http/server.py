"""The HTTP/1.1 server: a listener and its connections.

A port that serves several protocols has no `HttpServer`. It calls `HttpConnections.accept` for each connection that it
detects as HTTP/1.1.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache, partial
from ipaddress import ip_address
from typing import cast

from net.http.address import join_address, split_address
from net.http.body_budget import BodyBudget
from net.http.connection import HttpConnection, RejectionObserver, new_request_header_parser
from net.http.eviction import RejectingProtocol, pick_connection_to_evict
from net.http.inline import InlineConnection, InlineHandler, SimplePostParser
from net.http.message import Handler, HttpError, HttpLimits, Request, Response, text_error_response
from net.rpc.response_budget import ResponseBudget
from net.tracing import Tracer
from runtime import Clock, Net
from runtime.loopback import is_loopback
from runtime.open_files import connection_limit
from runtime.tasks import wait_for_event

_RESERVED_SUFFIXES = (".internal", ".local", ".localhost", ".test")
"""Top-level domains reserved for private use (RFC 6761, RFC 6762; ICANN, 2024), as in container hosts."""
STOP_S_MAX = 5.0
"""Seconds that requests in progress get to finish when the server stops."""


def with_local_host_check(handler: Handler, listen: str) -> Handler:
    """Wraps a handler to reject requests for a public host name, if `listen` is a loopback address.

    This prevents DNS rebinding: a web page can resolve its own name to this machine, and the browser then lets the page
    read this server's responses. Such a request still carries the page's public host name.
    """
    if not is_loopback(split_address(listen)[0]):
        return handler

    def handle(request: Request) -> Awaitable[Response]:
        host = request.headers.get("host") or ""
        if is_public_host(host):
            raise HttpError(
                421, f"this server accepts only local host names, not {host}; a proxy must send Host: localhost"
            )
        return handler(request)

    return handle


@lru_cache(maxsize=1024)
def is_public_host(host: str) -> bool:
    """Returns whether a Host header value is a public DNS name."""
    name = host.partition(":")[0].rstrip(".").lower()  # An IPv6 address has no dot before its first ":".
    if "." not in name or name.endswith(_RESERVED_SUFFIXES):
        return False
    try:
        # No top-level domain is a number, so a prefix does not matter.
        last_labels = name.split(".")[-4:]
        ip_address(".".join(last_labels))
    except ValueError:
        return True
    return False


class HttpConnections:
    """The open connections of one listener."""

    def __init__(
        self,
        handler: Handler | InlineHandler,
        clock: Clock,
        limits: HttpLimits | None = None,
        budget: ResponseBudget | None = None,
        *,
        streams: bool = False,
        inline: bool = False,
        refusal: Callable[[HttpError], Response] = text_error_response,
        tracer: Tracer | None = None,
        on_rejection: RejectionObserver | None = None,
    ) -> None:
        """Creates a connection set.

        `budget` limits response memory, shared with gRPC. `refusal` renders error responses. With `streams`, the
        handler receives a request once its head has arrived, and reads `Request.stream` itself. `tracer` records the
        spans of sampled requests. With `inline`, the handler is an `InlineHandler`.
        """
        self._budget = budget or ResponseBudget()
        self._tracer = tracer
        self._on_rejection = on_rejection
        self._clock = clock
        self._limits = limits or HttpLimits()
        self._new_connection: Callable[..., HttpConnection]
        if inline:
            parser = SimplePostParser(self._limits)
            self._new_connection = partial(InlineConnection, cast("InlineHandler", handler), parser)
        else:
            self._new_connection = partial(HttpConnection, cast("Handler", handler))
        self._connections_max = connection_limit(self._limits.connections_max)
        self._body_budget = BodyBudget(self._limits.buffered_bytes_max)
        self._streams = streams
        self._render_error = refusal
        self._header_parser = new_request_header_parser()
        self._open: dict[HttpConnection, None] = {}
        """The open connections, as a set in the order of their acceptance."""
        self._new: dict[HttpConnection, None] = {}
        """The open connections that may not have received data yet; see `pick_connection_to_evict`."""
        self._none_left = asyncio.Event()
        self._none_left.set()
        self._closing = False

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[HttpConnection]:
        return iter(self._open)

    def accept(self) -> asyncio.Protocol:
        """Returns the protocol for a new connection. At the limit, evicts an idle one or rejects the new one."""
        if self._closing:
            return RejectingProtocol()
        if len(self._open) >= self._connections_max:
            old = pick_connection_to_evict(self._open, self._new)
            if old is None:
                return RejectingProtocol()
            del self._open[old]
            old.abort()
        connection = self._new_connection(
            self._clock,
            self._limits,
            self._on_disconnected,
            self._budget,
            streams=self._streams,
            refusal=self._render_error,
            known=self._header_parser,
            tracer=self._tracer,
            on_rejection=self._on_rejection,
            body_budget=self._body_budget,
        )
        self._open[connection] = self._new[connection] = None
        self._none_left.clear()
        return cast("asyncio.Protocol", connection)  # asyncio accepts both protocol types

    def detach_idle(self) -> list[asyncio.Transport]:
        """Removes the idle connections, and returns their transports for another instance's `adopt`."""
        transports = [connection.detach_if_idle() for connection in tuple(self._open)]
        return [transport for transport in transports if transport is not None]

    def adopt(self, transport: asyncio.Transport) -> None:
        if not transport.is_closing():
            protocol = self.accept()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)
            transport.resume_reading()

    def drain(self) -> None:
        """Makes the current clients reconnect; see `HttpConnection.drain`."""
        for connection in tuple(self._open):
            connection.drain()

    async def close(self, within_s: float) -> None:
        """Waits up to `within_s` seconds for requests in progress, then aborts the remaining connections."""
        self._closing = True
        for connection in tuple(self._open):
            connection.close_when_idle()
        if not await wait_for_event(self._none_left, within_s):
            for connection in tuple(self._open):
                connection.abort()
            await self._none_left.wait()

    def _on_disconnected(self, connection: HttpConnection) -> None:
        self._open.pop(connection, None)
        self._new.pop(connection, None)
        if not self._open:
            self._none_left.set()


class HttpServer:
    """An HTTP/1.1 listener on one address."""

    def __init__(
        self,
        net: Net,
        clock: Clock,
        listen: str,
        handler: Handler | InlineHandler,
        limits: HttpLimits | None = None,
        *,
        budget: ResponseBudget | None = None,
        refusal: Callable[[HttpError], Response] = text_error_response,
        streams: bool = False,
        inline: bool = False,
        tracer: Tracer | None = None,
        on_rejection: RejectionObserver | None = None,
    ) -> None:
        """Creates a server. `listen` is `host:port`; port 0 selects a free one.

        Raises ValueError if it is malformed. `budget` limits response memory, and `refusal` renders errors. With
        `streams`, the handler reads each request body itself. With `inline`, it is an `InlineHandler`.
        """
        self._net = net
        self._host, self._port = split_address(listen)
        self.connections = HttpConnections(
            handler,
            clock,
            limits,
            budget,
            refusal=refusal,
            streams=streams,
            inline=inline,
            tracer=tracer,
            on_rejection=on_rejection,
        )
        self._server: asyncio.Server | None = None

    @property
    def address(self) -> str:
        """The listen address as `host:port`, with the actual port once started."""
        return join_address(self._host, self._port)

    async def start(self) -> None:
        """Starts listening. Raises OSError, with the address in its message, on failure."""
        self._server = await self._net.listen(self.connections.accept, self._host, self._port)
        if self._port == 0 and self._server.sockets:
            self._port = int(self._server.sockets[0].getsockname()[1])

    def drain_connections(self, reason: str) -> None:
        self.connections.drain()

    async def stop(self, within_s: float = STOP_S_MAX) -> None:
        """Stops accepting, waits up to `within_s` seconds for requests in progress, and aborts the rest."""
        if self._server is None:
            return
        self._server.close()
        await self.connections.close(within_s)
        self._server = None
