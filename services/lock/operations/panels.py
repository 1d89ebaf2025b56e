"""The lock service's dashboard panels."""

from plugin.panels import GRPC_REQUESTS, Panel

REQUESTS = GRPC_REQUESTS
PANELS = (
    Panel("Holders", "orrery_lock_holders{SELECTED}"),
    Panel("Waiters", "orrery_lock_waiters{SELECTED}"),
    Panel("Lost locks", "rate(orrery_lock_losses_total{SELECTED}[$__rate_interval])"),
)
