from types import SimpleNamespace
from typing import Any

from prometheus_client import CollectorRegistry

from net.http import HttpLimits
from runtime.real import EventLoopNet, SystemClock
from services.gateway.caching.store import ResponseStore
from services.gateway.metrics import GatewayMetrics
from services.gateway.proxy.server import Proxy


def test_cache_metrics_are_exported() -> None:
    registry = CollectorRegistry()
    store = ResponseStore(100_000)
    reloader: Any = SimpleNamespace(loads=0)
    proxy = Proxy(EventLoopNet(), SystemClock(), "127.0.0.1:0", HttpLimits())
    GatewayMetrics(registry, proxy, reloader, store, lambda _: True)
    store.counts["hit"] += 3
    store.disable_request_collapsing(b"u http://a/")
    assert registry.get_sample_value("orrery_gateway_cache_requests_total", {"result": "hit"}) == 3
    assert registry.get_sample_value("orrery_gateway_cache_urls") == 1
    assert registry.get_sample_value("orrery_gateway_cache_bytes") == store.resources.weight > 0
