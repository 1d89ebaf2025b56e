"""The metrics of the search service."""

from prometheus_client import CollectorRegistry, Counter, Gauge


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
