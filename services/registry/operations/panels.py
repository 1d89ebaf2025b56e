"""The panels of the registry's dashboard."""

from plugin.panels import GRPC_REQUESTS, Panel

REQUESTS = GRPC_REQUESTS
PANELS = (
    Panel("Instances", "orrery_registry_instances{SELECTED}"),
    Panel("Health transitions", "rate(orrery_registry_flips_total{SELECTED}[$__rate_interval])"),
    Panel("DNS responses", "rate(orrery_registry_dns_answers_total{SELECTED}[$__rate_interval])", unit="reqps"),
    Panel("Time since last kv contact", "orrery_registry_kv_silence_seconds{SELECTED}", unit="s"),
)
