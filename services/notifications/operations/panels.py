"""The panels of the notifications dashboard."""

from plugin.panels import GRPC_REQUESTS, Panel

REQUESTS = GRPC_REQUESTS
PANELS = (
    Panel(
        "Delivery attempts per second",
        "sum by (result) (rate(orrery_sns_deliveries_total{SELECTED}[$__rate_interval]))",
        "{{result}}",
    ),
    Panel("Pending deliveries", "orrery_sns_pending_deliveries{SELECTED}"),
    Panel("Topics", "orrery_sns_topics{SELECTED}"),
    Panel("Subscriptions", "orrery_sns_subscriptions{SELECTED}"),
    Panel("Messages in the inbox", "orrery_inbox_messages{SELECTED}"),
    Panel("Size of the inbox", "orrery_inbox_bytes{SELECTED}", unit="bytes"),
)
