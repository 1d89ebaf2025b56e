"""A Kafka client for the simulator, which routes requests to partition leaders and coordinators.

It reads partitions like a read-committed consumer.
"""

import asyncio
from collections import deque

from runtime import Net
from services.broker.errors import ErrorCode
from services.broker.wire.batch import iter_batches
from services.broker.wire.client import BrokerResponseError, KafkaClient, NoResponseError
from services.broker.wire.codec import KafkaRequest, MessageT
from services.broker.wire.messages.records import EARLIEST, LATEST, READ_COMMITTED, FetchRequest, ListOffsetsRequest
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, decode_batch

NON_RETRIABLE_ERRORS = frozenset(
    {
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.DUPLICATE_SEQUENCE_NUMBER,
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.PRODUCER_FENCED,
    }
)


class SimClient(KafkaClient):
    """A simulated Kafka client that caches partition leaders and coordinators until a request fails."""

    call_s_max = 5.0

    def __init__(self, net: Net, brokers: list[str], topic: str) -> None:
        super().__init__(net, brokers)
        self.topic = topic
        self._leaders: dict[int, int] = {}
        self._coordinators: dict[str, int] = {}

    async def call_leader(
        self, partition: int, request: KafkaRequest[MessageT], *, within_s: float | None = None
    ) -> MessageT:
        """Sends a request to the partition's last known leader. Raises NoResponseError."""
        if partition not in self._leaders:
            (topic,) = await self.topic_metadata([self.topic])
            self._leaders = {entry.partition_index: entry.leader_id for entry in topic.partitions}
        return await self.call(request, self._leaders.get(partition, -1), within_s=within_s)

    async def call_coordinator(self, name: str, request: KafkaRequest[MessageT]) -> MessageT:
        """Sends a request to the coordinator of a transactional ID or group. Raises NoResponseError."""
        if name not in self._coordinators:
            self._coordinators[name] = await self.find_coordinator(name)
        return await self.call(request, self._coordinators[name])

    async def call(
        self, request: KafkaRequest[MessageT], broker: int | None = None, *, within_s: float | None = None
    ) -> MessageT:
        try:
            return await super().call(request, broker, within_s=within_s)
        except NoResponseError:
            self._clear_routing_cache()
            raise

    def raise_for_error(self, code: int, message: str | None = None) -> None:
        """Raises BrokerResponseError for a non-retriable error, and NoResponseError for a retriable one."""
        if code in NON_RETRIABLE_ERRORS:
            raise BrokerResponseError(code, message)
        if code:
            self._clear_routing_cache()
            raise NoResponseError(ErrorCode(code).name)

    def _clear_routing_cache(self) -> None:
        self._leaders = {}
        self._coordinators = {}


RETRY_DELAY_S = 0.5


async def fetch(client: SimClient, partition: int, position: int) -> tuple[list[KafkaRecord], int]:
    """Returns committed records from `position` on, and the next position. Raises NoResponseError."""
    topic = FetchRequest.Topic(topic=client.topic)
    topic.partitions = [
        FetchRequest.Topic.Partition(partition=partition, fetch_offset=position, partition_max_bytes=4096)
    ]
    request = FetchRequest(max_wait_ms=500, min_bytes=1, isolation_level=READ_COMMITTED, topics=[topic])
    response = await client.call_leader(partition, request)
    result = response.responses[0].partitions[0]
    client.raise_for_error(result.error_code)
    aborts = deque(sorted((abort.first_offset, abort.producer_id) for abort in result.aborted_transactions or ()))
    aborted: set[int] = set()  # The producers whose transaction at the current position was aborted.
    records: list[KafkaRecord] = []
    data = b"".join(result.records)
    for header, start in iter_batches(data):
        end = header.base_offset + header.last_offset_delta + 1
        while aborts:
            first_offset, producer_id = aborts[0]
            if first_offset >= end:
                break
            aborts.popleft()
            aborted.add(producer_id)
        if header.is_control:
            aborted.discard(header.producer_id)
        elif not header.is_transactional or header.producer_id not in aborted:
            fetched = decode_batch(memoryview(data)[start : start + header.size])
            records += [record for record in fetched if record.offset >= position]
        position = max(position, end)
    return records, position


async def read_all(client: SimClient, partition: int) -> list[KafkaRecord]:
    """Reads a partition up to its current end, retrying on failures and while a transaction is open."""
    records: list[KafkaRecord] = []
    position = 0
    end: int | None = None
    while end is None or position < end:
        try:
            if end is None:
                end = await _list_offset(client, partition, LATEST)
            # Retention may have deleted the oldest records.
            position = max(position, await _list_offset(client, partition, EARLIEST))
            fetched, position = await fetch(client, partition, position)
            records += [record for record in fetched if record.offset < end]
        except NoResponseError:
            await asyncio.sleep(RETRY_DELAY_S)
    return records


async def _list_offset(client: SimClient, partition: int, timestamp: int) -> int:
    """Returns the log start offset or the log end offset. Raises NoResponseError."""
    topic = ByTopic(client.topic, [ListOffsetsRequest.Partition(partition, timestamp=timestamp)])
    request = ListOffsetsRequest(replica_id=-1, topics=[topic])
    response = await client.call_leader(partition, request)
    result = response.topics[0].partitions[0]
    client.raise_for_error(result.error_code)
    return result.offset
