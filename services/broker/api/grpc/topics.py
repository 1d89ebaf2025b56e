"""The gRPC service `orrery.broker.v1.Topics`."""

import asyncio
import zlib
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial

from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import TopicsServicer
from cluster.pipeline import ClientRequest
from cluster.pipeline.grpc_request import caller_of_call
from services.broker.api.grpc.consuming import consume, find_topic
from services.broker.api.grpc.errors import (
    CallContext,
    GrpcStatusError,
    invalid_argument,
    map_errors_to_status,
    report_corruption,
)
from services.broker.api.grpc.grants import Visibility, reject_denied_operation, require_grant
from services.broker.api.grpc.listing import select_names
from services.broker.api.grpc.record_search import search_records
from services.broker.catalog import DeleteTopic, Topic
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.node import BrokerNode
from services.broker.security.operations import TOPIC
from services.broker.shard.appender import Appender
from services.broker.shard.partitions import AppendResult
from services.broker.topics.batch_validation import check_record
from services.broker.topics.creation import create_topic
from services.broker.topics.settings import TopicSettings
from services.broker.wire.compression import BatchDecompressor
from services.broker.wire.records import HEADERS_MAX, KafkaRecord, encode_batch
from storage.log import LogCorrupted

UNACKED_RECORDS_MAX = 1000
"""Maximum unacknowledged records per stream before backpressure applies."""

_CODES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: StatusCode.NOT_FOUND,
    ErrorCode.TOPIC_ALREADY_EXISTS: StatusCode.ALREADY_EXISTS,
    ErrorCode.POLICY_VIOLATION: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.REQUEST_TIMED_OUT: StatusCode.DEADLINE_EXCEEDED,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: StatusCode.UNAVAILABLE,
    ErrorCode.NOT_CONTROLLER: StatusCode.UNAVAILABLE,
}

_PendingAppend = tuple[int, asyncio.Future[AppendResult]]
"""The partition of a queued record, and the result of its append."""


