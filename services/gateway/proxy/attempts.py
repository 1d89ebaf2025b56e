"""Failure accounting and retries for requests to an upstream's servers.

`RetryOptions` configures when a request is retried.
"""

import asyncio
import logging
import ssl
from base64 import b64encode
from collections import Counter
from collections.abc import Coroutine

from net.resilience import Backoff, EndpointHealth, RetryBudget
from runtime import Net, Randomness
from services.gateway.faults.services import ServiceFaults
from services.gateway.proxy.error_codes import upstream_error_code
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.fast_path import FastHeadParser
from services.gateway.proxy.heads import ResponseHead, response_head_cache
from services.gateway.proxy.write_batch import WriteBatch
from services.gateway.routing.route import UpstreamSpec
from services.gateway.upstreams.servers import Server, ServerConnection, UpstreamServers

RETRY_SHARE = 0.15
"""The long-run ratio of retries to requests that the retry budget allows, excluding bursts."""
OVERDRAFT_SHARE = 0.5
"""Extra retries allowed per in-flight request, because a server crash fails all of its requests at once."""
PAUSE_S_MAX = 10.0
_NON_FAILURE_STATUSES = frozenset({501, 505})
"""Statuses that do not count as server failures, because all servers would return them."""
_log = logging.getLogger(__name__)


