"""Tests the shared request metrics and their aliases."""

import grpc
from prometheus_client import CollectorRegistry
from prometheus_client.openmetrics.exposition import generate_latest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from cluster.pipeline import FAILED, OK, REJECTED, ClientRequest, OperationCounts
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.pipeline.metrics import RESULTS_MAX, MetricAlias, operation_label, status_label
from tests.unit.cluster.pipeline.standalone import new_pipeline


class ManualClock:
    now_s = 0.0

    def monotonic_s(self):
        return self.now_s


class Api:
    def __init__(self):
        self.registry = CollectorRegistry()
        self.clock = ManualClock()
        self.protocol = new_pipeline(self.registry, clock=self.clock).protocol("seats")
        self.get = self.protocol.operation("Get")

    def send(self, duration_s=0.0, outcome=OK, status=200, code="", *, is_long_poll=False):
        request = ClientRequest(self.get, "")
        request.is_long_poll = is_long_poll
        request.set_error(code)
        self.clock.now_s += duration_s
        request.finish(outcome, status)

    def value(self, name, **labels):
        return self.registry.get_sample_value(name, {"protocol": "seats", "operation": "Get", **labels})


def test_long_polls_are_counted_but_not_timed():
    api = Api()
    api.send(0.002)
    api.send(20, is_long_poll=True)
    api.send(0.2, REJECTED, 404)
    api.send(0.2, OK, 200, "ItemFailed")
    assert api.value("orrery_requests_total", outcome="ok", code="") == 2
    assert api.value("orrery_requests_total", outcome="rejected", code="404") == 1
    assert api.value("orrery_requests_total", outcome="partial", code="ItemFailed") == 1
    assert api.value("orrery_request_seconds_bucket", le="0.0025") == 1
    assert api.value("orrery_request_seconds_count") == 3


def test_error_codes_create_a_bounded_number_of_series():
    api = Api()
    for number in range(1000):
        api.send(0, FAILED, 500, f"code{number}")
    assert api.value("orrery_requests_total", outcome="failed", code="other") == 1000 - RESULTS_MAX


def test_an_alias_has_its_own_labels_and_bounds():
    api = Api()
    api.registry.register(MetricAlias(api.protocol, "old", "Old.", {"status": status_label}, created_s=7.0))
    api.registry.register(MetricAlias(api.protocol, "old_seconds", "Old.", {"name": operation_label}, (0.01, 1.0)))
    for duration_s in 0.002, 0.02, 0.5, 2:
        api.send(duration_s)
    assert api.registry.get_sample_value("old_total", {"status": "200"}) == 4
    assert api.registry.get_sample_value("old_created", {"status": "200"}) == 7
    buckets = [
        api.registry.get_sample_value("old_seconds_bucket", {"name": "Get", "le": le}) for le in ("0.01", "1.0", "+Inf")
    ]
    assert buckets == [1, 3, 4]


def test_a_fast_path_is_counted_once():
    api = Api()
    api.get.has_own_counts = True
    api.protocol.own_counts = lambda: [OperationCounts("Get", [(OK, "", 5)], (0.0003,), (4, 1), 0.5)]
    api.send()
    assert api.value("orrery_requests_total", outcome="ok", code="") == 5
    assert [api.value("orrery_request_seconds_bucket", le=le) for le in ("0.00025", "0.0005", "+Inf")] == [0, 4, 5]


def test_aliases_with_creation_times_are_valid_openmetrics():
    api = Api()
    for name, bounds_s in ("old", ()), ("old_seconds", (0.01, 1.0)):
        api.registry.register(
            MetricAlias(api.protocol, name, "Old.", {"status": status_label}, bounds_s, created_s=7.0)
        )
    for status in 204, 200:
        api.send(status=status)
    families = {each.name: each for each in text_string_to_metric_families(generate_latest(api.registry).decode())}
    assert [len(families[name].samples) for name in ("old", "old_seconds")] == [4, 12]


def test_slow_grpc_calls_are_counted_in_their_buckets():
    api = Api()
    series = GrpcInterceptor(api.protocol.pipeline, api.clock).series
    api.registry.register(series)
    method = series.get_or_create("/p.S/Get", streams_requests=False, streams_responses=False)
    for duration_s in 1, 11, 31, 61:
        method.record_completion(None, grpc.StatusCode.OK, duration_s)
    bounds = "10.0", "30.0", "60.0", "+Inf"
    shared = [api.value("orrery_request_seconds_bucket", protocol="grpc", operation="S/Get", le=le) for le in bounds]
    assert shared == [1, 2, 3, 4]
    labels = {"grpc_type": "unary", "grpc_service": "p.S", "grpc_method": "Get"}
    own = [api.registry.get_sample_value("grpc_server_handling_seconds_bucket", {**labels, "le": le}) for le in bounds]
    assert own == [1, None, None, 4]
