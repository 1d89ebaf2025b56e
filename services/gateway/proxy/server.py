"""The gateway's listener, which tracks connections and passes each request through its route's chain."""

import asyncio
import ssl
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from ipaddress import IPv4Network, IPv6Network

from cluster.pipeline import Pipeline
from cluster.pipeline.core import OpenConnection
from net.draining import STREAM_IDLE_S_MAX
from net.http.address import join_address, parse_ip, split_address
from net.http.eviction import RejectingProtocol, pick_connection_to_evict
from net.http.message import HttpLimits
from net.resilience import LoadShedder
from net.rpc.grpc.server.address_limits import AddressLimiters
from runtime import Clock, Net
from runtime.loopback import is_loopback
from runtime.open_files import connection_limit
from runtime.timers import aligned_delay_s
from services.gateway.access_log import AccessLog
from services.gateway.chain import BUCKETS_S
from services.gateway.http2.downstream import Http2DownstreamConnection
from services.gateway.limits.in_flight import RETRY_AFTER_HEADERS
from services.gateway.proxy import max_forwards
from services.gateway.proxy.aws_routing import FORM_NEEDED
from services.gateway.proxy.client_requests import GatewayRequests
from services.gateway.proxy.downstream import DownstreamConnection
from services.gateway.proxy.error_codes import OVERLOADED
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.fast_path import FastHeadParser
from services.gateway.proxy.heads import ResponseHead, request_head_cache
from services.gateway.proxy.long_lived_responses import (
    WebSocketSink,
    end_long_lived_response,
    is_event_stream,
    is_long_lived,
)
from services.gateway.proxy.request_ids import RequestIds
from services.gateway.proxy.request_spans import RequestSampler
from services.gateway.proxy.root_requests import FormReader
from services.gateway.proxy.router import DECISIONS_MAX, Router
from services.gateway.proxy.write_batch import WriteBatch

SWEEP_S = 0.25
"""Seconds between checks of all connections for timeouts, which is cheaper than a timer per request."""
TCP_MEMORY_SHARE_MAX = 1 / 32
"""The fraction of physical memory in TCP buffers above which the gateway shortens its write timeout."""
WRITE_S_MIN = 1.0


