"""The Prometheus metrics of the documents service."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from prometheus_client import CollectorRegistry, Counter
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.pipeline import ClientProtocol
from cluster.pipeline.metrics import MetricAlias, code_label
from services.documents.state.queries import ReadProgress

if TYPE_CHECKING:
    from cluster.replica.range_shards import RangeShards
    from services.documents.state.shard import ItemShard

PREFIX = "orrery_documents_"


def register_request_metrics(registry: CollectorRegistry, protocol: ClientProtocol) -> None:
    """Registers the errors of DynamoDB requests."""
    errors = MetricAlias(
        protocol,
        PREFIX + "request_errors",
        "Failed DynamoDB requests, by error code.",
        {"code": code_label},
        includes=lambda _, result: result.status >= 400 and bool(result.code),
        created_s=protocol.pipeline.clock.wall_s(),
    )
    registry.register(errors)


class DocumentMetrics:
    """The counters of writes and background work."""

    def __init__(self, registry: CollectorRegistry) -> None:
        def counter(name: str, description: str, *labels: str) -> Counter:
            return Counter(PREFIX + name, description, labels, registry=registry)

        self.batches = counter("write_batches", "Batches of writes that this member proposed.")
        self.batched_writes = counter("batched_writes", "Writes in the batches that this member proposed.")
        self.unknown_outcomes = counter("unknown_outcomes", "Proposals that were repeated to learn their outcome.")
        self.transactions = counter("transactions", "Transaction attempts, by outcome.", "outcome")
        self.recovered_transactions = counter("recovered_transactions", "Transactions that a shard's leader finished.")
        self.index_changes = counter("index_changes", "Changes that this member delivered to global indexes.")
        self.expired_items = counter("expired_items", "Items that this member deleted because their TTL had passed.")


class ShardCollector(Collector):
    """The gauges of this member's shards."""

    def __init__(self, shards: "RangeShards[ItemShard]") -> None:
        self._shards = shards

    def collect(self) -> Iterator[Metric]:
        def gauge(name: str, description: str) -> GaugeMetricFamily:
            return GaugeMetricFamily(PREFIX + name, description, labels=("group",))

        size = gauge("shard_size_bytes", "Approximate size of a shard's items and index entries.")
        locks = gauge("shard_locks", "Items in a shard that transactions have locked.")
        backlog = gauge("shard_index_lag_entries", "Log entries since a shard's oldest undelivered index change.")
        for shard in self._shards.shards:
            labels = [str(shard.group)]
            state = shard.state
            size.add_metric(labels, self._shards.statistics(shard).size_bytes)
            locks.add_metric(labels, len(state.locks))
            backlog.add_metric(labels, ReadProgress().answer(state).index_lag)
        yield from (size, locks, backlog)
