"""The metrics of the search service."""

from prometheus_client import CollectorRegistry, Counter, Gauge

from cluster.pipeline import ClientProtocol
from cluster.pipeline.metrics import Label, MetricAlias, status_label

_BUCKETS_S = (0.001, 0.0025, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0)


def register_request_metrics(registry: CollectorRegistry, opensearch: ClientProtocol, operation_label: Label) -> None:
    """Registers the metrics of REST requests, which are computed from the pipeline's numbers."""
    requests = MetricAlias(
        opensearch,
        "orrery_search_requests",
        "REST requests, by operation and status.",
        {"operation": operation_label, "status": status_label},
    )
    durations = MetricAlias(
        opensearch,
        "orrery_search_request_seconds",
        "Duration of REST requests, by operation.",
        {"operation": operation_label},
        _BUCKETS_S,
    )
    registry.register(requests)
    registry.register(durations)


class SearchMetrics:
    """The metrics of one search process."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.indexed = Counter("orrery_search_indexed_changes", "Changes written to local indexes.", registry=registry)
        self.index_errors = Counter("orrery_search_index_errors", "Failed writes to local indexes.", registry=registry)
        self.shard_failures = Counter("orrery_search_shard_failures", "Failed shard searches.", registry=registry)
        self.lag = Gauge("orrery_search_lag_changes", "Changes that are not yet searchable.", registry=registry)
        self.documents = Gauge("orrery_search_documents", "Documents in the local shards.", registry=registry)
        self.indexes = Gauge("orrery_search_indexes", "Number of indexes.", registry=registry)
        self.scrolls = Gauge("orrery_search_scrolls", "Number of open scrolls.", registry=registry)