class Proxy(Router):
    """An HTTP/1.1 and HTTP/2 reverse proxy listener."""

    # Without slots, CPython accesses attributes more slowly if there are more than 30.
    __slots__ = (
        "_all_closed",
        "_connections",
        "_connections_max",
        "_durations",
        "_host",
        "_is_pipeline_active",
        "_long_lived",
        "_net",
        "_new_connections",
        "_requests",
        "_server",
        "_shares_port",
        "_sweep_delay_s",
        "_sweep_timer",
        "_tls",
        "_trusted",
        "access_log",
        "addresses",
        "held_bytes",
        "is_draining",
        "known_heads",
        "limits",
        "now_s",
        "pipeline",
        "plain_heads",
        "request_ids",
        "sampler",
        "shedder",
        "starts_traces",
        "tcp_memory_share",
        "write_s_max",
        "writes",
    )  # fmt: skip

    def __init__(
        self,
        net: Net,
        clock: Clock,
        listen: str,
        limits: HttpLimits,
        *,
        trusted: Sequence[IPv4Network | IPv6Network] = (),
        scheme: str = "http",
        shares_port: bool = False,
        tls: ssl.SSLContext | None = None,
        pipeline: Pipeline | None = None,
    ) -> None:
        """Creates a proxy. `trusted` lists the trusted proxies' networks. `tls` overrides the TLS of `net`."""
        self._host, port = split_address(listen)
        super().__init__(clock, scheme, port, is_for_this_machine=is_loopback(self._host))
        self.limits = limits
        self._sweep_delay_s = SWEEP_S
        self.now_s = clock.monotonic_s()
        """The time of the last periodic timeout check. Using it is cheaper than reading the clock per request."""
        self.is_draining = False
        self.held_bytes = 0
        """Total bytes of request bodies that the proxy is buffering until they have arrived in full."""
        self.known_heads = request_head_cache()
        self.plain_heads = FastHeadParser()
        self.writes = WriteBatch()
        self.pipeline = pipeline or Pipeline(clock)
        self._requests = GatewayRequests(self.pipeline, lambda: self.routing)
        self._durations = self._requests.durations
        self._is_pipeline_active = self.pipeline.is_active
        self.pipeline.activity_observers.append(self._on_activity_change)
        self.pipeline.connection_listers.append(self._list_connections)
        self.access_log: AccessLog | None = None
        self.request_ids: RequestIds | None = None
        self.sampler: RequestSampler | None = None
        self.starts_traces = False
        """Whether the proxy may start a new trace for a request that has no sampled `traceparent` header."""
        self.shedder: LoadShedder | None = None
        self.tcp_memory_share: Callable[[], float] | None = None
        """A callback that returns the fraction of the machine's memory that the kernel uses for TCP buffers."""
        self.write_s_max = limits.write_s_max
        """Timeout for clients that do not read their response. It shrinks while kernel TCP memory is high, because all
        connections on the machine stall at the kernel's limit.
        """
        self._net = net
        self._trusted = tuple(trusted)
        self._shares_port = shares_port
        self._tls = tls
        self.addresses = AddressLimiters()
        """The rate limiter of each client address, shared by all HTTP/2 connections from that address."""
        self._long_lived: dict[Exchange, None] = {}
        """Exchanges whose responses must end when their credential expires."""
        self._connections: dict[DownstreamConnection | Http2DownstreamConnection, None] = {}
        self._new_connections: dict[DownstreamConnection | Http2DownstreamConnection, None] = {}
        """The connections that may not have sent data yet, oldest first. Silent ones are evicted first."""
        self._connections_max = connection_limit(limits.connections_max)
        self._all_closed = asyncio.Event()
        self._server: asyncio.Server | None = None
        self._sweep_timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._connections)

    @property
    def statuses(self) -> Counter[int]:
        """Response counts by status; 0 counts clients that disconnected first."""
        return self._requests.count_by_status()

    def _list_connections(self) -> Iterator[OpenConnection]:
        for connection in self._connections:
            yield from self._requests.list_connections(connection.exchanges())

    def _on_activity_change(self) -> None:
        self._is_pipeline_active = self.pipeline.is_active

    @property
    def is_congested(self) -> bool:
        """Whether any client is slow to read its response."""
        return any(connection.is_congested for connection in self._connections)

    @property
    def is_body_paused(self) -> bool:
        return any(connection.is_body_paused for connection in self._connections)

    @property
    def address(self) -> str:
        """The listen address, with the actual port once started."""
        return join_address(self._host, self._port)

    async def start(self) -> None:
        """Starts listening. Raises OSError if the address is in use."""
        self._server = await self._net.listen(
            self._accept, self._host, self._port, tls=self._tls, shares_port=self._shares_port
        )
        if self._port == 0 and self._server.sockets:
            self._port = int(self._server.sockets[0].getsockname()[1])
        self._check_timeouts()

    async def stop(self, within_s: float) -> None:
        """Stops accepting requests, and aborts those still in flight after `within_s` seconds."""
        if self._server is None:
            return
        self._server.close()
        self._server = None
        self.is_draining = True
        for connection in tuple(self._connections):
            connection.close_when_idle()
        try:
            async with asyncio.timeout(within_s):
                while self._connections:
                    self._all_closed.clear()
                    await self._all_closed.wait()
        except TimeoutError:
            for connection in tuple(self._connections):
                connection.abort()
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()

    def drain_connections(self, reason: str) -> None:
        """Makes clients reconnect, and fails their stalled requests to the cluster's own services. Other
        upstreams may still be reachable, so their requests continue.
        """
        for connection in tuple(self._connections):
            connection.request_reconnect()
        self._fail_stalled_requests(reason)

    def _fail_stalled_requests(self, reason: str, servers: Collection[str] | None = None) -> None:
        """Fails the idle requests to the cluster's own services, or only those to the addresses `servers`."""
        service_upstreams = {name for name, upstream in self.routing.upstreams.items() if upstream.spec.cluster_service}
        chains: set[object] = {chain for chain in self.routing.chains if chain.route.upstream in service_upstreams}
        for connection in tuple(self._connections):
            for exchange in connection.exchanges():
                if servers is not None and exchange.server not in servers:
                    continue
                is_for_cluster_service = exchange.upstream_target and exchange.chain in chains
                if is_for_cluster_service and self.now_s - exchange.touched_s >= STREAM_IDLE_S_MAX:
                    if exchange.responder is not None:
                        exchange.responder.cancel()
                    # Not 504: its gRPC status is DEADLINE_EXCEEDED, which clients do not retry.
                    exchange.respond(GatewayResponse(502, reason))

    def is_trusted_proxy(self, host: str) -> bool:
        if not self._trusted:
            return False
        address = parse_ip(host)
        return any(address in network for network in self._trusted)

    def dispatch(self, exchange: Exchange) -> None:
        if self.request_ids is not None:
            self.request_ids.assign(exchange)
        else:
            exchange.lines = exchange.head.lines
        may_be_traced = exchange.head.may_be_sampled or self.starts_traces
        if may_be_traced and self.sampler and self.sampler.tracer.is_enabled:
            self.sampler.start(exchange)
        if self.shedder is not None and self.shedder.share and self.shedder.should_reject():
            # Routing is the work that is being shed, so only a cached decision selects the error format.
            decision = self.routing.decisions.get((exchange.method, exchange.host, exchange.target))
            in_json = False
            if decision is not None:
                chain, _, _, _, _ = decision
                in_json = chain.speaks_json
            exchange.respond(
                GatewayResponse(503, "the gateway is overloaded", RETRY_AFTER_HEADERS, in_json, OVERLOADED)
            )
            return
        response = self._route(exchange)
        if response is None and exchange.method in max_forwards.METHODS:
            response = max_forwards.decrement_max_forwards(exchange)
        if response is None:
            if exchange.chain.filters or self._is_pipeline_active:
                self.run_filters(exchange)
            else:
                exchange.chain.handler.handle(exchange)
        elif response is FORM_NEEDED:
            FormReader(self._dispatch_form).begin(exchange)
        else:
            exchange.respond(response)

    def _dispatch_form(self, exchange: Exchange, form: bytes) -> None:
        response = self._route(exchange, form)
        if response is None:
            self.run_filters(exchange)
        else:
            exchange.respond(response)

    def reject(self, exchange: Exchange, response: GatewayResponse) -> None:
        """Responds to an invalid request, which may not have been dispatched."""
        if self.request_ids is not None and not exchange.request_id:
            self.request_ids.assign(exchange)
        exchange.respond(response)

    def run_filters(self, exchange: Exchange) -> None:
        """Runs the filters that have not admitted the request yet, and then its handler."""
        chain = exchange.chain
        filters = chain.filters
        if exchange.admitted:
            filters = filters[exchange.admitted :]
        for request_filter in filters:
            response = request_filter.on_request(exchange)
            if response is None:
                exchange.admitted += 1
            elif isinstance(response, asyncio.Future):
                response.add_done_callback(partial(self._on_filter_decision, exchange))
                return
            else:
                exchange.respond(response)
                return
        if self._is_pipeline_active:
            self._requests.handle(exchange)
        else:
            chain.handler.handle(exchange)

    def report_denial(self, exchange: Exchange, user: str = "") -> None:
        """Reports a denial to the pipeline, which audits it. The caller then rejects the request."""
        self._requests.deny(exchange, user)

    def _on_filter_decision(self, exchange: Exchange, decision: asyncio.Future[GatewayResponse | None]) -> None:
        if exchange.is_over:
            return
        if decision.cancelled() or decision.exception() is not None:
            exchange.respond(GatewayResponse(503, "an admission check for this request could not be completed"))
        elif (response := decision.result()) is not None:
            exchange.respond(response)
        else:
            exchange.admitted += 1
            self.run_filters(exchange)

    def on_response_start(self, exchange: Exchange, head: ResponseHead, data: bytes) -> None:
        """Handles the start of a response of unknown length.

        An event stream gets its own idle timeout. A long-lived response is tracked until its credential expires.
        """
        if is_event_stream(head):
            exchange.timeout_s = max(exchange.timeout_s, exchange.chain.event_stream_timeout_s)
        if exchange.credential_expiry_s and is_long_lived(head):
            self._long_lived[exchange] = None
            if head.status == 101 and exchange.protocol.lower() == b"websocket":
                exchange.reply = WebSocketSink(exchange.reply, data)

    def on_request_end(self, exchange: Exchange) -> None:
        try:
            durations = self._durations[exchange.method][exchange.status]
        except KeyError:
            durations = self._requests.durations_of(exchange)
        if self._long_lived:
            self._long_lived.pop(exchange, None)
        if exchange.upstream_target:
            chain = exchange.chain
            took_s = self.clock.monotonic_s() - exchange.begun_s
            # `Distribution.add`, inlined for two histograms with the same bounds.
            bucket = bisect_left(BUCKETS_S, took_s)
            durations.counts[bucket] += 1
            durations.sum_s += took_s
            latency = chain.latency
            latency.counts[bucket] += 1
            latency.sum_s += took_s
            if chain.endings:
                for filter_index, on_end in chain.endings:
                    if filter_index < exchange.admitted:
                        on_end(exchange, exchange.status)
        else:
            took_s = 0.0
            durations.counts[0] += 1
        if exchange.error_code or self._is_pipeline_active:
            self._requests.finish(exchange)
        if exchange.spans is not None:
            exchange.spans.end(exchange)
        if self.access_log is not None:
            self.access_log.add(exchange, took_s, self.routing.secrets)

    def on_connected(self, connection: DownstreamConnection | Http2DownstreamConnection) -> None:
        self._connections[connection] = None
        self._new_connections[connection] = None

    def on_disconnected(self, connection: DownstreamConnection | Http2DownstreamConnection) -> None:
        self._connections.pop(connection, None)
        self._new_connections.pop(connection, None)
        if not self._connections:
            self._all_closed.set()

    def _accept(self) -> asyncio.Protocol:
        if len(self._connections) >= self._connections_max:
            evicted = pick_connection_to_evict(self._connections, self._new_connections)
            if evicted is None:
                return RejectingProtocol()
            del self._connections[evicted]
            evicted.abort()
        return DownstreamConnection(self)

    def _check_timeouts(self) -> None:
        scheduled_delay_s = self._sweep_delay_s
        self._sweep_delay_s = aligned_delay_s(SWEEP_S)
        self._sweep_timer = asyncio.get_running_loop().call_later(self._sweep_delay_s, self._check_timeouts)
        now_s = self.clock.monotonic_s()
        if self.shedder is not None:
            self.shedder.observe_delay(now_s - self.now_s - scheduled_delay_s)
        self.now_s = now_s
        self._adjust_write_timeout()
        for connection in tuple(self._connections):
            connection.check_timeouts(now_s)
        if len(self.routing.decisions) >= DECISIONS_MAX:
            self.routing.decisions.clear()
        for upstream in self.routing.upstreams.values():
            upstream.run_maintenance(now_s)
            if upstream.partitioned_servers:
                servers, upstream.partitioned_servers = upstream.partitioned_servers, set()
                if upstream.spec.cluster_service:
                    self._fail_stalled_requests("the server has become unreachable", servers)
        if self._long_lived:
            wall_s = self.clock.wall_s()
            expired = [exchange for exchange in self._long_lived if exchange.credential_expiry_s <= wall_s]
            for exchange in expired:
                end_long_lived_response(exchange)

    def _adjust_write_timeout(self) -> None:
        """Halves `write_s_max` while TCP buffers use too much memory, and otherwise doubles it up to its limit."""
        is_reduced = self.write_s_max < self.limits.write_s_max
        if self.tcp_memory_share is not None and (self._connections or is_reduced):
            is_memory_short = self.tcp_memory_share() > TCP_MEMORY_SHARE_MAX
            timeout_s = self.write_s_max / 2 if is_memory_short else self.write_s_max * 2
            self.write_s_max = min(max(timeout_s, WRITE_S_MIN), self.limits.write_s_max)
