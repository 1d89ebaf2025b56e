"""The metrics of the search service."""

from collections import defaultdict
from collections.abc import Iterator

from prometheus_client import CollectorRegistry, Counter, Gauge
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.telemetry.series import Distribution, labelled_metric_family

_BUCKETS_S = (0.001, 0.0025, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0)


def _distribution() -> Distribution:
    return Distribution(_BUCKETS_S)


class SearchMetrics(Collector):
    """The metrics of one search process."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.requests: defaultdict[tuple[str, int], Distribution] = defaultdict(_distribution)
        """The durations of REST requests, by operation and status."""
        registry.register(self)
        self.indexed = Counter("orrery_search_indexed_changes", "Changes written to local indexes.", registry=registry)
        self.index_errors = Counter("orrery_search_index_errors", "Failed writes to local indexes.", registry=registry)
        self.shard_failures = Counter("orrery_search_shard_failures", "Failed shard searches.", registry=registry)
        self.lag = Gauge("orrery_search_lag_changes", "Changes that are not yet searchable.", registry=registry)
        self.documents = Gauge("orrery_search_documents", "Number of documents.", registry=registry)
        self.indexes = Gauge("orrery_search_indexes", "Number of indexes.", registry=registry)
        self.scrolls = Gauge("orrery_search_scrolls", "Number of open scrolls.", registry=registry)

    def collect(self) -> Iterator[Metric]:
        counts = [(labels, sum(durations.counts)) for labels, durations in self.requests.items()]
        text = "REST requests, by operation and status."
        yield labelled_metric_family(
            CounterMetricFamily, "orrery_search_requests", text, ("operation", "status"), counts
        )
        by_operation: defaultdict[str, Distribution] = defaultdict(_distribution)
        for (operation, _), durations in self.requests.items():
            by_operation[operation].merge(durations)
        text = "Duration of REST requests, by operation."
        family = HistogramMetricFamily("orrery_search_request_seconds", text, labels=("operation",))
        for operation, durations in by_operation.items():
            family.add_metric([operation], durations.buckets(), durations.sum_s)
        yield family
