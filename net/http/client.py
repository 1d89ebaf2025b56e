"""An HTTP/1.1 client with a keep-alive connection pool, for frequently used servers."""

import asyncio
import ssl
import sys
from collections import deque
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import cast

from net.bearer import default_headers
from net.http.client_connection import HttpClientConnection, NoResponse, StreamedResponse, new_response_header_parser
from net.http.message import HttpLimits
from net.http.url import Url
from net.http.writer import encode_request_head
from net.rpc.response_budget import ResponseBudget
from runtime import Net

_IDEMPOTENT_METHODS = frozenset({"GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"})
"""Idempotent methods (RFC 9110, 9.2.2)."""


@dataclass(frozen=True, slots=True)
class ClientLimits:
    """Connection limits and timeouts of a client. Connections are counted per origin."""

    connections_max: int = 64
    """Maximum concurrent connections. Further requests wait for a free connection."""
    idle_max: int = 16
    total_idle_max: int = sys.maxsize
    """Maximum idle connections to all origins together."""
    idle_s_max: float = 30.0
    """Seconds that an idle connection is kept. Should be less than the server's idle timeout."""
    lifetime_s_max: float = 600.0
    """Seconds after which a connection is no longer reused, so that DNS changes take effect."""
    connect_s_max: float = 10.0
    """Timeout in seconds for acquiring a connection slot, and again for connecting."""
    reply_s_max: float = 60.0
    """Timeout in seconds from the end of a request to the response headers."""
    http: HttpLimits = field(default=HttpLimits(header_bytes_max=64 * 1024, body_bytes_max=sys.maxsize))
    """Size limits for responses, and timeouts for sending and receiving each part of a body."""


class _OriginPool:
    def __init__(self, connections_max: int) -> None:
        self.slots = asyncio.Semaphore(connections_max)
        self.users = 0
        """The number of requests that hold a slot or wait for one."""
        self.idle: deque[HttpClientConnection] = deque()
        """Idle connections, most recently used last."""


class HttpClient:
    """An HTTP/1.1 client that reuses its connections."""

    def __init__(self, net: Net, limits: ClientLimits | None = None, *, tls: ssl.SSLContext | None = None) -> None:
        """Creates a client. `tls` is the TLS context for https URLs."""
        self._net = net
        self._default_headers = default_headers(net)
        self._limits = limits or ClientLimits()
        self._tls = tls
        self._budget = ResponseBudget()
        self._header_parser = new_response_header_parser()
        self._origins: dict[tuple[str, str, int], _OriginPool] = {}
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    async def request(
        self,
        method: str,
        url: Url,
        headers: Sequence[tuple[str, str]] = (),
        body: bytes | AsyncIterator[bytes | memoryview] = b"",
        *,
        length: int | None = None,
        is_idempotent: bool = False,
    ) -> StreamedResponse:
        """Sends a request and returns the response as soon as its headers have arrived.

        An iterator body uses chunked encoding unless `length` gives its total size. `headers` may set anything except
        the framing headers.

        The server may have closed a pooled connection. If the connection ends before the first response byte, an
        idempotent request with a `bytes` body is retried once on a new connection. `is_idempotent` declares
        that for a request with any method.

        Raises ValueError for an invalid request, and OSError (including BadResponse and TimeoutError).
        """
        if isinstance(body, bytes):
            length = len(body)
        for default in self._default_headers:
            default_name, _ = default
            if all(name.lower() != default_name for name, _ in headers):
                headers = [*headers, default]
        head = encode_request_head(method, url, headers, length=length, close=False)
        reply_s_max = self._limits.reply_s_max
        connection = await self.acquire_connection(url)
        was_reused = connection.is_reused
        try:
            return await connection.send_request(method, head, body, length=length, reply_s_max=reply_s_max)
        except NoResponse:
            is_repeatable = isinstance(body, bytes) and (is_idempotent or method in _IDEMPOTENT_METHODS)
            if not was_reused or not is_repeatable:
                raise
        connection = await self.acquire_connection(url, is_new=True)
        return await connection.send_request(method, head, body, reply_s_max=reply_s_max)

    def close(self) -> None:
        """Closes idle connections now, and active ones once their responses have been read."""
        self._is_closed = True
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        for origin in self._origins.values():
            while origin.idle:
                origin.idle.pop().abort()

    async def acquire_connection(self, url: Url, *, is_new: bool = False) -> HttpClientConnection:
        """Returns a connection on which the caller must send one request. Raises OSError, with nothing sent."""
        key = (url.scheme, url.host, url.port)
        origin = self._origins.get(key)
        if origin is None:
            origin = self._origins[key] = _OriginPool(self._limits.connections_max)
            self._schedule_idle_sweep()
        origin.users += 1
        has_slot = False
        try:
            if origin.slots.locked():
                async with asyncio.timeout(self._limits.connect_s_max):
                    has_slot = await origin.slots.acquire()
            else:
                has_slot = await origin.slots.acquire()  # does not block
            while origin.idle and not is_new:
                connection = origin.idle.pop()
                if connection.is_idle:
                    return connection
            async with asyncio.timeout(self._limits.connect_s_max):
                return await self._connect(url, origin)
        except BaseException:
            origin.users -= 1
            if has_slot:
                origin.slots.release()
            raise

    async def _connect(self, url: Url, origin: _OriginPool) -> HttpClientConnection:
        secure = url.scheme == "https"
        if secure and self._tls is None:
            raise ValueError("https needs TLS, which is not configured")
        connection = HttpClientConnection(
            self._limits.http, partial(self._on_connection_released, origin), self._budget, self._header_parser
        )
        await self._net.connect(
            lambda: cast("asyncio.Protocol", connection),
            url.host,
            url.port,
            tls=self._tls if secure else None,
            server_hostname=url.host if secure else None,
        )
        return connection

    def _on_connection_released(self, origin: _OriginPool, connection: HttpClientConnection) -> None:
        origin.users -= 1
        origin.slots.release()
        if not connection.is_open:
            return
        age_s = connection.idle_since_s - connection.opened_s
        if self._is_closed or self._has_enough_idle(origin) or age_s > self._limits.lifetime_s_max:
            connection.abort()
        else:
            origin.idle.append(connection)

    def _has_enough_idle(self, origin: _OriginPool) -> bool:
        limits = self._limits
        if len(origin.idle) >= limits.idle_max:
            return True
        may_exceed = len(self._origins) * limits.idle_max > limits.total_idle_max
        if not may_exceed:
            return False
        total_idle = sum(len(pool.idle) for pool in self._origins.values())
        return total_idle >= limits.total_idle_max

    def _schedule_idle_sweep(self) -> None:
        if self._sweep_timer is None and not self._is_closed:
            self._sweep_timer = asyncio.get_running_loop().call_later(
                self._limits.idle_s_max / 2, self._close_expired_idle
            )

    def _close_expired_idle(self) -> None:
        self._sweep_timer = None
        cutoff_s = asyncio.get_running_loop().time() - self._limits.idle_s_max
        for key, origin in tuple(self._origins.items()):
            while origin.idle:
                oldest = origin.idle[0]
                if oldest.is_open and oldest.idle_since_s > cutoff_s:
                    break
                origin.idle.popleft().abort()
            if not origin.idle and not origin.users:
                del self._origins[key]
        if self._origins:
            self._schedule_idle_sweep()
