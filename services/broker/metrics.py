"""Broker metrics for requests, consumer groups and transactions."""

from collections import Counter
from collections.abc import Iterator, Mapping

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.pipeline import CANCELLED
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.metrics import MetricAlias, operation_label
from cluster.telemetry.series import labelled_metric_family
from net.rpc.grpc_series import BUCKETS_S
from services.broker.api.client_requests import KafkaOperations
from services.broker.errors import ErrorCode
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.stalls import StallDetector
from services.broker.node import BrokerNode
from services.broker.transactions.coordinator import TransactionCoordinator


class KafkaMetrics(Collector):
    """The broker's own metrics of Kafka requests. Fetch latency includes the time that the client chose to wait."""

    def __init__(
        self, registry: CollectorRegistry, operations: KafkaOperations, produce_errors: Mapping[int, int]
    ) -> None:
        self._produce_errors = produce_errors
        self._latency = MetricAlias(
            operations.protocol,
            "orrery_broker_request_seconds",
            "Latency of Kafka requests in seconds.",
            {"request": operation_label},
            BUCKETS_S,
            includes=lambda operation, result: (
                result.outcome != CANCELLED and operation.name not in ("ApiVersions", UNKNOWN)
            ),
        )
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield from self._latency.collect()
        text = "Record batches that Produce requests failed to append, by Kafka error."
        errors = CounterMetricFamily("orrery_broker_produce_errors", text, labels=("error",))
        for code, count in self._produce_errors.items():
            errors.add_metric([ErrorCode(code).name], count)
        yield errors


GROUP_SERIES_MAX = 1000
"""The maximum number of active consumer groups that get their own metric series."""


class GroupMetrics(Collector):
    """Metrics of the groups that this broker coordinates."""

    def __init__(
        self, registry: CollectorRegistry, node: BrokerNode, coordinator: GroupCoordinator, stalls: StallDetector
    ) -> None:
        self._node = node
        self._coordinator = coordinator
        self._stalls = stalls
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        states = Counter(state for _, state in self._coordinator.list_group_states().values()).items()
        text = "Number of consumer groups, by state."
        yield labelled_metric_family(GaugeMetricFamily, "orrery_broker_groups", text, ("state",), states)
        members = GaugeMetricFamily("orrery_broker_group_members", "Number of members in a group.", labels=("group",))
        generation = GaugeMetricFamily(
            "orrery_broker_group_generation",
            "Generation of a consumer group. Increases with each rebalance.",
            labels=("group",),
        )
        lag = GaugeMetricFamily(
            "orrery_broker_group_lag",
            "Consumer lag: records of a topic after the group's committed offsets.",
            labels=("group", "topic"),
        )
        stalled = GaugeMetricFamily(
            "orrery_broker_group_stalled_partitions",
            "Partitions with unread records whose live consumer has made no progress for minutes.",
            labels=("group",),
        )
        for name, record, group in self._coordinator.active_groups()[:GROUP_SERIES_MAX]:
            members.add_metric([name], len(group.members))
            generation.add_metric([name], group.generation)
            stalled.add_metric([name], len(self._stalls.stalled.get(name, ())))
            for topic, offsets in record.offsets.items():
                topic_lag = 0
                for partition, committed in offsets.partitions.items():
                    topic_lag += max(0, self._node.log_end_offset(topic, partition) - committed.offset)
                lag.add_metric([name, topic], topic_lag)
        yield from (members, generation, lag, stalled)


class TransactionMetrics(Collector):
    """Metrics of the transactions that this broker coordinates. A hung one blocks read-committed consumers."""

    def __init__(self, registry: CollectorRegistry, coordinator: TransactionCoordinator) -> None:
        self._coordinator = coordinator
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        unfinished = self._coordinator.unfinished_transactions()
        yield GaugeMetricFamily(
            "orrery_broker_transactions_open", "Transactions that are open or being completed.", value=len(unfinished)
        )
        yield GaugeMetricFamily(
            "orrery_broker_transaction_age_seconds_max",
            "Age of the oldest transaction that is open or being completed.",
            value=unfinished[0].age_ms / 1000 if unfinished else 0.0,
        )
