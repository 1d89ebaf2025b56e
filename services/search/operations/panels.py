"""The panels of the search dashboard."""

from plugin.panels import Panel, protocol_requests

REQUESTS = protocol_requests("opensearch")
PANELS = (
    Panel("Documents", "orrery_search_documents{SELECTED}"),
    Panel("Indexes", "orrery_search_indexes{SELECTED}"),
    Panel("Indexed changes per second", "rate(orrery_search_indexed_changes_total{SELECTED}[$__rate_interval])"),
    Panel("Changes that are not yet searchable", "orrery_search_lag_changes{SELECTED}"),
    Panel("Failed index writes per second", "rate(orrery_search_index_errors_total{SELECTED}[$__rate_interval])"),
    Panel("Failed shard searches per second", "rate(orrery_search_shard_failures_total{SELECTED}[$__rate_interval])"),
    Panel("Open scrolls", "orrery_search_scrolls{SELECTED}"),
)
