"""The panels of the document store's dashboard."""

from plugin.panels import Panel, protocol_requests

REQUESTS = protocol_requests("dynamodb")
PANELS = (
    Panel(
        "Transaction attempts per second",
        "sum by (outcome) (rate(orrery_documents_transactions_total{SELECTED}[$__rate_interval]))",
        "{{outcome}}",
    ),
    Panel("Shard size", "max by (group) (orrery_documents_shard_size_bytes{SELECTED})", "{{group}}", "bytes"),
    Panel(
        "Index lag in log entries", "max by (group) (orrery_documents_shard_index_lag_entries{SELECTED})", "{{group}}"
    ),
    Panel("Locked items", "max by (group) (orrery_documents_shard_locks{SELECTED})", "{{group}}"),
    Panel(
        "Errors per second, by code",
        "sum by (code) (rate(orrery_documents_request_errors_total{SELECTED}[$__rate_interval]))",
        "{{code}}",
    ),
    Panel(
        "Writes per Raft entry",
        "sum(rate(orrery_documents_batched_writes_total{SELECTED}[$__rate_interval]))"
        " / sum(rate(orrery_documents_write_batches_total{SELECTED}[$__rate_interval]))",
        "writes",
    ),
    Panel(
        "Recovered transactions per second",
        "rate(orrery_documents_recovered_transactions_total{SELECTED}[$__rate_interval])",
    ),
    Panel("Expired items per second", "rate(orrery_documents_expired_items_total{SELECTED}[$__rate_interval])"),
)
