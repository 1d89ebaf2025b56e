"""An upstream's servers and the requests that wait for them. `EndpointPool` defines which servers are eligible."""

import asyncio
from collections.abc import Callable, Collection
from typing import Protocol, TypeAlias

from cluster.discovery.host_names import NAME
from net.http.address import split_address
from net.resilience import (
    ConnectionPool,
    Endpoint,
    EndpointConnectivity,
    EndpointPool,
    HealthCheckState,
    OutlierRecord,
    PooledEndpoint,
)
from services.gateway.proxy.exchange import Exchange, Responder
from services.gateway.proxy.write_batch import BatchedTransport

ServerPool: TypeAlias = "ConnectionPool[ServerConnection, PendingRequest]"
PROBE_INTERVAL_S = 0.5


class Server(PooledEndpoint):
    """One address of an upstream. `in_flight` counts requests and connections being established."""

    __slots__ = ("host", "last_connect_s", "name", "pool", "port")

    def __init__(
        self, endpoint: Endpoint, record: OutlierRecord, health: HealthCheckState | None, pool: ServerPool
    ) -> None:
        super().__init__(endpoint, record, health)
        self.host, self.port = split_address(endpoint.address)
        self.name = endpoint.metadata.get(NAME, self.host)
        """The name expected in the server's TLS certificate."""
        self.pool = pool
        self.last_connect_s = 0.0

    @property
    def is_unreachable(self) -> bool:
        """Whether the server is unreachable and excluded until a connection succeeds."""
        return self.connectivity is EndpointConnectivity.AWAY


class ServerConnection(Protocol):
    """The interface of an HTTP/1.1 connection to an upstream server."""

    server: Server
    touched_s: float
    transport: BatchedTransport

    def send_request(self, exchange: Exchange) -> None: ...


class PendingRequest(Responder):
    """A request waiting for a connection. It is the `Responder` of its exchange while it is queued."""

    _timer: asyncio.TimerHandle

    def __init__(self, pool: ServerPool, exchange: Exchange, fail: Callable[[Exchange, int, str, str], None]) -> None:
        self.exchange = exchange
        self._pool = pool
        self._fail = fail
        self.is_watched = False
        """Whether to start the `attempt_ms` timer when the request is sent."""

    def enqueue(self) -> None:
        """Adds this request to the queue for a connection, or rejects it with 503 if the queue is full."""
        wait_s = self._pool.enqueue_waiter(self)
        if wait_s is None:
            self._fail(self.exchange, 503, "overflow", "all connections are busy, and too many requests wait for one")
            return
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._on_wait_timeout, wait_s)
        self.exchange.responder = self
        if not self.exchange.has_ended:  # A complete request needs no backpressure, and reading detects disconnects.
            self.exchange.client.set_body_paused(True)

    def cancel(self) -> None:
        """Removes this request from the wait queue, because a connection is available or the client gave up."""
        self._timer.cancel()
        self._pool.remove_waiter(self)
        self.exchange.responder = None
        self.exchange.client.set_body_paused(False)

    def _on_wait_timeout(self, waited_s: float) -> None:
        self.cancel()
        self._fail(self.exchange, 503, "busy", f"all connections were busy for {waited_s:g} s")


class UpstreamServers(EndpointPool[Server]):
    """All servers of one upstream, with the results of their requests, connections and checks."""

    @property
    def ejections(self) -> int:
        return sum(self.outliers.ejections.values())

    def pick(self, key: bytes | None, tried: Collection[PooledEndpoint]) -> Server | None:
        """Returns a server that is not in `tried`, or None if there is none."""
        in_flight = sum(server.in_flight for server in self) if self.balancer.has_key_affinity else 0
        return self.balancer.pick(key, tried, in_flight)

    def record_connect_result(self, server: Server, now_s: float, *, is_away: bool) -> None:
        server.last_connect_s = now_s
        if server.is_unreachable is not is_away:
            server.connectivity = EndpointConnectivity.AWAY if is_away else EndpointConnectivity.READY
            if not is_away:
                self.begin_slow_start(server, now_s)
            self.recompute_usable(now_s)

    def run_maintenance(self, now_s: float) -> list[Server]:
        """Updates outlier detection and returns the unreachable servers due for a probe. Call it several times a
        second.
        """
        self.sweep_outliers(now_s)
        return [
            server for server in self if server.is_unreachable and now_s - server.last_connect_s >= PROBE_INTERVAL_S
        ]
