"""Selects an upstream server and a connection for each request.

`UpstreamServers` tracks which servers are eligible, `UpstreamAttempts` handles failures and retries, and
`ConnectionPool` queues requests while connections are busy. The fast path only chooses between two servers and pops an
idle connection.
"""

import asyncio
import ssl
from math import inf

from cluster.discovery import EndpointSet, EndpointSource, Subscription
from net.resilience import Balancer, Breaker, ConnectionPool, Endpoint, OutlierRecord, StickyBalancer
from runtime import Net, Randomness
from services.gateway.http2.upstream import Http2ConnectionPool, with_metadata_addresses
from services.gateway.http2.upstream_connection import UpstreamStream
from services.gateway.limits.queueing import UpstreamQueue
from services.gateway.proxy.attempts import UpstreamAttempts
from services.gateway.proxy.exchange import Exchange
from services.gateway.proxy.upstream_connection import ResponseTimingConnection, UpstreamConnection
from services.gateway.routing.route import UpstreamSpec
from services.gateway.upstreams.balancing import SessionAffinity, make_balancer
from services.gateway.upstreams.deadlines import set_timeout_header
from services.gateway.upstreams.health_checks import HealthChecker
from services.gateway.upstreams.servers import PendingRequest, Server, ServerConnection, ServerPool, UpstreamServers


