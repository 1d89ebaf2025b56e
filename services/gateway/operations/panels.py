"""The gateway's dashboard panels."""

from plugin.panels import Panel, RequestMetricSpec

REQUESTS = RequestMetricSpec(
    "orrery_gateway_request_seconds", "route", 'orrery_gateway_requests_total{SELECTED, status=~"5.."}'
)
PANELS = (
    Panel("Connections", "orrery_gateway_connections{SELECTED}"),
    Panel("Queued requests", "sum by (upstream) (orrery_gateway_upstream_waiting{SELECTED})", "{{upstream}}"),
    Panel("Usable servers", "min by (upstream) (orrery_gateway_upstream_servers_usable{SELECTED})", "{{upstream}}"),
    Panel("Rejected requests", "rate(orrery_gateway_shed_total{SELECTED}[$__rate_interval])"),
)
