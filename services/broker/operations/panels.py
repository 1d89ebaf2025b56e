"""The panels of the broker's dashboard."""

from plugin.panels import Panel, protocol_requests

REQUESTS = protocol_requests("kafka", "orrery_broker_produce_errors_total{SELECTED}")
PANELS = (
    Panel(
        "Received, by topic",
        "sum by (topic) (rate(orrery_broker_topic_received_bytes_total{SELECTED}[$__rate_interval]))",
        "{{topic}}",
        "Bps",
    ),
    Panel("Size, by topic", "sum by (topic) (orrery_broker_topic_size_bytes{SELECTED})", "{{topic}}", "bytes"),
    Panel("Consumer group lag", "sum by (group) (orrery_broker_group_lag{SELECTED})", "{{group}}"),
    Panel(
        "Partitions with a stalled consumer",
        "sum by (group) (orrery_broker_group_stalled_partitions{SELECTED})",
        "{{group}}",
    ),
    Panel("Open transactions", "orrery_broker_transactions_open{SELECTED}"),
    Panel(
        "SQS requests",
        "sum by (operation) (rate(orrery_broker_sqs_request_seconds_count{SELECTED}[$__rate_interval]))",
        "{{operation}}",
        "reqps",
    ),
    Panel(
        "SQS errors",
        "sum by (code) (rate(orrery_broker_sqs_errors_total{SELECTED}[$__rate_interval]))",
        "{{code}}",
        "reqps",
    ),
)
