"""The object store's dashboard panels."""

from plugin.panels import Panel, protocol_requests

REQUESTS = protocol_requests("s3")
PANELS = (
    Panel("Received", "rate(orrery_objects_s3_received_bytes_total{SELECTED}[$__rate_interval])", unit="Bps"),
    Panel("Sent", "rate(orrery_objects_s3_sent_bytes_total{SELECTED}[$__rate_interval])", unit="Bps"),
    Panel("Size, by bucket", "sum by (bucket) (orrery_objects_bucket_size_bytes{SELECTED})", "{{bucket}}", "bytes"),
    Panel(
        "Degraded blobs, by remaining redundancy",
        "sum by (spare) (orrery_objects_blobs_endangered{SELECTED})",
        "{{spare}}",
    ),
    Panel(
        "Blobs to repair or to move, by drive",
        "sum by (drive) (orrery_objects_drive_blobs_to_repair{SELECTED})",
        "{{drive}}",
    ),
)
