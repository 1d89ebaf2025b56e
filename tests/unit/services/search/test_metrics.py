"""The request metrics of the search service."""

from types import SimpleNamespace

from prometheus_client import CollectorRegistry

from net.http import Headers, Request
from services.search.api.rest import RestApi
from services.search.metrics import register_request_metrics
from services.search.result_size import NodeMemory
from tests.unit.cluster.pipeline.standalone import new_pipeline


async def test_requests_are_counted_by_status_and_timed_by_operation():
    registry = CollectorRegistry()
    times_s = []
    pipeline = new_pipeline(registry, clock=SimpleNamespace(monotonic_s=lambda: times_s.pop()))
    rest = RestApi(pipeline, NodeMemory(), wall_s=lambda: 0.0)
    register_request_metrics(registry, rest.protocol, rest.operation_label)

    async def get_index(call):
        call.status = int(call.body)

    async def bulk(call):
        pass

    rest.add_operation("indices.get", "GET", "/a", get_index)
    rest.add_operation("bulk", "POST", "/a", bulk)
    for method, status, seconds in [("GET", 200, 0.001), ("HEAD", 200, 2), ("GET", 429, 64), ("POST", 200, 1)]:
        times_s += seconds, 0
        await rest(Request(method, "/a", Headers(), b"%d" % status, "1.1"))

    def sample(name, **labels):
        return registry.get_sample_value(f"orrery_search_{name}", {"operation": "get_index", **labels})

    assert [sample("requests_total", status=status) for status in ("200", "429", "503")] == [2, 1, None]
    assert [sample("request_seconds_bucket", le=bound) for bound in ("0.001", "1.0", "30.0", "+Inf")] == [1, 1, 2, 3]
    assert (sample("request_seconds_count"), sample("request_seconds_sum")) == (3, 66.001)
