"""The request metrics of the search service."""

from prometheus_client import CollectorRegistry

from services.search.metrics import SearchMetrics


def test_requests_are_counted_by_status_and_timed_by_operation():
    registry = CollectorRegistry()
    metrics = SearchMetrics(registry)
    for operation, status, seconds in [
        ("search", 200, 0.001),
        ("search", 200, 2),
        ("search", 429, 64),
        ("bulk", 200, 1),
    ]:
        metrics.requests[operation, status].add(seconds)

    def sample(name, **labels):
        return registry.get_sample_value(f"orrery_search_{name}", {"operation": "search", **labels})

    assert [sample("requests_total", status=status) for status in ("200", "429", "503")] == [2, 1, None]
    assert [sample("request_seconds_bucket", le=bound) for bound in ("0.001", "1.0", "30.0", "+Inf")] == [1, 1, 2, 3]
    assert (sample("request_seconds_count"), sample("request_seconds_sum")) == (3, 66.001)
