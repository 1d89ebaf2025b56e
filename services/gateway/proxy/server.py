"""The gateway's listener and request routing."""

import asyncio
import re
import ssl
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, partial
from ipaddress import IPv4Network, IPv6Network

from cluster.aws.classifier import is_localstack_host, signed_api
from cluster.pipeline import Pipeline
from net.draining import STREAM_IDLE_S_MAX
from net.http.address import join_address, parse_ip, split_address
from net.http.eviction import RejectingProtocol, pick_connection_to_evict
from net.http.message import HttpLimits
from net.http.server import is_public_host
from net.resilience import LoadShedder
from net.rpc.grpc.server.address_limits import AddressLimiters
from runtime import Clock, Net
from runtime.loopback import is_loopback
from runtime.open_files import connection_limit
from runtime.timers import aligned_delay_s
from services.gateway.access_log import AccessLog
from services.gateway.chain import BUCKETS_S, RouteChain
from services.gateway.docs.apis import is_builtin_service
from services.gateway.http2.downstream import Http2DownstreamConnection
from services.gateway.limits.in_flight import RETRY_AFTER_HEADERS
from services.gateway.proxy import max_forwards
from services.gateway.proxy.aws_routing import route_to_aws
from services.gateway.proxy.client_address import PREFIX, client_from_peer_address, parse_host_header
from services.gateway.proxy.client_requests import GatewayRequests
from services.gateway.proxy.compiled_routes import CompiledRoutes, RoutingDecision
from services.gateway.proxy.downstream import DownstreamConnection
from services.gateway.proxy.error_codes import NO_ROUTE, NO_ROUTE_TEXT, OVERLOADED
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.fast_path import FastHeadParser
from services.gateway.proxy.heads import DESTINATION, ResponseHead, request_head_cache, split_url
from services.gateway.proxy.long_lived_responses import WebSocketSink, end_long_lived_response, is_long_lived
from services.gateway.proxy.request_ids import RequestIds
from services.gateway.proxy.request_spans import RequestSampler
from services.gateway.proxy.write_batch import WriteBatch
from services.gateway.routing.defaults import CLUSTER_SERVICES
from services.gateway.routing.paths import (
    has_dot_segments,
    normalize_path,
    normalize_path_leniently,
    rewrite_path,
    strip_segments,
)
from services.gateway.routing.route import Route
from services.gateway.routing.table import RouteTable

SWEEP_S = 0.25
"""Seconds between checks of all connections for timeouts, which is cheaper than a timer per request."""
TCP_MEMORY_SHARE_MAX = 1 / 32
"""The fraction of physical memory in TCP buffers above which the gateway shortens its write timeout."""
WRITE_S_MIN = 1.0
TARGET_MARK = ord("A")
"""A byte that occurs in every presigned URL."""
_is_unambiguous_path = re.compile(r"[a-z0-9/._~-]*[a-z0-9_~-]|/").fullmatch
"""Matches the paths that all servers interpret alike, provided that no segment ends with a dot."""


INTERNAL_HOST = b"localhost:0"
"""The Host value sent to Orrery's own services, which reject public hosts to prevent DNS rebinding. No web page has
port 0 in its origin, so no request is mistaken for same-origin.
"""

DECISIONS_MAX = 1024
DECISION_BYTES_MAX = 1024
"""Maximum combined length of host and target for a cached decision. Untrusted clients control both."""


