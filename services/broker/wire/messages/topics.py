"""Structures that several messages share."""

from typing import Generic, TypeVar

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
