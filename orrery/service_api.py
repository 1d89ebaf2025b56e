"""Compatibility aliases for `plugin.service_api`, which earlier releases documented under this name."""

from plugin.service_api import ServiceApiClient, request_blocking, request_json

__all__ = ["ServiceApiClient", "ask_now", "request_blocking", "request_json"]

ask_now = request_blocking  # The name in earlier releases.
