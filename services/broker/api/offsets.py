"""The log offset APIs: ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

import asyncio
from collections.abc import AsyncIterator
from typing import TypeVar

from cluster.replica import ReplicaError
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import AdvanceLogStart, Partition
from services.broker.shard.timestamp_lookup import find_by_timestamp
from services.broker.topics.settings import TopicSettings
from services.broker.wire.messages.records import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    READ_COMMITTED,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
)
from services.broker.wire.messages.topics import ByTopic

PartitionRequestT = TypeVar(
    "PartitionRequestT",
    ListOffsetsRequest.Partition,
    OffsetForLeaderEpochRequest.Partition,
    DeleteRecordsRequest.Partition,
)
PartitionResponseT = TypeVar(
    "PartitionResponseT",
    ListOffsetsResponse.Partition,
    OffsetForLeaderEpochResponse.Partition,
    DeleteRecordsResponse.Partition,
)


class OffsetsApi:
    """Handles offset requests for the partitions that this broker leads."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node

    async def list_offsets(self, request: ListOffsetsRequest, call: RequestContext) -> ListOffsetsResponse:
        response = ListOffsetsResponse()
        is_committed = request.isolation_level == READ_COMMITTED
        async for partition, requested, result in self._iter_leader_partitions(
            request.topics, ListOffsetsResponse.Partition, response.topics, call.pacer
        ):
            end = partition.last_stable_offset if is_committed else partition.log.end
            result.timestamp, result.offset = await _offset_for_timestamp(partition, requested.timestamp, end)
            result.leader_epoch = partition.leader_epoch_at(result.offset)
        return response

    async def offset_for_leader_epoch(
        self, request: OffsetForLeaderEpochRequest, call: RequestContext
    ) -> OffsetForLeaderEpochResponse:
        response = OffsetForLeaderEpochResponse()
        result_type = OffsetForLeaderEpochResponse.Partition
        async for partition, requested, result in self._iter_leader_partitions(
            request.topics, result_type, response.topics, call.pacer
        ):
            epoch_end = partition.end_offset_for_epoch(requested.leader_epoch)
            result.leader_epoch = epoch_end.epoch
            result.end_offset = epoch_end.start
        return response

    async def delete_records(self, request: DeleteRecordsRequest, call: RequestContext) -> DeleteRecordsResponse:
        response = DeleteRecordsResponse()
        result_type = DeleteRecordsResponse.Partition
        async for partition, requested, result in self._iter_leader_partitions(
            request.topics, result_type, response.topics, call.pacer
        ):
            topic = self._node.catalog.topics[response.topics[-1].name]
            # An offset of -1 selects the end of the log.
            offset = partition.log.end if requested.offset == -1 else requested.offset
            if not TopicSettings.for_topic(topic).deletes:
                # The records of a compact-only topic are an application's state.
                result.error_code = ErrorCode.POLICY_VIOLATION
            elif not 0 <= offset <= partition.log.end:
                result.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            else:
                shard = self._node.shards[topic.shards[requested.partition_index]]
                try:
                    await shard.propose(AdvanceLogStart([(*partition.key, offset)]))
                except ReplicaError as error:
                    code = ErrorCode.NOT_LEADER_OR_FOLLOWER if error.definite else ErrorCode.REQUEST_TIMED_OUT
                    result.error_code = code
                else:
                    result.low_watermark = partition.log.start
        return response

    async def _iter_leader_partitions(
        self,
        topics: list[ByTopic[PartitionRequestT]],
        result_type: type[PartitionResponseT],
        results: list[ByTopic[PartitionResponseT]],
        pacer: RequestPacer,
    ) -> AsyncIterator[tuple[Partition, PartitionRequestT, PartitionResponseT]]:
        """Yields (partition, request, response) for partitions that this broker leads. Sets errors on the rest."""
        await self._node.refresh_catalog_if_unknown(
            (topic.name, each.partition_index) for topic in topics for each in topic.partitions
        )
        async for topic in pacer.each(topics):
            results.append(ByTopic(topic.name, []))
            async for requested in pacer.each(topic.partitions):
                result = result_type(partition_index=requested.partition_index)
                results[-1].partitions.append(result)
                epoch = getattr(requested, "current_leader_epoch", -1)
                partition_or_error = self._node.get_led_partition(
                    self._node.catalog.topics.get(topic.name), requested.partition_index, epoch
                )
                if isinstance(partition_or_error, ErrorCode):
                    result.error_code = partition_or_error
                else:
                    yield partition_or_error, requested, result


async def _offset_for_timestamp(partition: Partition, timestamp: int, end: int) -> tuple[int, int]:
    """Returns the timestamp and offset of the first record at or after `timestamp` and before `end`, or (-1, -1)."""
    if timestamp == LATEST:
        return -1, end
    if timestamp == LATEST_TIERED:  # There is no tiered storage.
        return -1, -1
    if timestamp in (EARLIEST, EARLIEST_LOCAL):
        return -1, partition.log.start
    # Yield: in-memory lookups never block, and a request may contain many timestamps.
    await asyncio.sleep(0)
    record_timestamp, offset = await find_by_timestamp(partition.log, timestamp)
    return (record_timestamp, offset) if offset < end else (-1, -1)
