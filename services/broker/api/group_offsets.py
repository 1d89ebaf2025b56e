"""The consumer offset APIs, including transactional offset commits."""

from collections.abc import Callable

from msgspec.structs import replace

from cluster.replica import ReplicaError
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.groups.consumer_protocol import CONSUMER, subscribed_topics
from services.broker.groups.coordinator import Group, GroupCoordinator
from services.broker.groups.modern import ModernGroup
from services.broker.groups.offsets import CommitOffsets, DeleteOffsets
from services.broker.groups.records import ConsumerGroupsState, GroupRecord, Offset, TopicOffsets
from services.broker.node import BrokerNode
from services.broker.wire.messages.groups import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchPartition,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from services.broker.wire.messages.topics import TopicPartitions
from services.broker.wire.messages.transactions import TxnOffsetCommitRequest, TxnOffsetCommitResponse

METADATA_BYTES_MAX = 4096
FOREVER_MS = (1 << 63) - 1


class GroupOffsetsApi:
    """Handles offset requests for the groups that this broker coordinates."""

    def __init__(self, node: BrokerNode, coordinator: GroupCoordinator) -> None:
        self._node = node
        self._coordinator = coordinator

    async def commit(self, request: OffsetCommitRequest, call: RequestContext) -> OffsetCommitResponse:
        command = CommitOffsets(request.group_id, request.generation_id_or_member_epoch, {})
        expires_ms = 0 if request.retention_time_ms < 0 else self._node.now_ms() + request.retention_time_ms
        errors = await self._commit_offsets(command, request, expires_ms, call)
        return OffsetCommitResponse(topics=await call.pacer.partition_errors(request.topics, errors))

    async def commit_in_transaction(
        self, request: TxnOffsetCommitRequest, call: RequestContext
    ) -> TxnOffsetCommitResponse:
        """Handles TxnOffsetCommit. The offsets take effect when the transaction commits (KIP-98, KIP-447)."""
        command = CommitOffsets(
            request.group_id, request.generation_id, {}, request.producer_id, request.producer_epoch
        )
        errors = await self._commit_offsets(command, request, 0, call)
        return TxnOffsetCommitResponse(topics=await call.pacer.partition_errors(request.topics, errors))

    async def _commit_offsets(
        self,
        command: CommitOffsets,
        request: OffsetCommitRequest | TxnOffsetCommitRequest,
        expires_ms: int,
        call: RequestContext,
    ) -> Callable[[str, int], ErrorCode]:
        """Adds the request's offsets to `command` and proposes it. Returns a lookup of each partition's error code."""
        pacer = call.pacer
        rejected: dict[tuple[str, int], ErrorCode] = {}
        await self._node.refresh_catalog_if_unknown(
            (topic.name, partition.partition_index) for topic in request.topics for partition in topic.partitions
        )
        now_ms = self._node.now_ms()
        for topic in request.topics:
            await pacer.count()
            catalog_topic = self._node.catalog.topics.get(topic.name)
            for partition in topic.partitions:
                await pacer.count()
                index = partition.partition_index
                metadata = partition.committed_metadata or ""
                if catalog_topic is None or not 0 <= index < len(catalog_topic.shards):
                    rejected[topic.name, index] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif len(metadata.encode()) > METADATA_BYTES_MAX:
                    rejected[topic.name, index] = ErrorCode.OFFSET_METADATA_TOO_LARGE
                else:
                    offsets = command.topics.setdefault(topic.name, TopicOffsets(catalog_topic.id, {}))
                    offsets.partitions[index] = Offset(
                        partition.committed_offset, partition.committed_leader_epoch, metadata, now_ms, expires_ms
                    )
        try:
            self._coordinator.check_group_limit(command.group)
            group = self._coordinator.get_group(command.group)
            error = self._validate_commit(group, command, request)
            if command.generation < 0 and (command.group, call.client_id) in self._node.former_members.awaited:
                error = ErrorCode.UNKNOWN_MEMBER_ID  # aiokafka commits its positions as a non-member before it rejoins.
            if isinstance(group, ModernGroup):
                topics = group.without_recreated_topics(request.member_id, command.topics)
                command = replace(command, topics=topics, member_id=request.member_id)
            if error is ErrorCode.NONE and command.topics:
                await self._discard_pending_offsets_of_deleted_topics(command)
                error = await self._node.shard_for_key(command.group).propose(command)
        except KafkaApiError as refusal:
            error = refusal.code
        except ReplicaError:
            error = ErrorCode.COORDINATOR_NOT_AVAILABLE
        return lambda topic, partition: rejected.get((topic, partition), error)

    async def _discard_pending_offsets_of_deleted_topics(self, commit: CommitOffsets) -> None:
        """Removes the offsets that open transactions hold for deleted topics whose names `commit` uses.

        A group stores the offsets of one topic per name, so these would replace those of `commit` when their
        transaction commits. An empty commit with the ID of the new topic removes them.
        """
        shard = self._node.shard_for_key(commit.group)
        outdated = []
        for producer_id, transaction in shard.groups.transactions.items():
            for name, pending in transaction.groups.get(commit.group, {}).items():
                if name in commit.topics and commit.topics[name].id != pending.id:
                    outdated.append((producer_id, transaction.producer_epoch, name, pending.id))
        if outdated:
            await self._node.catalog_shard.read_barrier()
        for producer_id, epoch, name, topic_id in outdated:
            if self._node.catalog.topic_by_id(topic_id) is None:
                empty = {name: TopicOffsets(commit.topics[name].id, {})}
                await shard.propose(CommitOffsets(commit.group, -1, empty, producer_id, epoch))

    def _validate_commit(
        self, group: Group, command: CommitOffsets, request: OffsetCommitRequest | TxnOffsetCommitRequest
    ) -> ErrorCode:
        in_transaction = isinstance(request, TxnOffsetCommitRequest)
        if isinstance(group, ModernGroup):
            # Before TxnOffsetCommit version 3, producers do not identify the member.
            is_anonymous_producer = in_transaction and not request.member_id
            if command.generation < 0 and (is_anonymous_producer or not group.sessions):
                return ErrorCode.NONE
            session = group.sessions.get(request.member_id)
            return command.check_member(None if session is None else session.record)
        return group.validate_commit(
            self._coordinator.now_ms(),
            request.member_id,
            request.group_instance_id,
            command.generation,
            in_transaction=in_transaction,
        )

    async def fetch(self, request: OffsetFetchRequest, call: RequestContext) -> OffsetFetchResponse:
        if call.version >= 8:
            requested = {group.group_id: group async for group in call.pacer.each(request.groups)}
            groups = [
                await self._fetch_group_offsets(group, request.require_stable, call)
                async for group in call.pacer.each(requested.values())
            ]
            return OffsetFetchResponse(groups=groups)
        group_request = OffsetFetchRequest.Group(request.group_id, topics=request.topics)
        group = await self._fetch_group_offsets(group_request, request.require_stable, call)
        if group.error_code and call.version < 2:
            # These versions have no top-level error code.
            group.topics = await call.pacer.map_partitions(
                request.topics or (), lambda _, number: _no_offset(number, group.error_code)
            )
        return OffsetFetchResponse(topics=group.topics, error_code=group.error_code)

    async def _fetch_group_offsets(
        self, request: OffsetFetchRequest.Group, require_stable: bool, call: RequestContext
    ) -> OffsetFetchResponse.Group:
        pacer = call.pacer
        name = request.group_id
        response = OffsetFetchResponse.Group(request.group_id)
        try:
            records = self._coordinator.replicated_groups_for(name)
            # Another broker may already be the coordinator and have accepted newer offsets.
            await self._node.shard_for_key(name).read_barrier()
            if request.member_id or request.member_epoch >= 0:
                group = self._coordinator.get_group(name)
                if isinstance(group, ModernGroup):
                    group.check_member_epoch(request.member_id or "", request.member_epoch)
        except KafkaApiError as refusal:
            response.error_code = refusal.code
            return response
        except ReplicaError:
            response.error_code = ErrorCode.NOT_COORDINATOR
            return response
        committed = records.groups.get(name, GroupRecord()).offsets
        await self._node.refresh_catalog_if_unknown((topic, 0) for topic in committed)
        # The copies keep the response consistent while it is built.
        offsets = {}
        for topic_name, topic_offsets in committed.items():
            catalog_topic = self._node.catalog.topics.get(topic_name)
            if catalog_topic is not None and catalog_topic.id == topic_offsets.id:
                offsets[topic_name] = topic_offsets.partitions.copy()
        unstable = _partitions_with_pending_commits(records, name) if require_stable else frozenset()
        scanned_transactions = len(records.transactions) if require_stable else 0
        await pacer.count(len(offsets) + len(unstable) + scanned_transactions)
        requested = request.topics
        if requested is None:
            requested = [TopicPartitions(topic, list(offsets[topic])) async for topic in pacer.each(offsets)]
        was_member = self._node.former_members.on_offset_fetch(name, call.client_id)

        def describe(topic: str, number: int) -> OffsetFetchPartition:
            if (topic, number) in unstable:
                return _no_offset(number, ErrorCode.UNSTABLE_OFFSET_COMMIT)
            result = _no_offset(number)
            offset = offsets.get(topic, {}).get(number)
            if offset is not None:
                result.committed_offset = offset.offset
                result.committed_leader_epoch = offset.leader_epoch
                result.metadata = offset.metadata
            elif was_member:
                result.committed_offset = self._node.end_before_leadership(topic, number)
            return result

        distinct = await _distinct_partitions(requested, pacer)
        response.topics = await pacer.map_partitions(distinct, describe)
        return response

    async def delete(self, request: OffsetDeleteRequest, call: RequestContext) -> OffsetDeleteResponse:
        name = request.group_id
        try:
            record = self._coordinator.replicated_groups_for(name).groups.get(name)
            if record is None:
                return OffsetDeleteResponse(error_code=ErrorCode.GROUP_ID_NOT_FOUND)
            revision = record.revision  # The command fails if the group has a new generation by then.
            subscribed_names = await _subscribed_topics_of(self._coordinator.get_group(name), call.pacer)
            if subscribed_names is None:
                return OffsetDeleteResponse(error_code=ErrorCode.NON_EMPTY_GROUP)
            unsubscribed = {
                topic.name: topic.partitions
                async for topic in call.pacer.each(request.topics)
                if topic.name not in subscribed_names
            }
            stored = {
                topic: unsubscribed[topic] async for topic in call.pacer.each(unsubscribed) if topic in record.offsets
            }
            command = DeleteOffsets(name, revision, stored, FOREVER_MS)
            is_deleted = await self._node.shard_for_key(name).propose(command)
            if not is_deleted:
                return OffsetDeleteResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS)
        except KafkaApiError as refusal:
            return OffsetDeleteResponse(error_code=refusal.code)
        except ReplicaError:
            return OffsetDeleteResponse(error_code=ErrorCode.COORDINATOR_NOT_AVAILABLE)
        subscribed = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        errors = await call.pacer.partition_errors(
            request.topics, lambda topic, _: ErrorCode.NONE if topic in unsubscribed else subscribed
        )
        return OffsetDeleteResponse(topics=errors)


