"""Describes the gateway's requests to the request pipeline, as the protocol `http`.

The proxy counts all requests in plain numbers. A `ClientRequest` exists only while the pipeline is active, or for a
denial. Orrery's own services report the requests that the gateway forwards to them, so the gateway does not.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from copy import copy

from cluster.pipeline import DENIED, FAILED, RECEIVED, OperationCounts, Outcome, Pipeline
from cluster.pipeline.core import UNKNOWN, OpenConnection
from cluster.pipeline.outcomes import outcome_of_http_status
from cluster.telemetry.series import Distribution
from cluster.users.tokens import INTERNAL
from net.http.address import join_address
from services.gateway.chain import BUCKETS_S
from services.gateway.faults.injection import FaultInjection
from services.gateway.faults.services import FORWARDED_PROTOCOLS
from services.gateway.faults.support import GatewayFaultSupport, ProxiedRequest
from services.gateway.proxy.compiled_routes import CompiledRoutes
from services.gateway.proxy.error_codes import CREDENTIAL_EXPIRED, FORBIDDEN, UNAUTHENTICATED
from services.gateway.proxy.exchange import Exchange
from services.gateway.proxy.heads import split_url
from services.gateway.query_secrets import redact_target

_READ_METHODS = (b"GET", b"HEAD", b"OPTIONS", b"TRACE")
_WRITE_METHODS = (b"CONNECT", b"DELETE", b"PATCH", b"POST", b"PUT")
_OTHER_METHOD = b""


class GatewayRequests:
    """The counters and the pipeline requests of one proxy."""

    def __init__(self, pipeline: Pipeline, routing: Callable[[], CompiledRoutes]) -> None:
        self._pipeline = pipeline
        self._routing = routing
        protocol = pipeline.protocol("http")
        protocol.own_counts = self._counts
        protocol.fault_support = GatewayFaultSupport()
        pipeline.forwarded_protocols = FORWARDED_PROTOCOLS
        self._faults = FaultInjection()
        self._operations = {
            method: protocol.operation(
                method.decode() or UNKNOWN, is_write=method not in _READ_METHODS, has_own_counts=True
            )
            for method in (*_READ_METHODS, *_WRITE_METHODS, _OTHER_METHOD)
        }
        self.durations: dict[bytes, dict[int, Distribution]] = {method: {} for method in self._operations}
        """The durations of all finished requests, by method and status. The proxy adds to them."""
        self._errors: defaultdict[tuple[bytes, int], Counter[str]] = defaultdict(Counter)
        """The numbers of the gateway's own errors among `durations`, by method and status, and then by code."""
        self._in_progress: dict[Exchange, ProxiedRequest] = {}
        """The admitted or denied requests. It is empty while the pipeline is inactive, because no end is reported."""
        pipeline.activity_observers.append(self._in_progress.clear)

    # Counters

    def durations_of(self, exchange: Exchange) -> Distribution:
        """Returns the entry of `durations` for a request, and creates it if necessary."""
        by_status = self.durations[self._method_of(exchange)]
        durations = by_status.get(exchange.status)
        if not durations:
            durations = by_status.setdefault(exchange.status, Distribution(BUCKETS_S))
        return durations

    def count_by_status(self) -> Counter[int]:
        """Returns the number of finished requests by response status. The status 0 means that the client left first."""
        totals = Counter[int]()
        for by_status in self.durations.values():
            totals.update({status: sum(durations.counts) for status, durations in by_status.items()})
        return totals

    def _counts(self) -> Iterator[OperationCounts]:
        for method, by_status in self.durations.items():
            for status, durations in by_status.items():
                errors = self._errors.get((method, status), Counter())
                results = [(_outcome(status, code), code, count) for code, count in errors.items()]
                code = str(status) if status >= 400 else ""
                other_responses = sum(durations.counts) - errors.total()
                results.append((outcome_of_http_status(status), code, other_responses))
                buckets = () if status == 101 else durations.counts
                yield OperationCounts(self._operations[method].name, results, BUCKETS_S, buckets, durations.sum_s)

    def _method_of(self, exchange: Exchange) -> bytes:
        return exchange.method if exchange.method in self._operations else _OTHER_METHOD

    # The pipeline

    def handle(self, exchange: Exchange) -> None:
        """Passes a request that all filters have admitted to the active pipeline, and then to its route's handler."""
        request = None
        if not exchange.is_over and not self._is_for_cluster_service(exchange):
            request = self._admit(exchange)
        injector = self._pipeline.fault_injector
        if injector is not None:
            if request is not None and self._is_for_application(exchange):
                self._faults.handle(injector, request)
                return
            exchange.timeout_s += injector.longest_delay_s
        exchange.chain.handler.handle(exchange)

    def list_connections(self, exchanges: Iterable[Exchange]) -> Iterator[OpenConnection]:
        """Yields the connections whose requests to the user's own services an outage ends."""
        for exchange in exchanges:
            if exchange.upstream_target and self._is_for_application(exchange):
                yield OpenConnection("http", exchange.client.disconnect, self._describe(exchange).resources)

    def _admit(self, exchange: Exchange) -> ProxiedRequest:
        request = self._in_progress[exchange] = self._describe(exchange)
        request.admit()
        if exchange.is_upgrade:
            request.ends_stream = True
            self._describe(exchange).finish(RECEIVED)  # The connection may stay open for hours.
        return request

    def deny(self, exchange: Exchange, user: str = "") -> None:
        """Records that a route has denied a request. `user` is the name of a stored user, or empty if anonymous."""
        request = self._describe(exchange)
        request.user = user
        request.deny(f"{exchange.method.decode('latin-1')} {self._path_of(exchange)}")
        if self._pipeline.is_active and not exchange.is_over:
            self._in_progress[exchange] = request

    def finish(self, exchange: Exchange) -> None:
        """Handles the end of a request that has an `error_code`, or of any request while the pipeline is active."""
        code = exchange.error_code
        if code:
            self._errors[self._method_of(exchange), exchange.status][code] += 1
        if not self._pipeline.is_active:
            return
        request = self._in_progress.pop(exchange, None)
        if request is None:
            if exchange.server and not code and self._is_for_cluster_service(exchange):
                return  # The service reports this request itself.
            request = self._describe(exchange)
        status = exchange.status or request.dropped_status
        outcome = _outcome(status, code)
        if code or status >= 400:
            request.set_error(code, exchange.error_reason)
        if code in (UNAUTHENTICATED, FORBIDDEN, CREDENTIAL_EXPIRED):
            request.denial = exchange.error_reason
        request.finish(outcome, status)

    def _describe(self, exchange: Exchange) -> ProxiedRequest:
        client = exchange.client
        address = exchange.original_client.address
        port = client.port if address == client.host else 0  # The port of a client behind a proxy is unknown.
        connection = join_address(address, port)
        request = ProxiedRequest(self._operations[self._method_of(exchange)], connection, exchange)
        request.user = _user_name(exchange)
        request.is_long_poll = exchange.is_upgrade
        if exchange.upstream_target:
            request.started_s = exchange.begun_s
            request.add_resource(exchange.chain.path)
        request.add_resource(self._path_of(exchange))
        if exchange.method and exchange.method not in self._operations:
            request.add_resource(exchange.method)
        if exchange.spans is not None:
            # The pipeline renames a request's span, but the gateway's spans are named after their routes.
            request.span = copy(exchange.spans.server_span)
            request.span.attributes = {}
        return request

    def _path_of(self, exchange: Exchange) -> str:
        """Returns the request's path without secrets and the query, or an empty string if it is malformed."""
        redacted = redact_target(exchange.target, self._routing().secrets)
        target, _, _ = redacted.decode("latin-1").partition("?")
        if target.startswith("/"):
            return target
        url = split_url(target)
        if url is None:
            return ""
        _, path = url
        return path

    def _is_for_cluster_service(self, exchange: Exchange) -> bool:
        """Returns whether all upstreams that can respond to a routed request are Orrery's own services."""
        if exchange.chain.is_for_cluster_port:
            return True
        upstreams = self._routing().upstreams
        names = exchange.chain.upstream_names
        return bool(names) and all(name in upstreams and upstreams[name].spec.cluster_service for name in names)

    def _is_for_application(self, exchange: Exchange) -> bool:
        """Returns whether a routed request has upstreams, none of which injects the faults of its own protocol."""
        upstreams = self._routing().upstreams
        names = exchange.chain.upstream_names
        return bool(names) and not any(name in upstreams and upstreams[name].spec.cluster_service for name in names)


def _outcome(status: int, code: str) -> Outcome:
    if code and status < 400:  # The gateway has ended a response that had begun.
        return DENIED if code == CREDENTIAL_EXPIRED else FAILED
    return outcome_of_http_status(status)


def _user_name(exchange: Exchange) -> str:
    """Returns the name that the route's authentication has found. Stored users are named as in other protocols."""
    name = exchange.principal.removeprefix("user:") if exchange.has_session else exchange.principal
    # An issuer chooses the subjects of its tokens, and the request log skips the internal user.
    return f"token:{name}" if exchange.principal == INTERNAL else name