class TopicServicer(TopicsServicer):
    """Serves topics on any broker: commands are forwarded to the leader, and every broker can read all records."""

    def __init__(self, node: BrokerNode, *, default_partitions: int) -> None:
        self._node = node
        self._default_partitions = default_partitions
        self._appenders = [Appender(shard, node.now_ms, node.clock_offset_ms) for shard in node.shards]
        self._next_partition = 0
        self._decompressor = BatchDecompressor()

    @map_errors_to_status
    async def Create(self, request: pb.CreateTopicRequest, context: CallContext) -> pb.Topic:  # noqa: N802
        reject_denied_operation(context, "create", request.topic, "topic")
        await self._node.refresh_catalog()
        partitions = request.partitions or self._default_partitions
        _raise_on_error(*await create_topic(self._node, request.topic, partitions, request.configs))
        return self._topic_to_proto(find_topic(self._node, request.topic), Visibility(context))

    @map_errors_to_status
    async def Delete(self, request: pb.TopicRequest, context: CallContext) -> pb.DeleteTopicResponse:  # noqa: N802
        reject_denied_operation(context, "delete", request.topic, "topic")
        await self._node.refresh_catalog()
        topic = find_topic(self._node, request.topic)
        _raise_on_error(*await self._node.propose_catalog_change(DeleteTopic(topic.name, topic.id)))
        return pb.DeleteTopicResponse()

    @map_errors_to_status
    async def Describe(self, request: pb.TopicRequest, context: CallContext) -> pb.Topic:  # noqa: N802
        reject_denied_operation(context, "describe", request.topic, "topic")
        await self._node.refresh_catalog()
        return self._topic_to_proto(find_topic(self._node, request.topic), Visibility(context))

    async def List(self, request: pb.ListTopicsRequest, context: CallContext) -> pb.ListTopicsResponse:  # noqa: N802
        await self._node.refresh_catalog()
        response = pb.ListTopicsResponse()
        visibility = Visibility(context)
        topics = dict(self._node.catalog.topics)
        for name in select_names(topics, request, partial(visibility.may_describe, TOPIC)):
            response.topics.append(self._topic_to_proto(topics[name], visibility))
            # Yield to other clients, because there may be thousands of topics.
            await asyncio.sleep(0)
        return response

    async def Produce(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.ProduceRequest], context: CallContext
    ) -> AsyncIterator[pb.ProduceResponse]:
        # The appends in request order, followed by an error or by None at the end of the stream.
        pending: asyncio.Queue[_PendingAppend | GrpcStatusError | None] = asyncio.Queue(UNACKED_RECORDS_MAX)

        async def read_requests() -> None:
            caller = caller_of_call(context)
            needs_checks = caller.principal is not None or isinstance(caller, ClientRequest)
            try:
                async for request in request_iterator:
                    if needs_checks:
                        require_grant(caller, "write", request.topic, "topic", "permission denied")
                    await self._node.refresh_catalog_if_unknown(((request.topic, request.partition),))
                    await pending.put(self._append_record(request))
                await pending.put(None)
            except GrpcStatusError as error:
                await pending.put(error)

        reader = asyncio.create_task(read_requests(), name="produce")
        try:
            while (entry := await pending.get()) is not None:
                if isinstance(entry, GrpcStatusError):
                    await context.abort(entry.code, entry.message)
                    raise AssertionError("abort raises")
                number, future = entry
                appended = await future
                if appended.error:
                    await context.abort(_CODES.get(appended.error, StatusCode.INTERNAL), appended.error.name)
                yield pb.ProduceResponse(partition=number, offset=appended.base_offset)
        finally:
            reader.cancel()
            with suppress(asyncio.CancelledError):
                await reader

    def _append_record(self, request: pb.ProduceRequest) -> _PendingAppend:
        topic = find_topic(self._node, request.topic)
        if reason := self._node.disk_full_reason():
            raise GrpcStatusError(StatusCode.RESOURCE_EXHAUSTED, reason)
        key = request.key if request.HasField("key") else None
        if request.HasField("partition"):
            number = request.partition
        elif key is not None:
            number = zlib.crc32(key) % len(topic.shards)
        else:
            self._next_partition += 1
            number = self._next_partition % len(topic.shards)
        if number >= len(topic.shards):
            raise GrpcStatusError(StatusCode.NOT_FOUND, f"{topic.name} has no partition {number}")
        settings = TopicSettings.for_topic(topic).with_clock_offset(self._node.clock_offset_ms())
        value = request.value if request.HasField("value") else None
        now_ms = self._node.now_ms()
        uses_broker_time = settings.log_append_time or not request.timestamp_ms
        timestamp_ms = now_ms if uses_broker_time else request.timestamp_ms
        try:
            check_record(settings, key, timestamp_ms, now_ms)
        except KafkaApiError as error:
            raise invalid_argument(f"{topic.name}: {error}") from error
        if len(request.headers) > HEADERS_MAX:
            raise invalid_argument(f"the record has {len(request.headers)} headers; at most {HEADERS_MAX}")
        headers = [(header.name, header.value) for header in request.headers]
        batch = encode_batch([KafkaRecord(key, value, timestamp_ms, headers)])
        if len(batch) > settings.max_message_bytes:
            raise invalid_argument(
                f"a record of {len(batch)} bytes exceeds the limit of {topic.name}: {settings.max_message_bytes}"
            )
        appender = self._appenders[topic.shards[number]]
        return number, appender.append((topic.id, number), memoryview(batch))

    async def Consume(  # noqa: N802
        self, request: pb.ConsumeRequest, context: CallContext
    ) -> AsyncIterator[pb.ConsumeResponse]:
        try:
            async for response in consume(self._node, request, self._decompressor):
                yield response
        except GrpcStatusError as error:
            await context.abort(error.code, error.message)
        except LogCorrupted as error:
            await context.abort(*report_corruption(error))

    @map_errors_to_status
    async def Search(self, request: pb.SearchRecordsRequest, context: CallContext) -> pb.SearchRecordsResponse:  # noqa: N802
        return await search_records(self._node, request, self._decompressor)

    def _topic_to_proto(self, topic: Topic, visibility: Visibility) -> pb.Topic:
        response = pb.Topic(name=topic.name, configs={} if visibility.hides_configs(topic.name) else topic.configs)
        for number, shard in enumerate(topic.shards):
            if shard >= len(self._node.shards):  # The topic was created while `broker.shards` was higher.
                response.partitions.append(pb.Partition(number=number))
                continue
            leader = self._node.shard_leader(self._node.shards[shard])
            partition = self._node.shards[shard].partitions.get(topic.id, number)
            response.partitions.append(
                pb.Partition(
                    number=number,
                    leader=leader.name if leader is not None else "",
                    start=partition.log.start if partition is not None else 0,
                    end=partition.log.end if partition is not None else 0,
                )
            )
        return response


def _raise_on_error(error: ErrorCode, message: str | None) -> None:
    if error:
        raise GrpcStatusError(_CODES.get(error, StatusCode.INVALID_ARGUMENT), message or error.name)