class Proxy:
    """An HTTP/1.1 and HTTP/2 reverse proxy listener."""

    # Without slots, CPython accesses attributes more slowly if there are more than 30.
    __slots__ = (
        "_connections",
        "_connections_max",
        "_durations",
        "_host",
        "_is_for_this_machine",
        "_is_pipeline_active",
        "_long_lived",
        "_net",
        "_new",
        "_none_left",
        "_port",
        "_requests",
        "_server",
        "_shares_port",
        "_sweep_delay_s",
        "_sweeping",
        "_tls",
        "_trusted",
        "access_log",
        "addresses",
        "clock",
        "held_bytes",
        "is_draining",
        "is_foreign_host",
        "known_heads",
        "limits",
        "now_s",
        "other_ports",
        "pipeline",
        "plain_heads",
        "request_ids",
        "routing",
        "sampler",
        "scheme",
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
        self.clock = clock
        self.limits = limits
        self.routing = CompiledRoutes(RouteTable(()), (), {})
        self._sweep_delay_s = SWEEP_S
        self.now_s = clock.monotonic_s()
        """The time of the last periodic timeout check. Using it is cheaper than reading the clock per request."""
        self.is_draining = False
        self.other_ports: Sequence[int] = ()
        """The ports, other than its own listen port, on which this proxy receives connections."""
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
        self.access_log: AccessLog | None = None
        self.request_ids: RequestIds | None = None
        self.sampler: RequestSampler | None = None
        self.starts_traces = False
        """Whether the proxy may start a new trace for a request that has no sampled `traceparent` header."""
        self.shedder: LoadShedder | None = None
        self.is_foreign_host: Callable[[str], bool] | None = None
        """In development mode, a callback that returns whether a public host name is still rejected."""
        self.tcp_memory_share: Callable[[], float] | None = None
        """A callback that returns the fraction of the machine's memory that the kernel uses for TCP buffers."""
        self.write_s_max = limits.write_s_max
        """Timeout for clients that do not read their response. It shrinks while kernel TCP memory is high, because all
        connections on the machine stall at the kernel's limit.
        """
        self._net = net
        self._host, self._port = split_address(listen)
        self._trusted = tuple(trusted)
        self.scheme = scheme
        self._shares_port = shares_port
        self._tls = tls
        self._is_for_this_machine = is_loopback(self._host)
        self.addresses = AddressLimiters()
        """The rate limiter of each client address, shared by all HTTP/2 connections from that address."""
        self._long_lived: dict[Exchange, None] = {}
        """Exchanges whose responses must end when their credential expires."""
        self._connections: dict[DownstreamConnection | Http2DownstreamConnection, None] = {}
        self._new: dict[DownstreamConnection | Http2DownstreamConnection, None] = {}
        self._connections_max = connection_limit(limits.connections_max)
        self._none_left = asyncio.Event()
        self._server: asyncio.Server | None = None
        self._sweeping: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._connections)

    @property
    def statuses(self) -> Counter[int]:
        """Response counts by status; 0 counts clients that disconnected first."""
        return self._requests.count_by_status()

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
                    self._none_left.clear()
                    await self._none_left.wait()
        except TimeoutError:
            for connection in tuple(self._connections):
                connection.abort()
        if self._sweeping is not None:
            self._sweeping.cancel()

    def drain_connections(self, reason: str) -> None:
        """Makes clients reconnect, and fails their stalled requests to the cluster's own services. Other
        upstreams may still be reachable, so their requests continue.
        """
        for connection in tuple(self._connections):
            connection.request_reconnect()
        self._fail_stalled_requests(reason)

    def _fail_stalled_requests(self, reason: str, servers: Collection[str] | None = None) -> None:
        """Fails the idle requests to the cluster's own services, or only those to the addresses `servers`."""
        own = {name for name, upstream in self.routing.upstreams.items() if upstream.spec.service in CLUSTER_SERVICES}
        chains: set[object] = {chain for chain in self.routing.chains if chain.route.upstream in own}
        for connection in tuple(self._connections):
            for exchange in connection.exchanges():
                if servers is not None and exchange.server not in servers:
                    continue
                is_own = exchange.upstream_target and exchange.chain in chains
                if is_own and self.now_s - exchange.touched_s >= STREAM_IDLE_S_MAX:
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
        if (exchange.head.may_be_sampled or self.starts_traces) and self.sampler and self.sampler.tracer.is_enabled:
            self.sampler.start(exchange)
        if self.shedder is not None and self.shedder.share and self.shedder.should_reject():
            # Routing is the work that is being shed, so only a cached decision selects the error format.
            known = self.routing.decisions.get((exchange.method, exchange.host, exchange.target))
            in_json = known is not None and known[0].speaks_json
            exchange.respond(
                GatewayResponse(503, "the gateway is overloaded", RETRY_AFTER_HEADERS, in_json, OVERLOADED)
            )
            return
        response = self._route(exchange)
        if response is None and exchange.method in max_forwards.METHODS:
            response = max_forwards.decrement_max_forwards(exchange)
        if response is not None:
            exchange.respond(response)
        elif exchange.chain.filters or self._is_pipeline_active:
            self.run_filters(exchange)
        else:
            exchange.chain.handler.handle(exchange)

    def reject(self, exchange: Exchange, response: GatewayResponse) -> None:
        """Responds to an invalid request, which may not have been dispatched."""
        if self.request_ids is not None and not exchange.request_id:
            self.request_ids.assign(exchange)
        exchange.respond(response)

    def run_filters(self, exchange: Exchange) -> None:
        chain = exchange.chain
        for each in chain.filters[exchange.admitted :] if exchange.admitted else chain.filters:
            response = each.on_request(exchange)
            if response is None:
                exchange.admitted += 1
            elif isinstance(response, asyncio.Future):
                response.add_done_callback(partial(self._on_filter_decision, exchange))
                return
            else:
                exchange.respond(response)
                return
        if self._is_pipeline_active:
            self._requests.admit(exchange)
        chain.handler.handle(exchange)

    def report_denial(self, exchange: Exchange, user: str = "") -> None:
        """Reports a denial to the pipeline, which audits it. The caller then rejects the request."""
        self._requests.deny(exchange, user)

    def _on_filter_decision(self, exchange: Exchange, decision: asyncio.Future[GatewayResponse | None]) -> None:
        if exchange.is_disconnected:
            return
        if decision.cancelled() or decision.exception() is not None:
            exchange.respond(GatewayResponse(503, "an admission check for this request could not be completed"))
        elif (response := decision.result()) is not None:
            exchange.respond(response)
        else:
            exchange.admitted += 1
            self.run_filters(exchange)

    def on_response_start(self, exchange: Exchange, head: ResponseHead, data: bytes) -> None:
        """Tracks a starting response if it is long-lived, so that it can be ended when its credential expires."""
        if is_long_lived(head):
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
                for at, ended in chain.endings:
                    if at < exchange.admitted:
                        ended(exchange, exchange.status)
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
        self._connections[connection] = self._new[connection] = None

    def on_disconnected(self, connection: DownstreamConnection | Http2DownstreamConnection) -> None:
        self._connections.pop(connection, None)
        self._new.pop(connection, None)
        if not self._connections:
            self._none_left.set()

    def has_cached_route(self, method: bytes, host: bytes, target: bytes) -> bool:
        return (method, host, target) in self.routing.decisions

    def _route(self, exchange: Exchange) -> GatewayResponse | None:
        routing = self.routing
        key = exchange.method, exchange.host, exchange.target
        may_be_signed = exchange.head.may_be_signed and routing.table.reads_signatures
        decision = None if may_be_signed else routing.decisions.get(key)
        if decision is None:
            reads_headers = routing.table.reads_headers or exchange.method == b"OPTIONS"
            found = (
                self.resolve_route(exchange) if reads_headers else self.resolve_route_by_shape(exchange, may_be_signed)
            )
            if not isinstance(found, tuple):
                if found.code == NO_ROUTE:
                    found = route_to_aws(routing, exchange, self.resolve_route, found)
                if not isinstance(found, tuple):
                    return found
            # Do not cache decisions that depend on other headers or on an absolute-form target.
            elif (
                len(routing.decisions) < DECISIONS_MAX
                and not reads_headers
                and not may_be_signed
                and exchange.host is key[1]
                and (routing.secrets is None or routing.secrets.search(key[2]) is None)
                and len(key[1]) + len(key[2]) <= DECISION_BYTES_MAX
            ):
                routing.decisions[key] = found
            decision = found
        if may_be_signed or decision[0].route.docs:
            found = route_to_aws(routing, exchange, self.resolve_route, decision)
            if not isinstance(found, tuple):
                return found
            decision = found
        chain, onward, prefix, is_for_proxies, is_refused = decision
        if is_for_proxies and not exchange.client.is_trusted:
            host = exchange.host.decode("latin-1")
            reason = f"only local host names are accepted: no route names {host}, and the peer is not a trusted proxy"
            return GatewayResponse(421, reason, in_json=chain.speaks_json)
        exchange.chain, exchange.upstream_target = chain, onward
        exchange.begun_s = self.clock.monotonic_s()
        exchange.timeout_s = chain.timeout_s
        if not exchange.head.forwarded and not is_refused:
            # `exchange.sender`, inlined.
            sender = client_from_peer_address(exchange.client.host, exchange.host, self.scheme, exchange.version)
            exchange.cached_original_client = sender
            exchange.lines += sender.lines
            if prefix:
                exchange.lines += b"%b: %b\r\n" % (PREFIX, prefix)
            return None
        sender = exchange.original_client
        exchange.lines += sender.lines
        if prefix or sender.prefix:
            exchange.lines += b"%b: %b%b\r\n" % (PREFIX, sender.prefix, prefix)
        destination = self._rewrite_destination(exchange, chain.route)
        if isinstance(destination, GatewayResponse):
            return destination
        exchange.lines += destination
        if is_refused and (chain.route.hosts or self.scheme == "https" or self._is_from_trusted_proxy(exchange)):
            # A DNS rebinding page has neither a route nor a certificate for its host name.
            exchange.host = INTERNAL_HOST
        return None

    def _rewrite_destination(self, exchange: Exchange, here: Route) -> bytes | GatewayResponse:
        """Returns the rewritten WebDAV Destination header (RFC 4918, 10.3), or an error. The destination is routed like
        the request target, so that it cannot bypass a route's restrictions.
        """
        destinations = [value.decode("latin-1") for name, value in exchange.head.forwarded if name == DESTINATION]
        if not destinations or not here.upstream:
            return b""
        host, target = split_url(destinations[0]) or ("", destinations[0])
        if len(destinations) > 1 or "#" in target or not target.startswith("/"):
            return GatewayResponse(400, "the destination is malformed")
        there = Exchange(exchange.client, exchange.method, target.encode("latin-1"), exchange.head)
        there.host = exchange.host
        found = self.resolve_route(there)
        if isinstance(found, GatewayResponse):
            return found
        route = found[0].route
        hosts = exchange.host.lower(), exchange.original_client.host.lower()
        is_elsewhere = host and host.lower().encode("latin-1") not in hosts
        if is_elsewhere or (route.upstream, route.access_rules) != (here.upstream, here.access_rules):
            return GatewayResponse(502, "the destination is on another server")
        # Use the server's own view of the URL: Apache rejects another scheme or a bare path.
        scheme = b"https" if self.routing.upstreams[here.upstream].has_tls else b"http"
        return b"%b: %b://%b%b\r\n" % (
            DESTINATION,
            scheme,
            here.request_headers.host_override or exchange.host,
            found[1],
        )

    def _is_from_trusted_proxy(self, exchange: Exchange) -> bool:
        """Returns whether a trusted proxy forwarded the request. A request whose Host header has the gateway's own port
        does not count, because it may come from a browser on the proxy's host.
        """
        port = exchange.host.partition(b":")[2] or b"80"
        own = [b"%d" % each for each in (self._port, *self.other_ports)]
        return exchange.client.is_trusted and bool(exchange.head.forwarded) and port not in own

    def resolve_route_by_shape(self, exchange: Exchange, may_be_signed: bool) -> RoutingDecision | GatewayResponse:
        """Returns the same result as `resolve_route`, from the decision for an earlier path of the same shape if
        possible. The route must not depend on headers other than a signature, which requires `may_be_signed`.
        """
        routing, target = self.routing, exchange.target
        shape = routing.table.path_shape(target)
        if shape is None:
            return self.resolve_route(exchange)
        is_signed = may_be_signed or (routing.table.reads_signatures and target.find(TARGET_MARK) >= 0)
        service = _signed_service(exchange) if is_signed else ""
        key = exchange.method, exchange.host, shape, service
        known = routing.decisions_by_shape.get(key)
        if known is None:
            found = self.resolve_route(exchange)
            is_small = len(exchange.host) + len(target) <= DECISION_BYTES_MAX
            has_secret = routing.secrets is not None and routing.secrets.search(target) is not None
            if is_small and not has_secret and not isinstance(found, GatewayResponse):
                if len(routing.decisions_by_shape) >= DECISIONS_MAX:
                    routing.decisions_by_shape.clear()
                routing.decisions_by_shape[key] = found
            return found
        chain, _, prefix, is_for_proxies, is_refused = known
        if chain.route.rewrite:
            target, prefix = _rewrite_target(chain.route, target.decode("latin-1"))
        return chain, target, prefix, is_for_proxies, is_refused

    def resolve_route(self, exchange: Exchange, aws_service: str = "") -> RoutingDecision | GatewayResponse:
        """Returns the routing decision. With `aws_service`, the request is routed as if it were signed for that API."""
        target = exchange.target.decode("latin-1")
        if not target.startswith("/"):
            found = split_url(target)
            if found is None:
                return GatewayResponse(400, "the request target is neither a path nor an HTTP URL")
            authority, target = found
            exchange.host = authority.encode("latin-1")  # RFC 9112, 3.2.2: the Host header is then ignored.
        raw = target.partition("?")[0]
        path = normalize_path(raw) if "%" in raw or "//" in raw else raw
        host, is_public = _parse_host(exchange.host)
        if is_public and self.is_foreign_host is not None:
            is_public = self.is_foreign_host(host)
        chain = self._find_chain(host, path, exchange, aws_service)
        if chain is None:
            return GatewayResponse(404, NO_ROUTE_TEXT, code=NO_ROUTE)
        route = chain.route
        if not route.dot_segments and has_dot_segments(raw):
            return GatewayResponse(400, "the path contains a . or .. segment", in_json=chain.speaks_json)
        if _is_unambiguous_path(raw) is None or "./" in raw:
            other = self._find_chain(host, normalize_path_leniently(raw), exchange, aws_service, is_loose=True)
            if other is not None and route.could_bypass_rules_of(other.route):
                if other is not self._find_chain(host, path.rstrip("/"), exchange, aws_service):
                    reason = "the path is ambiguous: a server could read it as a restricted or rate-limited path"
                    return GatewayResponse(400, reason, in_json=chain.speaks_json or other.speaks_json)
                chain, route = other, other.route  # Many frameworks append a slash to every path.
        onward, prefix = _rewrite_target(route, target) if route.rewrite else (target.encode("latin-1"), b"")
        if is_public and route.aws_service and is_localstack_host(host):
            is_public = False
        is_for_proxies = is_public and self._is_for_this_machine and not route.hosts
        is_refused = (
            is_public
            and bool(route.upstream)
            and not route.aws_service  # The signature covers the Host header.
            and is_builtin_service(self.routing.upstreams[route.upstream].spec)
        )
        return chain, onward, prefix, is_for_proxies, is_refused

    def _find_chain(
        self, host: str, path: str, exchange: Exchange, aws_service: str, *, is_loose: bool = False
    ) -> RouteChain | None:
        table = self.routing.table
        find = table.leniently_normalized_table.find if is_loose else table.find
        fields = dict(reversed(exchange.head.fields)) if table.reads_headers else {}
        if exchange.method == b"OPTIONS":
            method = exchange.header(b"access-control-request-method")
            # A preflight belongs to the route of the requested method, if that route has CORS.
            chain = find(host, path, method, fields) if method is not None else None
            if chain is not None and chain.route.cors is not None:
                return chain
        service = aws_service or (_signed_service(exchange) if table.reads_signatures else "")
        return find(host, path, exchange.method, fields, service)

    def _accept(self) -> asyncio.Protocol:
        if len(self._connections) >= self._connections_max:
            old = pick_connection_to_evict(self._connections, self._new)
            if old is None:
                return RejectingProtocol()
            del self._connections[old]
            old.abort()
        return DownstreamConnection(self)

    def reject_foreign_hosts(self, is_foreign_host: Callable[[str], bool]) -> None:
        """Rejects the foreign hosts that no route names, as a gateway on a loopback address rejects public ones."""
        self.is_foreign_host = is_foreign_host
        self._is_for_this_machine = True

    def _check_timeouts(self) -> None:
        waited_s, self._sweep_delay_s = self._sweep_delay_s, aligned_delay_s(SWEEP_S)
        self._sweeping = asyncio.get_running_loop().call_later(self._sweep_delay_s, self._check_timeouts)
        now_s = self.clock.monotonic_s()
        if self.shedder is not None:
            self.shedder.observe_delay(now_s - self.now_s - waited_s)
        self.now_s = now_s
        if self.tcp_memory_share is not None and (self._connections or self.write_s_max < self.limits.write_s_max):
            is_short = self.tcp_memory_share() > TCP_MEMORY_SHARE_MAX
            patience_s = self.write_s_max / 2 if is_short else self.write_s_max * 2
            self.write_s_max = min(max(patience_s, WRITE_S_MIN), self.limits.write_s_max)
        for connection in tuple(self._connections):
            connection.check_timeouts(now_s)
        if len(self.routing.decisions) >= DECISIONS_MAX:
            self.routing.decisions.clear()
        for upstream in self.routing.upstreams.values():
            upstream.run_maintenance(now_s)
            if upstream.partitioned_servers:
                servers, upstream.partitioned_servers = upstream.partitioned_servers, set()
                if upstream.spec.service in CLUSTER_SERVICES:
                    self._fail_stalled_requests("the server has become unreachable", servers)
        if self._long_lived:
            wall_s = self.clock.wall_s()
            for exchange in [each for each in self._long_lived if each.credential_expiry_s <= wall_s]:
                end_long_lived_response(exchange)


def _signed_service(exchange: Exchange) -> str:
    authorization = exchange.header(b"authorization") if exchange.head.may_be_signed else None
    return signed_api((authorization or b"").decode("latin-1"), exchange.target.decode("latin-1"))


def _rewrite_target(route: Route, target: str) -> tuple[bytes, bytes]:
    """Applies a route's `rewrite`. Returns the upstream path and query, and the removed path prefix."""
    raw, mark, query = target.partition("?")
    prefix = b""
    if route.rewrite == "/*":
        # Servers prepend the prefix to their links. Two leading slashes would let a client choose the host.
        outside = raw.removesuffix(strip_segments(raw, route.path.count("/") - 1)).strip("/\\")
        prefix = f"/{outside}".encode("latin-1") if outside else b""
    return (rewrite_path(raw, route.path, route.rewrite) + mark + query).encode("latin-1"), prefix


@lru_cache(maxsize=4096)
def _parse_host(field: bytes) -> tuple[str, bool]:
    """Returns the name in a Host header, without the port, and whether it is a public host."""
    text = field.decode("latin-1").lower()
    return parse_host_header(text), is_public_host(text)