async def _distinct_partitions(topics: list[TopicPartitions], pacer: RequestPacer) -> list[TopicPartitions]:
    """Returns each topic and partition once. A repetition costs 4 bytes, but would copy the offset's metadata."""
    merged: dict[str, list[int]] = {}
    async for topic in pacer.each(topics):
        merged.setdefault(topic.name, []).extend(topic.partitions)
    return [
        TopicPartitions(name, list(dict.fromkeys(partitions))) async for name, partitions in pacer.each(merged.items())
    ]


def _no_offset(number: int, error: int = ErrorCode.NONE) -> OffsetFetchPartition:
    return OffsetFetchPartition(number, -1, metadata="", error_code=error)


def _partitions_with_pending_commits(records: ConsumerGroupsState, group: str) -> frozenset[tuple[str, int]]:
    return frozenset(
        (name, partition)
        for transaction in records.transactions.values()
        for name, topic in transaction.groups.get(group, {}).items()
        for partition in topic.partitions
    )


async def _subscribed_topics_of(group: Group, pacer: RequestPacer) -> set[str] | None:
    """Returns the topics that the group subscribes to, or None if its subscriptions cannot be decoded."""
    if not group.members:
        return set()
    if group.protocol_type != CONSUMER or not group.protocol:
        return None
    subscribed: set[str] = set()
    protocol = group.protocol
    subscriptions = [member.protocols.get(protocol, b"") for member in group.members]
    for metadata in subscriptions:
        if (topics := subscribed_topics(metadata)) is None:
            return None
        subscribed |= topics
        await pacer.count(len(metadata) // 10)
    return subscribed
