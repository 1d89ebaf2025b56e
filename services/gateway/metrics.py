"""The metrics of a gateway process. Counting costs one addition; samples are built at scrape time."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import TypeAlias

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.telemetry.series import Distribution, labelled_metric_family
from services.gateway.caching.store import ResponseStore
from services.gateway.chain import BUCKETS_S
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.reloading import RouteReloader

_Families: TypeAlias = type[CounterMetricFamily] | type[GaugeMetricFamily]
_UPSTREAM_METRICS: dict[str, tuple[_Families, str, tuple[str, ...]]] = {
    "failures": (
        CounterMetricFamily,
        "Requests that did not receive a complete response from the upstream.",
        ("upstream", "reason"),
    ),
    "retries": (CounterMetricFamily, "Upstream requests that were retried.", ("upstream",)),
    "ejections": (CounterMetricFamily, "Temporary ejections of failing servers.", ("upstream",)),
    "refused": (CounterMetricFamily, "Requests rejected by an open circuit breaker.", ("upstream",)),
    "servers_usable": (GaugeMetricFamily, "Reachable servers that are eligible for requests.", ("upstream",)),
    "waiting": (GaugeMetricFamily, "Requests waiting in the upstream's bulkhead queue.", ("upstream",)),
    "running_max": (GaugeMetricFamily, "Current concurrency limit of the upstream's bulkhead.", ("upstream",)),
    "in_flight": (GaugeMetricFamily, "Requests in flight to each server.", ("upstream", "server")),
    "connections": (
        GaugeMetricFamily,
        "HTTP/1.1 connections to each server, open or being established.",
        ("upstream", "server"),
    ),
    "pending": (GaugeMetricFamily, "Requests waiting for a free upstream connection.", ("upstream",)),
}
"""The type, description and labels of each `orrery_gateway_upstream_NAME` metric."""


class GatewayMetrics(Collector):
    """Exports the counters of the proxy and its cache."""

    def __init__(
        self,
        registry: CollectorRegistry,
        proxy: Proxy,
        reloader: RouteReloader,
        replies: ResponseStore,
        may_have_service: Callable[[str], bool],
    ) -> None:
        self._may_have_service = may_have_service
        self._proxy = proxy
        self._replies = replies
        self._reloader = reloader
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        statuses = [(str(status), count) for status, count in self._proxy.statuses.items()]
        text = "Requests by response status; 0 means that the client disconnected first."
        yield labelled_metric_family(CounterMetricFamily, "orrery_gateway_requests", text, ("status",), statuses)
        families = {
            name: kind(f"orrery_gateway_upstream_{name}", text, labels=labels)
            for name, (kind, text, labels) in _UPSTREAM_METRICS.items()
        }

        def add(name: str, value: float, *labels: str) -> None:
            families[name].add_metric(labels, value)

        for name, upstream in self._proxy.routing.upstreams.items():
            add("retries", upstream.retry_count, name)
            add("pending", upstream.pending_count, name)
            add("ejections", upstream.ejections, name)
            if upstream.breaker is not None:
                add("refused", upstream.breaker.rejected, name)
            if upstream.queue is not None:
                add("waiting", upstream.queue.waiting_count, name)
                add("running_max", upstream.queue.running_max, name)
            if self._expects_servers(upstream):
                # If all servers are unreachable, the pool marks them all as usable, to try them again.
                usable = [server for server in upstream.servers if server.is_usable and not server.is_unreachable]
                add("servers_usable", len(usable), name)
            for reason, count in upstream.failures.items():
                add("failures", count, name, reason)
            for server in upstream.servers:
                add("in_flight", server.in_flight, name, server.address)
                add("connections", len(server.pool), name, server.address)
        yield from families.values()
        shedder = self._proxy.shedder
        shed = shedder.rejected if shedder is not None else 0
        yield CounterMetricFamily("orrery_gateway_shed", "Requests rejected by load shedding.", value=shed)
        yield self._latency_histogram()
        yield from self._cache_metrics()
        yield GaugeMetricFamily("orrery_gateway_connections", "Clients' connections.", value=float(len(self._proxy)))
        yield CounterMetricFamily("orrery_gateway_route_loads", "Route table loads.", value=self._reloader.loads)

    def _expects_servers(self, upstream: Upstream) -> bool:
        """Returns False for a default upstream whose service was never started, which must not raise an alert."""
        service = upstream.spec.cluster_service
        is_default = bool(service) and upstream.name not in self._reloader.own_upstreams
        return not is_default or upstream.has_servers or self._may_have_service(service)

    def _latency_histogram(self) -> HistogramMetricFamily:
        family = HistogramMetricFamily(
            "orrery_gateway_request_seconds",
            "Seconds from the request head to the end of the response.",
            labels=("route",),
        )
        routes = defaultdict[str, Distribution](partial(Distribution, BUCKETS_S))
        for chain in self._proxy.routing.chains:  # Routes of one path may differ by host or method.
            routes[chain.route.path].merge(chain.latency)
        for path, latency in routes.items():
            family.add_metric([path], latency.buckets(), latency.sum_s)
        return family

    def _cache_metrics(self) -> Iterator[Metric]:
        yield labelled_metric_family(
            CounterMetricFamily,
            "orrery_gateway_cache_requests",
            "Requests by cache result: hit, miss, collapsed (joined a fetch in progress) or bypass. The results"
            " validated and stale count requests that reached the upstream but were then served from the cache.",
            ("result",),
            self._replies.counts.items(),
        )
        resources = self._replies.resources
        yield GaugeMetricFamily("orrery_gateway_cache_bytes", "Bytes of cached responses.", value=resources.weight)
        yield GaugeMetricFamily("orrery_gateway_cache_urls", "URLs in the response cache.", value=len(resources))
        yield CounterMetricFamily(
            "orrery_gateway_cache_evictions", "URLs evicted from the response cache.", value=resources.evictions
        )
