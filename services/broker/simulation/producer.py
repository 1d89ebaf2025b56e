"""An idempotent, optionally transactional producer (KIP-98)."""

import asyncio
from collections import defaultdict

from runtime import Runtime
from services.broker.simulation.client import RETRY_DELAY_S, SimClient
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.groups import OffsetFetchRequest
from services.broker.wire.messages.records import ProduceRequest
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from services.broker.wire.messages.transactions import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    InitProducerIdRequest,
    TxnOffsetCommitRequest,
)
from services.broker.wire.records import KafkaRecord, encode_batch

DELIVERY_S = 15.0
SHORT_TIMEOUT_PROBABILITY = 0.1
SHORT_TIMEOUT_S_MAX = 0.02
"""The probability that a send uses a very short timeout and is retried, and its maximum in seconds."""
TRANSACTION_TIMEOUT_MS = 5000
"""Transaction timeout, after which a dead producer's transaction is aborted."""


class Producer:
    """A producer with one batch in flight. Call `init` first. All methods raise BrokerResponseError and
    NoResponseError.
    """

    def __init__(self, client: SimClient, runtime: Runtime, name: str | None = None) -> None:
        """Creates a producer. `name` is the transactional ID, and also the group whose offsets it commits."""
        self._client = client
        self._runtime = runtime
        self._name = name
        self._id = -1
        self._epoch = -1
        self._sequences: defaultdict[int, int] = defaultdict(int)

    async def init(self) -> None:
        """Obtains a producer ID. With a transactional ID, this fences all earlier producers that used it."""
        request = InitProducerIdRequest(self._name, TRANSACTION_TIMEOUT_MS)
        client = self._client
        if self._name is None:
            response = await client.call(request)
        else:
            response = await client.call_coordinator(self._name, request)
        client.raise_for_error(response.error_code)
        self._id = response.producer_id
        self._epoch = response.producer_epoch

    async def send(self, partition: int, message: int, key: bytes | None = None) -> int:
        """Sends a message and returns its offset, retrying the same batch until a leader responds."""
        record = KafkaRecord(key, b"%d" % message, timestamp=int(self._runtime.clock.wall_s() * 1000))
        batch = encode_batch(
            [record],
            producer_id=self._id,
            producer_epoch=self._epoch,
            base_sequence=self._sequences[partition],
            is_transactional=self._name is not None,
        )
        try:
            async with asyncio.timeout(DELIVERY_S):
                while True:
                    try:
                        offset = await self._send(partition, batch)
                    except NoResponseError:
                        await asyncio.sleep(RETRY_DELAY_S)
                    else:
                        self._sequences[partition] += 1
                        return offset
        except TimeoutError as error:
            raise NoResponseError(f"not delivered within {DELIVERY_S} s") from error

    async def _send(self, partition: int, batch: bytes) -> int:
        data = ByTopic(self._client.topic, [ProduceRequest.Partition(partition, batch)])
        request = ProduceRequest(transactional_id=self._name, acks=-1, timeout_ms=4000, topic_data=[data])
        random = self._runtime.random.random
        within_s = None
        if random() < SHORT_TIMEOUT_PROBABILITY:
            within_s = random() * SHORT_TIMEOUT_S_MAX
        response = await self._client.call_leader(partition, request, within_s=within_s)
        result = response.responses[0].partitions[0]
        self._client.raise_for_error(result.error_code)
        return result.base_offset

    async def committed_offset(self, partition: int) -> int:
        """Returns the group's committed offset, or 0. Raises NoResponseError while a transactional commit is
        pending.
        """
        name = self._transactional_id
        topics = [TopicPartitions(self._client.topic, [partition])]
        request = OffsetFetchRequest(groups=[OffsetFetchRequest.Group(name, topics=topics)], require_stable=True)
        response = await self._client.call_coordinator(name, request)
        (group,) = response.groups
        self._client.raise_for_error(group.error_code)
        if not group.topics:
            return 0
        result = group.topics[0].partitions[0]
        self._client.raise_for_error(result.error_code)
        return max(result.committed_offset, 0)

    async def begin_transaction(self, partitions: list[int]) -> None:
        """Begins a transaction, and adds `partitions` and the consumer group's offsets to it."""
        name = self._transactional_id
        topics = [TopicPartitions(self._client.topic, partitions)]
        request = AddPartitionsToTxnRequest([], name, self._id, self._epoch, topics)
        added = await self._client.call_coordinator(name, request)
        for result in added.results_by_topic_v3_and_below[0].partitions:
            self._client.raise_for_error(result.error_code)
        offsets = AddOffsetsToTxnRequest(name, self._id, self._epoch, name)
        response = await self._client.call_coordinator(name, offsets)
        self._client.raise_for_error(response.error_code)

    async def commit_offset(self, partition: int, offset: int) -> None:
        """Commits an offset within the transaction. It takes effect when the transaction commits."""
        name = self._transactional_id
        topic = ByTopic(self._client.topic, [TxnOffsetCommitRequest.Partition(partition, offset)])
        request = TxnOffsetCommitRequest(name, name, self._id, self._epoch, topics=[topic])
        response = await self._client.call_coordinator(name, request)
        self._client.raise_for_error(response.topics[0].partitions[0].error_code)

    async def end_transaction(self, *, committed: bool) -> None:
        name = self._transactional_id
        request = EndTxnRequest(name, self._id, self._epoch, committed)
        response = await self._client.call_coordinator(name, request)
        self._client.raise_for_error(response.error_code)

    @property
    def _transactional_id(self) -> str:
        assert self._name is not None, "the producer has no transactional id"
        return self._name
