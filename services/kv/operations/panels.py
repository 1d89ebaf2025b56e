"""The panels of kv's dashboard."""

from plugin.panels import GRPC_REQUESTS, Panel

REQUESTS = GRPC_REQUESTS
PANELS = (
    Panel("Pending proposals", "etcd_server_proposals_pending{SELECTED}"),
    Panel("Leader changes", "increase(etcd_server_leader_changes_seen_total{SELECTED}[$__rate_interval])"),
    Panel("Database size", "etcd_mvcc_db_total_size_in_use_in_bytes{SELECTED}", unit="bytes"),
    Panel("Keys", "etcd_debugging_mvcc_keys_total{SELECTED}"),
    Panel("Watchers", "etcd_debugging_mvcc_watcher_total{SELECTED}"),
    Panel("Leases", "orrery_kv_leases{SELECTED}"),
)
