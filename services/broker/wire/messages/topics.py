"""Structures that several messages share."""

from collections.abc import Callable, Iterable
from typing import Any, Generic, TypeVar

from services.broker.wire.codec import Int16, Int32, KafkaMessage, PartitionIndex

PartT = TypeVar("PartT")


class ByTopic(KafkaMessage, Generic[PartT]):
    """A topic name with per-partition entries."""

    name: str = ""
    partitions: list[PartT] = []


class PartitionError(KafkaMessage):
    """The error code for one partition."""

    index: Int32 = 0
    error_code: Int16 = 0


class PartitionOutcome(KafkaMessage):
    """The error code and message for one partition in a Kafka response."""

    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None


TopicPartitions = ByTopic[PartitionIndex]
TopicErrors = ByTopic[PartitionError]


def build_partition_errors(topics: Iterable[ByTopic[Any]], error_of: Callable[[str, int], int]) -> list[TopicErrors]:
    """Returns the error code that `error_of(topic, partition)` gives for each partition of a request."""

    def make_entry(topic: str, number: int) -> PartitionError:
        return PartitionError(number, error_of(topic, number))

    return [
        ByTopic(
            topic.name, [make_entry(topic.name, getattr(each, "partition_index", each)) for each in topic.partitions]
        )
        for topic in topics
    ]
