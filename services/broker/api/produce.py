"""The Produce API: validates batches, appends them, and responds once a quorum has synced them."""

import asyncio
from collections import Counter
from functools import partial

from services.broker.api.route import HandlerResult, RequestContext, UnackedRequestError
from services.broker.api.sequence_gaps import SequenceGapTracker
from services.broker.catalog import Topic
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.node import BrokerNode
from services.broker.shard.appender import Appender
from services.broker.shard.partitions import AppendResult
from services.broker.shard.shard import DataShard
from services.broker.topics.batch_validation import BatchValidator
from services.broker.topics.settings import TopicSettings
from services.broker.wire.codec import Buffer
from services.broker.wire.messages.records import ProduceRequest, ProduceResponse
from services.broker.wire.messages.topics import ByTopic

QUEUED_APPENDS_MAX = 1000
"""Maximum uncommitted batches per request. A shard applies those that are queued together without yielding."""

_Partition = ProduceResponse.Partition
_PendingAppends = list[tuple[_Partition, asyncio.Future[AppendResult], str, Buffer | None]]
"""The response entry, result, topic and records of each queued batch."""


class ProduceApi:
    """Handles Produce requests for the partitions that this broker leads."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._validator = BatchValidator()
        self._gaps = SequenceGapTracker()
        self.errors: Counter[int] = Counter()
        """The number of partition batches that failed, by error code."""
        self._appenders = [Appender(shard, node.now_ms, node.clock_offset_ms) for shard in node.shards]

    async def produce(self, request: ProduceRequest, call: RequestContext) -> HandlerResult:
        """Handles Produce, and returns once all batches are queued in log order. The response is sent when a quorum has
        synced them, even with `acks=1`.
        """
        await self._node.refresh_catalog_if_unknown(
            (topic.name, each.index) for topic in request.topic_data for each in topic.partitions
        )
        response = ProduceResponse()
        pending: _PendingAppends = []
        pacer = call.pacer
        if call.client_request is not None:
            call.client_request.may_have_errors = False
        for topic in request.topic_data:
            if pacer.should_yield():
                await asyncio.sleep(0)
            results: list[_Partition] = []
            response.responses.append(ByTopic(topic.name, results))
            for partition in topic.partitions:
                if pacer.should_yield():
                    await asyncio.sleep(0)
                if len(pending) == QUEUED_APPENDS_MAX:
                    await self._await_acks(call, response, pending, None)
                    pending = []
                result = _Partition(index=partition.index, base_offset=-1)
                results.append(result)
                try:
                    if request.acks not in (-1, 0, 1):
                        raise KafkaApiError(ErrorCode.INVALID_REQUIRED_ACKS, "acks must be 0, 1 or -1 (all)")
                    appended = await self._validate_and_append(topic.name, partition.index, partition.records, call)
                    pending.append((result, appended, topic.name, partition.records))
                except KafkaApiError as error:
                    self._fail(call, result, topic.name, partition.records, error)
        if not request.acks:
            return partial(_raise_if_append_failed, response, pending)
        if not pending:
            return response
        timeout_s = max(request.timeout_ms, 0) / 1000
        return partial(self._await_acks, call, response, pending, timeout_s)

    def reject_batch(
        self, topic: str, partition: ProduceRequest.Partition, code: ErrorCode, call: RequestContext
    ) -> _Partition:
        """Returns the result of a batch that a fault rule rejects. Its producer's later batches await the retry."""
        result = _Partition(index=partition.index, base_offset=-1)
        self._fail(call, result, topic, partition.records, KafkaApiError(code))
        return result

    async def _validate_and_append(
        self, name: str, number: int, records: Buffer | None, call: RequestContext
    ) -> asyncio.Future[AppendResult]:
        """Validates records and queues the append in connection order. Returns its future. Raises KafkaApiError."""
        topic, shard = self._find_leader_shard(name, number)
        if reason := self._node.disk_full_reason():
            raise KafkaApiError(ErrorCode.KAFKA_STORAGE_ERROR, reason)
        settings = TopicSettings.for_topic(topic).with_clock_offset(self._node.clock_offset_ms())
        batch = await self._validator.validate(records, settings, self._node.now_ms())
        # The topic or its leader may have changed during validation.
        topic, shard = self._find_leader_shard(name, number)
        self._gaps.check_order(name, number, batch, shard.partitions.get(topic.id, number))
        return self._appenders[shard.number].append((topic.id, number), batch, call.connection)

    def _find_leader_shard(self, name: str, number: int) -> tuple[Topic, DataShard]:
        topic = self._node.catalog.topics.get(name)
        if topic is None or not 0 <= number < len(topic.shards):
            raise KafkaApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition")
        shard = self._node.shards[topic.shards[number]]
        if not shard.is_active_leader:
            raise KafkaApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "another broker leads this partition")
        return topic, shard

    async def _await_acks(
        self, call: RequestContext, response: ProduceResponse, pending: _PendingAppends, timeout_s: float | None
    ) -> ProduceResponse:
        await asyncio.wait([future for _, future, _, _ in pending], timeout=timeout_s)
        for result, future, topic, records in pending:
            outcome = future.result() if future.done() else AppendResult(ErrorCode.REQUEST_TIMED_OUT)
            result.error_code, result.base_offset, result.log_start_offset, result.log_append_time_ms = outcome
            if result.error_code:
                self._fail(call, result, topic, records, KafkaApiError(outcome.error))
        return response

    def _fail(
        self, call: RequestContext, result: _Partition, topic: str, records: Buffer | None, error: KafkaApiError
    ) -> None:
        error = self._gaps.on_failure(topic, result.index, records, error)
        result.error_code = error.code
        result.error_message = str(error)
        self.errors[error.code] += 1
        if call.client_request is not None:
            call.client_request.may_have_errors = True


async def _raise_if_append_failed(response: ProduceResponse, pending: _PendingAppends) -> None:
    """Raises UnackedRequestError if an `acks=0` batch failed, so that the producer refreshes its metadata."""
    for result, future, _, _ in pending:
        outcome = await future
        result.error_code = outcome.error
    if any(result.error_code for topic in response.responses for result in topic.partitions):
        raise UnackedRequestError(response)