class UpstreamAttempts:
    """Records and retries failed requests to an upstream's servers. The server connections call this class."""

    _servers: UpstreamServers

    def __init__(
        self, name: str, spec: UpstreamSpec, net: Net, random: Randomness, tls: ssl.SSLContext | None = None
    ) -> None:
        """Creates the state for upstream `name`. `tls` is the context for its connections, or None for plaintext."""
        self.name = name
        self.spec = spec
        self.known_heads = response_head_cache()
        self.plain_heads = FastHeadParser()
        self.writes = WriteBatch()
        self.now_s = 0.0
        """The cached current time in seconds, which the periodic timeout check updates."""
        self._net = net
        self._random = random
        self._tls = tls
        self._tls_name = spec.tls.name if spec.tls is not None else ""
        self._connecting: set[asyncio.Task[None]] = set()
        self._retries = RetryBudget(RETRY_SHARE)
        """The retry budget, which limits the extra load that retries put on a failing upstream."""
        self.failures: Counter[str] = Counter()
        """The number of failed upstream attempts by reason, since this object was created."""
        self.retry_count = 0
        self.partitioned_servers: set[str] = set()
        """The addresses of unhealthy servers to which a connection has timed out. The proxy consumes them."""
        self.service_faults: ServiceFaults | None = None
        """The injected faults of one of Orrery's own services, or None for an application."""

    def expects_faults(self) -> bool:
        """Returns whether the servers may inject faults. Failures are then not counted, nor slow requests repeated."""
        return self.service_faults is not None and self.service_faults.are_possible

    def release_connection(self, connection: ServerConnection, *, is_usable: bool) -> None:
        raise NotImplementedError

    def start_retry(self, exchange: Exchange) -> None:
        """Chooses a server for a retry."""
        raise NotImplementedError

    def fail_request(self, exchange: Exchange, status: int, reason: str, text: str) -> None:
        self.failures[reason] += 1
        if exchange.spans is not None:
            exchange.spans.end_attempt(exchange, error=reason)
        code = upstream_error_code(reason)
        exchange.respond(GatewayResponse(status, f"upstream {self.name}: {text}", code=code))

    def record_failure(self, server: Server) -> None:
        if not self.expects_faults():
            self._servers.record_failure(server, self.now_s)

    def should_retry(self, exchange: Exchange, server: Server, head: ResponseHead) -> bool:
        """Records a 4xx or 5xx response. Returns whether the caller should retry it with `schedule_retry`."""
        if self.service_faults is not None and self.service_faults.may_have_caused(head):
            return False
        status = head.status
        if status >= 500 and status not in _NON_FAILURE_STATUSES:
            self.record_failure(server)
        if status not in exchange.chain.retries.statuses:
            return False
        if not self._try_acquire_retry(exchange, besides=server):
            return False
        exchange.tried += (server,)
        if exchange.spans is not None:
            exchange.spans.end_attempt(exchange, status=status)
        return True

    def on_connection_lost(self, exchange: Exchange, server: Server | None, text: str) -> None:
        """Handles a connection that closed before any response byte. Records a failure for `server`, if given."""
        if self.service_faults is not None and self.service_faults.may_have_caused(None):
            if self.spec.protocol == "h2":  # The connection was shared, so this may be another client's fault.
                self.fail_request(exchange, 502, "closed", text)
            else:
                exchange.client.disconnect()
            return
        if server is not None:
            self.record_failure(server)
        if self._try_acquire_retry(exchange, besides=server):
            if server is not None:
                exchange.tried += (server,)
            self.schedule_retry(exchange, "closed")
        else:
            self.fail_request(exchange, 502, "closed", text)

    def retry_unprocessed(self, exchange: Exchange, text: str) -> None:
        """Retries a request that the server did not process, for example after an HTTP/2 GOAWAY. A new connection to
        the same server may be sufficient.
        """
        if exchange.attempts < exchange.chain.retries.attempts:
            self.schedule_retry(exchange, "refused")
        else:
            self.fail_request(exchange, 502, "refused", text)

    def on_connect_failed(self, exchange: Exchange, server: Server, status: int) -> None:
        """Retries on another server after a connection failure. This adds no load, so it bypasses the retry budget:
        while one of three servers restarts, every third request may need a retry.
        """
        exchange.tried += (server,)
        if exchange.attempts < exchange.chain.retries.attempts:
            self.schedule_retry(exchange, "unreachable")
        else:
            self.fail_request(exchange, status, "unreachable", "no server can be reached")

    def schedule_retry(self, exchange: Exchange, reason: str = "retried") -> None:
        """Retries a request, immediately or after the route's backoff. `reason` is the failed attempt's error type."""
        if exchange.spans is not None:
            exchange.spans.end_attempt(exchange, error=reason)
        self.retry_count += 1
        exchange.attempts += 1
        exchange.responder = None
        retries = exchange.chain.retries
        if retries.pause_ms:
            backoff = Backoff(retries.pause_ms / 1000, PAUSE_S_MAX, jitter=1.0, growth=retries.backoff)
            earlier_retries = exchange.attempts - 2  # Excludes the first attempt and this retry.
            exchange.paused_s = backoff.delay_s(earlier_retries, self._random, exchange.paused_s)
            asyncio.get_running_loop().call_later(exchange.paused_s, self.start_retry, exchange)
        else:
            self.start_retry(exchange)

    def is_retryable(self, exchange: Exchange) -> bool:
        """Returns whether the request is safe to execute twice."""
        return not exchange.has_body and exchange.method.decode("latin-1") in exchange.chain.retries.methods

    def _try_acquire_retry(self, exchange: Exchange, besides: Server | None) -> bool:
        """Returns whether a request that a server has received may be retried. If so, charges the retry budget."""
        retries = exchange.chain.retries
        if exchange.attempts >= retries.attempts or exchange.is_best_effort or not self.is_retryable(exchange):
            return False
        # After a backoff, the same server may be tried again.
        needs_other_server = besides is not None and retries.pause_ms <= 0
        if needs_other_server and not self._has_untried_server(exchange, besides):
            return False
        in_flight = sum(server.in_flight for server in self._servers)
        return self._retries.try_withdraw(OVERDRAFT_SHARE * in_flight)

    def _has_untried_server(self, exchange: Exchange, besides: Server | None = None) -> bool:
        return any(other.is_usable and other is not besides and other not in exchange.tried for other in self._servers)

    # Connecting.

    def new_websocket_key(self) -> bytes:
        """Returns a value for Sec-WebSocket-Key (RFC 6455, section 4.1)."""
        return b64encode(self._random.bytes(16))

    def spawn_connect(self, connecting: Coroutine[None, None, None], server: Server) -> None:
        task = asyncio.get_running_loop().create_task(connecting, name=f"connect/{server.address}")
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def connect_server(
        self, server: Server, connection: asyncio.Protocol, ready: asyncio.Future[None] | None = None
    ) -> int:
        """Connects to `server` and awaits `ready`, if given. Returns 0 on success, 504 on timeout, otherwise 502."""
        name = self._tls_name or server.name
        try:
            async with asyncio.timeout(self.spec.connect_timeout_ms / 1000):
                await self._net.connect(
                    lambda: connection, server.host, server.port, tls=self._tls, server_hostname=name
                )
                if ready is not None:
                    await ready
        except OSError as error:  # Includes TimeoutError.
            if not server.is_unreachable:
                reason = {"upstream": self.name, "server": server.address, "reason": str(error) or "no answer"}
                _log.warning("a server is unreachable and receives no requests until it recovers", extra=reason)
            self._servers.record_connect_result(server, self.now_s, is_away=True)
            if isinstance(error, TimeoutError) and server.endpoint.health is EndpointHealth.UNHEALTHY:
                self.partitioned_servers.add(server.address)
            return 504 if isinstance(error, TimeoutError) else 502
        if server.is_unreachable:
            self._servers.record_connect_result(server, self.now_s, is_away=False)
        return 0
