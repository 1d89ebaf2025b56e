from prometheus_client import CollectorRegistry

from cluster.pipeline import OK
from services.broker.api.client_requests import KafkaClientRequest, KafkaOperations
from services.broker.catalog import Catalog
from services.broker.metrics import KafkaMetrics
from services.broker.wire.messages.connection import ApiVersionsRequest
from services.broker.wire.messages.groups import HeartbeatRequest
from services.broker.wire.messages.records import FetchRequest
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.gateway.stopped_clock import StoppedClock


def test_request_metrics_use_kafka_names() -> None:
    registry = CollectorRegistry(auto_describe=False)
    pipeline = new_pipeline(registry, clock=StoppedClock())
    operations = KafkaOperations(pipeline, [HeartbeatRequest, FetchRequest], Catalog())
    KafkaMetrics(registry, operations, {6: 2})
    for kind in HeartbeatRequest, FetchRequest, ApiVersionsRequest:
        request = KafkaClientRequest(operations, kind.api.key, "")
        request.started_s -= 0.5
        request.finish(OK)
    value = registry.get_sample_value
    assert value("orrery_broker_request_seconds_sum", {"request": "Heartbeat"}) == 0.5
    assert value("orrery_broker_request_seconds_sum", {"request": "Fetch"}) == 0.5
    assert value("orrery_broker_request_seconds_sum", {"request": "ApiVersions"}) is None
    assert value("orrery_request_seconds_sum", {"protocol": "kafka", "operation": "Heartbeat"}) == 0.5
    assert value("orrery_request_seconds_sum", {"protocol": "kafka", "operation": "Fetch"}) is None
    assert value("orrery_broker_produce_errors_total", {"error": "NOT_LEADER_OR_FOLLOWER"}) == 2
