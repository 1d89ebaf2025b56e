"""The metrics of the catalog."""

import re

from prometheus_client import CollectorRegistry, Gauge

from cluster.pipeline import ClientProtocol, Operation, Result
from cluster.pipeline.metrics import MetricAlias, status_label

_IRREGULAR_LABELS = {
    "loadNamespaceMetadata": "load_namespace",
    "updateProperties": "update_namespace",
    "updateTable": "commit_table",
    "replaceView": "commit_view",
}


def _operation_label(operation: Operation, _: Result) -> str:
    """Returns an operation's name in the `orrery_tables` metrics, which is usually its ID in snake case."""
    return _IRREGULAR_LABELS.get(operation.name) or re.sub("(?=[A-Z])", "_", operation.name).lower()


class CatalogMetrics:
    """The metrics of one catalog process."""

    def __init__(self, registry: CollectorRegistry, iceberg: ClientProtocol) -> None:
        now_s = iceberg.pipeline.clock.wall_s()
        labels = {"operation": _operation_label}
        text = "Iceberg REST requests, by operation and HTTP status."
        registry.register(
            MetricAlias(iceberg, "orrery_tables_requests", text, {**labels, "status": status_label}, created_s=now_s)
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
