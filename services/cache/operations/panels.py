"""The panels of the cache dashboard."""

from plugin.panels import Panel

REQUESTS = None
PANELS = (
    Panel("Commands", "sum by (cmd) (rate(redis_commands_total{SELECTED}[$__rate_interval]))", "{{cmd}}", "reqps"),
    Panel(
        "Errors",
        "sum by (cmd) (rate(redis_commands_failed_calls_total{SELECTED}[$__rate_interval])) > 0",
        "{{cmd}}",
        "reqps",
    ),
    Panel(
        "Duration (99 in 100)",
        "histogram_quantile(0.99, sum by (le) (rate(redis_commands_latencies_usec_bucket{SELECTED}[1m])))",
        "99%",
        "µs",
    ),
    Panel("Keys", "sum by (node) (redis_db_keys{SELECTED})"),
    Panel("Clients", "redis_connected_clients{SELECTED}"),
    Panel("Keyspace misses", "rate(redis_keyspace_misses_total{SELECTED}[$__rate_interval])", unit="reqps"),
)
