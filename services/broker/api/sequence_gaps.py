"""Keeps a leader change from reordering or duplicating the batches of an idempotent producer.

Such a producer has several batches in flight. One may be rejected because this broker is not yet the leader, and the
next one reach the partition. That batch must fail with a retriable error too:

- A partition with no batch of the producer would treat it as the first, and then reject the retried one.
- Otherwise it would fail with OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka then starts a new epoch for all partitions, and
  so writes again the batches that the previous leader committed without responding.
"""

import asyncio
from collections import OrderedDict
from dataclasses import dataclass

from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.shard.partitions import Partition
from services.broker.wire.batch import HEADER_BYTES, NO_PRODUCER, BatchHeader, parse_header_at
from services.broker.wire.codec import Buffer

RETRIABLE_ERRORS = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.NOT_ENOUGH_REPLICAS,
)
RETRY_WAIT_S = 5.0
"""Seconds for which the broker awaits the retry of a failed batch."""
FOLLOWING_BATCHES_MAX = 4
"""The batches that a producer can have in flight behind a failed one. A slow broker reads them after RETRY_WAIT_S."""
GAPS_MAX = 10_000
"""The maximum number of tracked gaps in producer sequence numbers. The oldest is evicted first."""

_Key = tuple[str, int, int, int]
"""Topic, partition, producer ID and producer epoch."""


@dataclass(slots=True)
class _Gap:
    """A failed batch whose retry the broker awaits."""

    sequence: int
    until_s: float
    rejections: int = 0
    """The number of later batches that were rejected because of it."""


class _EarlierBatchError(KafkaApiError):
    def __init__(self) -> None:
        super().__init__(ErrorCode.NOT_LEADER_OR_FOLLOWER, "an earlier batch was rejected and must be retried first")


class SequenceGapTracker:
    """Tracks each producer's first failed batch until it is retried."""

    def __init__(self) -> None:
        self._first_failed: OrderedDict[_Key, _Gap] = OrderedDict()
        """The first failed batch, by producer and partition."""

    def check_order(self, topic: str, number: int, batch: memoryview, partition: Partition | None) -> None:
        """Raises KafkaApiError if a producer without a batch in the partition must first retry an earlier one."""
        if not self._first_failed:
            return
        header = parse_header_at(batch)
        key = _producer_key(topic, number, header)
        sequence = self._awaited_sequence(key)
        if sequence is None or sequence == header.base_sequence:
            self._first_failed.pop(key, None)
        elif sequence < header.base_sequence and not _knows_next_sequence(partition, header.producer_id):
            self._first_failed[key].rejections += 1
            raise _EarlierBatchError

    def on_failure(self, topic: str, number: int, records: Buffer | None, error: KafkaApiError) -> KafkaApiError:
        """Records the failure of a batch, and returns the error to respond with."""
        if isinstance(error, _EarlierBatchError) or records is None or len(records) < HEADER_BYTES:
            return error
        header = parse_header_at(records)
        key = _producer_key(topic, number, header)
        sequence = self._awaited_sequence(key)
        if error.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER and sequence is not None:
            self._first_failed[key].rejections += 1
            return _EarlierBatchError()
        if error.code in RETRIABLE_ERRORS and header.producer_id != NO_PRODUCER:
            first = header.base_sequence if sequence is None else min(sequence, header.base_sequence)
            self._first_failed[key] = _Gap(first, asyncio.get_running_loop().time() + RETRY_WAIT_S)
            if len(self._first_failed) > GAPS_MAX:
                self._first_failed.popitem(last=False)
        return error

    def _awaited_sequence(self, key: _Key) -> int | None:
        gap = self._first_failed.get(key)
        if gap is None:
            return None
        is_overdue = asyncio.get_running_loop().time() >= gap.until_s
        return None if is_overdue and gap.rejections >= FOLLOWING_BATCHES_MAX else gap.sequence


def _knows_next_sequence(partition: Partition | None, producer_id: int) -> bool:
    # A transactional producer is known from the start of its transaction, before its first batch.
    producer = None if partition is None else partition.producers.known.get(producer_id)
    return producer is not None and producer.next_sequence is not None


def _producer_key(topic: str, number: int, header: BatchHeader) -> _Key:
    return topic, number, header.producer_id, header.producer_epoch
