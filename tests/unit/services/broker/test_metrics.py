import pytest
from prometheus_client import CollectorRegistry

from cluster.pipeline import OK
from net.rpc.response_budget import ResponseBudget
from services.broker import metrics
from services.broker.api.client_requests import KafkaClientRequest, KafkaOperations
from services.broker.api.fetch import FetchApi
from services.broker.api.produce import ProduceApi
from services.broker.catalog import Catalog, CreateTopic, DeleteTopic
from services.broker.metrics import KafkaMetrics, TopicMetrics
from services.broker.wire.messages.connection import ApiVersionsRequest
from services.broker.wire.messages.groups import HeartbeatRequest
from services.broker.wire.messages.records import FetchRequest
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.broker.api.test_records import CALL, batch, fetch_request, produce_request, send_produce
from tests.unit.services.broker.local_broker import SHARDS, LocalBroker, run_simulated
from tests.unit.services.gateway.stopped_clock import StoppedClock


def test_request_metrics_use_kafka_names() -> None:
    registry = CollectorRegistry(auto_describe=False)
    pipeline = new_pipeline(registry, clock=StoppedClock())
    operations = KafkaOperations(pipeline, [HeartbeatRequest, FetchRequest], Catalog())
    KafkaMetrics(registry, {6: 2})
    for kind in HeartbeatRequest, FetchRequest, ApiVersionsRequest:
        request = KafkaClientRequest(operations, kind.api.key, "")
        request.started_s -= 0.5
        request.finish(OK)
    value = registry.get_sample_value
    assert value("orrery_request_seconds_sum", {"protocol": "kafka", "operation": "Heartbeat"}) == 0.5
    assert value("orrery_request_seconds_sum", {"protocol": "kafka", "operation": "Fetch"}) is None
    assert value("orrery_broker_produce_errors_total", {"error": "NOT_LEADER_OR_FOLLOWER"}) == 2


def topic_samples(registry: CollectorRegistry) -> dict[str, dict[str, float]]:
    """Returns the values by topic, and then by metric name without its prefix."""
    topics: dict[str, dict[str, float]] = {}
    for family in registry.collect():
        for sample in family.samples:
            values = topics.setdefault(sample.labels["topic"], {})
            values[sample.name.removeprefix("orrery_broker_topic_")] = sample.value
    return topics


def test_topic_metrics_sum_the_partitions() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            registry = CollectorRegistry()
            TopicMetrics(registry, broker.node)
            produce = ProduceApi(broker.node)
            first = batch(b"a", b"b")
            second = batch(b"c")
            await send_produce(produce, produce_request(first, partition=0))
            await send_produce(produce, produce_request(second, partition=1))
            await send_produce(produce, produce_request(b"not a batch", partition=1))
            fetch = FetchApi(broker.node, ResponseBudget())
            await fetch.fetch(fetch_request(0, [0]), CALL)
            await fetch.fetch(fetch_request(0, [0, 1]), CALL)
            assert topic_samples(registry)["t"] == {
                "received_records_total": 3,
                "received_bytes_total": len(first) + len(second),
                "sent_bytes_total": 2 * len(first) + len(second),
                "size_bytes": len(first) + len(second),
            }

    run_simulated(main)


def test_topic_series_are_limited_and_end_with_their_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "TOPIC_SERIES_MAX", 2)

    async def main() -> None:
        async with LocalBroker.running() as broker:
            registry = CollectorRegistry()
            TopicMetrics(registry, broker.node)
            catalog = broker.node.catalog_shard
            await catalog.propose(CreateTopic(b"b" * 16, "b", 1, SHARDS, {}))
            await catalog.propose(CreateTopic(b"a" * 16, "a", 1, SHARDS, {}))
            assert topic_samples(registry).keys() == {"t", "b"}
            await catalog.propose(DeleteTopic("t", b"t" * 16))
            assert topic_samples(registry).keys() == {"b", "a"}

    run_simulated(main)
