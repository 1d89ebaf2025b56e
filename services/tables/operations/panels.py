"""The panels of the tables dashboard."""

from plugin.panels import Panel, protocol_requests

REQUESTS = protocol_requests("iceberg")
PANELS = (
    Panel(
        "Commits per second, by status",
        'sum by (status) (rate(orrery_tables_requests_total{SELECTED, operation=~"commit_.*"}[$__rate_interval]))',
        "{{status}}",
    ),
    Panel("Tables and views", "orrery_tables_entries{SELECTED}"),
    Panel("Namespaces", "orrery_tables_namespaces{SELECTED}"),
    Panel("Mirrors, by state", "max by (state) (orrery_tables_mirrors{SELECTED})", "{{state}}"),
    Panel("Mirror lag in offsets", "orrery_tables_mirror_lag{SELECTED}"),
    Panel("Tables with maintenance errors", "orrery_tables_maintenance_errors{SELECTED}"),
    Panel("Pending purges", "orrery_tables_pending_purges{SELECTED}"),
)
