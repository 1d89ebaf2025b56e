"""The panels of the scheduler dashboard."""

from plugin.panels import GRPC_REQUESTS, Panel

REQUESTS = GRPC_REQUESTS
PANELS = (
    Panel(
        "Attempts per second",
        "sum by (state) (rate(orrery_scheduler_attempts_total{SELECTED}[$__rate_interval]))",
        "{{state}}",
    ),
    Panel(
        "Delay of the first attempt, p99",
        "histogram_quantile(0.99, sum by (le)"
        " (rate(orrery_scheduler_delay_seconds_bucket{SELECTED}[$__rate_interval])))",
        "p99",
        "s",
    ),
    Panel("Oldest overdue run", "orrery_scheduler_overdue_seconds{SELECTED}", unit="s"),
    Panel("Schedules", "orrery_scheduler_schedules{SELECTED}"),
    Panel("Pending runs", "orrery_scheduler_pending_runs{SELECTED}"),
    Panel("Busy workers", "orrery_scheduler_busy_workers{SELECTED}"),
)
