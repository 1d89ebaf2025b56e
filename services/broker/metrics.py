"""Broker metrics for requests, topics, consumer groups and transactions."""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.telemetry.series import labelled_metric_family
from services.broker.catalog import Topic
from services.broker.errors import ErrorCode
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupState
from services.broker.groups.stalls import StallDetector
from services.broker.node import BrokerNode
from services.broker.shard.partitions import Throughput
from services.broker.transactions.coordinator import TransactionCoordinator


class KafkaMetrics(Collector):
    """The errors of Produce requests, by record batch."""

    def __init__(self, registry: CollectorRegistry, produce_errors: Mapping[int, int]) -> None:
        self._produce_errors = produce_errors
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        text = "Record batches that Produce requests failed to append, by Kafka error."
        errors = CounterMetricFamily("orrery_broker_produce_errors", text, labels=("error",))
        for code, count in self._produce_errors.items():
            errors.add_metric([ErrorCode(code).name], count)
        yield errors


TOPIC_SERIES_MAX = 1000
"""The maximum number of topics that get their own metric series. The oldest topics get them."""


class TopicMetrics(Collector):
    """The throughput and size of each topic. A topic's total is the sum over all brokers."""

    def __init__(self, registry: CollectorRegistry, node: BrokerNode) -> None:
        self._node = node
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        labels = ("topic",)
        text = "Records that producers have written to a topic through this broker."
        received_records = CounterMetricFamily("orrery_broker_topic_received_records", text, labels=labels)
        text = "Bytes of the record batches that producers have written to a topic through this broker."
        received_bytes = CounterMetricFamily("orrery_broker_topic_received_bytes", text, labels=labels)
        text = "Bytes of the record batches that consumers have fetched from a topic through this broker."
        sent_bytes = CounterMetricFamily("orrery_broker_topic_sent_bytes", text, labels=labels)
        text = "Size of a topic's partitions that this broker leads, without their other replicas."
        size_bytes = GaugeMetricFamily("orrery_broker_topic_size_bytes", text, labels=labels)
        for topic in islice(self._node.catalog.topics.values(), TOPIC_SERIES_MAX):
            throughput, led_bytes = self._sum_partitions(topic)
            received_records.add_metric([topic.name], throughput.received_records)
            received_bytes.add_metric([topic.name], throughput.received_bytes)
            sent_bytes.add_metric([topic.name], throughput.sent_bytes)
            size_bytes.add_metric([topic.name], led_bytes)
        yield from (received_records, received_bytes, sent_bytes, size_bytes)

    def _sum_partitions(self, topic: Topic) -> tuple[Throughput, int]:
        """Returns the throughput of all partitions of a topic, and the bytes in those that this broker leads."""
        total = Throughput()
        led_bytes = 0
        for number, shard_number in enumerate(topic.shards):
            shard = self._node.shards[shard_number]
            partition = shard.partitions.get(topic.id, number)
            if partition is None:
                continue
            total.received_records += partition.throughput.received_records
            total.received_bytes += partition.throughput.received_bytes
            total.sent_bytes += partition.throughput.sent_bytes
            if shard.is_active_leader:
                led_bytes += partition.log.size_bytes
        return total, led_bytes


GROUP_SERIES_MAX = 1000
"""The maximum number of consumer groups that get their own metric series."""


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
        group_states = self._coordinator.list_group_states()
        states = Counter(state for _, state in group_states.values()).items()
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
        for name, _, group in self._coordinator.active_groups()[:GROUP_SERIES_MAX]:
            members.add_metric([name], len(group.members))
            generation.add_metric([name], group.generation)
            stalled.add_metric([name], len(self._stalls.stalled.get(name, ())))
        # A stopped group also has a lag. The active groups come first.
        names = sorted(group_states, key=lambda name: group_states[name][1] is GroupState.EMPTY)
        for name, topic, topic_lag in self._list_lags(names[:GROUP_SERIES_MAX]):
            lag.add_metric([name, topic], topic_lag)
        yield from (members, generation, lag, stalled)

    def _list_lags(self, names: list[str]) -> Iterator[tuple[str, str, int]]:
        """Yields each group's lag in each topic. It reads only the partitions with a commit again for each group."""
        node = self._node
        lengths: dict[str, int] = {}
        for name in names:
            record = node.shard_for_key(name).groups.groups.get(name)
            if record is None:
                continue
            for topic, offsets in record.offsets.items():
                if node.catalog.topic_by_id(offsets.id) is None:
                    continue
                if topic not in lengths:
                    lengths[topic] = sum(node.consumer_lag(topic, number) for number in node.partition_numbers(topic))
                consumed = 0
                for number, commit in offsets.partitions.items():
                    consumed += node.consumer_lag(topic, number) - node.consumer_lag(topic, number, commit.offset)
                yield name, topic, lengths[topic] - consumed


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