class Upstream(UpstreamAttempts):
    """A group of equivalent servers to which routes forward requests."""

    def __init__(
        self,
        name: str,
        spec: UpstreamSpec,
        source: EndpointSource,
        net: Net,
        random: Randomness,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__(name, spec, net, random, tls)
        self._source = source
        self._balancer: Balancer[Server] = make_balancer(spec.balancing, random)
        self._key_of = spec.balancing.key_function()
        """Returns the key by which a request is assigned to a server. It is None without server affinity."""
        self._stickiness: SessionAffinity[Server] | None = None
        if isinstance(self._balancer, StickyBalancer):
            self._stickiness = SessionAffinity(spec.balancing.cookie, self._balancer)
        self._connection_class = ResponseTimingConnection if spec.slow_ms else UpstreamConnection
        self._shared_queue: dict[PendingRequest, None] | None = {} if self._key_of is None else None
        """Requests waiting for a connection to any server; None if requests have server affinity."""
        self._servers = UpstreamServers(
            self._new_server,
            self._balancer,
            spec.outliers,
            self.now_s,
            panic_share=spec.panic_share,
            slow_start_s=spec.slow_start_ms / 1000,
            connects_on_demand=True,
        )
        self._http2: dict[Server, Http2ConnectionPool] = {}
        self._needs_maintenance = bool(spec.slow_start_ms)
        """Whether there can be connections, ejections, unreachable servers or changing weights. Many upstreams never
        get a request.
        """
        self._checker = None
        if spec.health is not None:
            self._checker = HealthChecker(spec.health, net, random, tls, self._on_health_check, self._tls_name)
        self._subscription: Subscription | None = None
        self.breaker = Breaker(spec.breaker, self.now_s) if spec.breaker is not None else None
        self.queue = UpstreamQueue(name, spec.bulkhead) if spec.bulkhead is not None else None

    def start(self) -> None:
        """Subscribes to the endpoint source. Requires a running event loop."""
        self._subscription = self._source.subscribe(self._on_endpoints_changed)
        self._on_endpoints_changed(self._source.current)

    async def close(self) -> None:
        """Stops accepting requests. In-flight requests continue."""
        if self._subscription is not None:
            await self._subscription.close()
        if self._checker is not None:
            await self._checker.close()
        for server in self._servers:
            self._retire_server(server)

    def abort(self) -> None:
        for task in tuple(self._connecting):
            task.cancel()

    @property
    def has_tls(self) -> bool:
        return self._tls is not None

    @property
    def is_resolved(self) -> bool:
        """Whether service discovery has reported the server list, which may be empty."""
        return self._source.current.is_known

    @property
    def servers(self) -> list[Server]:
        return list(self._servers)

    @property
    def has_servers(self) -> bool:
        return bool(self._source.current.endpoints)

    @property
    def ejections(self) -> int:
        return self._servers.ejections

    @property
    def pending_count(self) -> int:
        if self._shared_queue is not None:
            return len(self._shared_queue)
        return sum(len(server.pool.waiting) for server in self._servers)

    # Called by routes.

    def handle(self, exchange: Exchange) -> None:
        self._retries.record_call()
        exchange.attempts = 1
        if exchange.spans is not None:
            exchange.spans.start_attempt(exchange, self.name)
        # Without server affinity, the balancer is called directly, which saves the calls in `_pick_server`.
        has_affinity = self._key_of is not None
        server = self._pick_server(exchange) if has_affinity else self._balancer.pick(None, exchange.tried, 0)
        if server is None:
            self.fail_request(exchange, 503, "no servers", "no server is known")
            return
        pool = server.pool
        while pool.idle:  # Inlines `pool.take_idle`, as `release_connection` inlines `pool.release`.
            connection = pool.idle.pop()
            if not connection.transport.wrapped.is_closing():
                server.in_flight += 1
                connection.send_request(exchange)
                return
            pool.discard(connection)
        self._send_on_new_connection(exchange, server)

    def try_acquire_hedge(self, exchange: Exchange) -> bool:
        """Returns whether a hedged copy of the request may go to another server. If so, charges the retry budget."""
        if self.expects_faults():
            return False
        if isinstance(exchange.responder, UpstreamConnection | UpstreamStream):
            exchange.tried += (exchange.responder.server,)
        is_pending = isinstance(exchange.responder, PendingRequest)  # The copy would have to wait too.
        return not is_pending and self._has_untried_server(exchange) and self._retries.try_withdraw()

    def start_attempt_timer(self, exchange: Exchange) -> None:
        """Retries on another server if the response has not started within the route's `attempt_ms`."""
        if isinstance(exchange.responder, PendingRequest):
            exchange.responder.is_watched = True  # The timer starts when a server receives the request.
            return
        loop = asyncio.get_running_loop()
        loop.call_later(exchange.chain.retries.attempt_ms / 1000, self._on_attempt_timeout, exchange, exchange.attempts)

    def _on_attempt_timeout(self, exchange: Exchange, attempt: int) -> None:
        server = self._servers.get(exchange.server)
        if server is None or not exchange.is_current_attempt(attempt) or self.expects_faults():
            return
        self.record_failure(server)
        if self._try_acquire_retry(exchange, besides=server):
            exchange.tried += (server,)
            if exchange.responder is not None:  # Otherwise it is still connecting; `is_current_attempt` will be false.
                exchange.responder.cancel()
            self.schedule_retry(exchange, "timeout")

    def start_retry(self, exchange: Exchange) -> None:
        if exchange.is_disconnected or exchange.status:
            return
        if exchange.spans is not None:
            exchange.spans.start_attempt(exchange, self.name)
        exchange.touched_s = self.now_s
        if exchange.deadline_s:
            set_timeout_header(exchange, exchange.client.proxy.clock.monotonic_s())
        server = self._pick_server(exchange)
        if server is None and exchange.chain.retries.pause_ms:
            exchange.tried = ()  # All servers were tried, but may have recovered during the backoff.
            server = self._pick_server(exchange)
        if server is None:
            self.fail_request(exchange, 502, "unreachable", "no server can be reached")
            return
        # Retry on a new connection, because other idle ones may be stale too.
        self._send_on_new_connection(exchange, server)
        if exchange.chain.retries.attempt_ms:
            self.start_attempt_timer(exchange)

    def _pick_server(self, exchange: Exchange) -> Server | None:
        """Selects the server for a request, and sets the affinity cookie if balancing is sticky."""
        key = self._key_of(exchange) if self._key_of is not None else None
        server = self._servers.pick(key, exchange.tried)
        if server is not None and self._stickiness is not None:
            self._stickiness.set_cookie(exchange, server)
        return server

    # Connections.

    def _new_server(self, endpoint: Endpoint, record: OutlierRecord) -> Server:
        spec = self.spec
        health = spec.health.new_health_state() if spec.health is not None else None
        pool: ServerPool = ConnectionPool(spec.pool, spec.connections_max, self._random, self._shared_queue)
        return Server(endpoint, record, health, pool)

    def _send_on_new_connection(self, exchange: Exchange | None, server: Server) -> None:
        """Sends a request on a new connection if the pool allows one, or on a shared HTTP/2 connection. If `exchange`
        is None, only connects.
        """
        self._needs_maintenance = True
        if exchange is not None:
            exchange.server = server.address
        if self.spec.protocol == "h2":
            shared = self._http2.get(server)
            if shared is None:
                shared = self._http2[server] = Http2ConnectionPool(self, server)
            shared.handle(exchange)
        elif server.pool.reserve_slot():
            server.in_flight += 1
            self.spawn_connect(self._connect(exchange, server), server)
        elif exchange is not None:
            other = self._find_server_with_capacity(exchange)
            if other is None:
                PendingRequest(server.pool, exchange, self.fail_request).enqueue()
            elif (connection := other.pool.take_idle()) is not None:
                other.in_flight += 1
                connection.send_request(exchange)
            else:
                self._send_on_new_connection(exchange, other)

    def _find_server_with_capacity(self, exchange: Exchange) -> Server | None:
        """Returns a server that can take the request immediately, unless requests have server affinity."""
        if self._shared_queue is None:
            return None
        others = (server for server in self._servers if server.is_usable and server not in exchange.tried)
        return next((server for server in others if server.pool.has_capacity), None)

    async def _connect(self, exchange: Exchange | None, server: Server) -> None:
        connection = self._connection_class(self, server)
        if exchange is not None:
            exchange.server = server.address
        attempt = exchange.attempts if exchange is not None else 0
        try:
            error_status = await self.connect_server(server, connection)
        except asyncio.CancelledError:
            server.in_flight -= 1
            server.pool.on_connect_failed()
            raise
        if exchange is not None and not exchange.is_current_attempt(attempt):
            exchange = None  # The request no longer needs the connection, which goes to the pool instead.
        if error_status:
            server.in_flight -= 1
            server.pool.on_connect_failed()
            self._dispatch_pending(server)
            if exchange is not None:
                self.on_connect_failed(exchange, server, error_status)
            return
        server.pool.on_connected(connection, self.now_s)
        if exchange is None:
            connection.touched_s = self.now_s
            self.release_connection(connection, is_usable=True)
        elif connection.transport.is_closing():
            self.release_connection(connection, is_usable=False)
            self.on_connect_failed(exchange, server, 502)
        else:
            connection.send_request(exchange)

    def release_connection(self, connection: ServerConnection, *, is_usable: bool) -> None:
        server = connection.server
        server.in_flight -= 1
        pool = server.pool
        if is_usable and not pool.expiring:
            pool.idle.append(connection)
        else:
            pool.release(connection, is_usable=is_usable)
        if pool.waiting:
            self._dispatch_pending(server)

    def _dispatch_pending(self, server: Server) -> None:
        """Assigns idle connections, or slots for new ones, to waiting requests."""
        if self._shared_queue is not None and not server.is_usable:
            return  # Other servers will take them.
        while (assignment := server.pool.serve_next_waiter()) is not None:
            pending, connection = assignment
            pending.cancel()
            pending.exchange.touched_s = self.now_s
            server.in_flight += 1
            if connection is not None:
                connection.send_request(pending.exchange)
            else:
                self.spawn_connect(self._connect(pending.exchange, server), server)
            if pending.is_watched:
                self.start_attempt_timer(pending.exchange)

    # Servers.

    def run_maintenance(self, now_s: float) -> None:
        """Closes expired idle connections and probes servers that may have recovered."""
        self.now_s = now_s
        if not self._needs_maintenance:
            return
        for server in self._servers:
            if server.pool or server.pool.waiting:
                server.pool.sweep(now_s)
                self._dispatch_pending(server)  # The server may be new or have recovered.
        for server in self._servers.run_maintenance(now_s):
            if server.pool.has_capacity:
                server.last_connect_s = inf  # Prevents further probes until this one has a result.
                self._send_on_new_connection(None, server)

    def _on_endpoints_changed(self, endpoints: EndpointSet) -> None:
        address_key = self.spec.endpoint
        if not address_key and self.spec.protocol == "h2":
            address_key = "grpc"
        if address_key:
            endpoints = with_metadata_addresses(endpoints, address_key)
        for server in self._servers.replace_endpoints(endpoints, self.now_s):
            self._retire_server(server)
        self._needs_maintenance |= any(server.is_unreachable for server in self._servers)
        if self._checker is not None:
            self._checker.set_servers(self.servers)

    def _retire_server(self, server: Server) -> None:
        """Closes a server's connections as they become idle. In-flight requests continue."""
        server.pool.retire()
        if server in self._http2:
            self._http2.pop(server).close()

    def _on_health_check(self, address: str, has_changed: bool) -> None:
        assert self.spec.health is not None
        self._needs_maintenance |= has_changed  # A server that fails its checks also becomes unreachable.
        self._servers.on_health_check(address, self.spec.health.successes, self.now_s, has_changed=has_changed)


class AttemptTimeoutHandler:
    """A `Handler` that adds per-attempt timers for routes with `attempt_ms`."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream

    def handle(self, exchange: Exchange) -> None:
        self._upstream.handle(exchange)
        self._upstream.start_attempt_timer(exchange)
