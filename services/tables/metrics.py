"""The metrics of the catalog."""

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

_DURATION_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class CatalogMetrics:
    """The metrics of one catalog process."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.requests = Counter(
            "orrery_tables_requests",
            "Iceberg REST requests, by operation and HTTP status.",
            ("operation", "status"),
            registry=registry,
        )
        self.duration = Histogram(
            "orrery_tables_request_seconds",
            "Duration of Iceberg REST requests in seconds.",
            ("operation",),
            buckets=_DURATION_BUCKETS_S,
            registry=registry,
        )
        self.namespaces = Gauge("orrery_tables_namespaces", "Number of namespaces.", registry=registry)
        self.entries = Gauge("orrery_tables_entries", "Number of tables and views.", registry=registry)
        self.mirrors = Gauge("orrery_tables_mirrors", "Number of mirrors, by state.", ("state",), registry=registry)
        self.mirror_lag = Gauge(
            "orrery_tables_mirror_lag", "Offsets that are not yet in their tables, over all mirrors.", registry=registry
        )
        self.maintenance_errors = Gauge(
            "orrery_tables_maintenance_errors",
            "Mirrored tables whose last maintenance failed or skipped an action.",
            registry=registry,
        )
        self.purges = Gauge(
            "orrery_tables_pending_purges", "Purged tables whose files are not yet deleted.", registry=registry
        )
