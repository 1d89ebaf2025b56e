"""The replica APIs: ElectLeaders, DescribeLogDirs and partition reassignment (KIP-455)."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping

from services.broker.api.catalog_changes import CatalogChanges
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.catalog import AssignReplicas, Topic
from services.broker.errors import SUCCESS, ErrorAndMessage, ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import log_name
from services.broker.shard.shard import Shard
from services.broker.topics.placement import assignment_validation_error, explicit_assignment, reported_replicas
from services.broker.wire.messages.cluster import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    ElectLeadersRequest,
    ElectLeadersResponse,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from services.broker.wire.messages.topics import ByTopic, PartitionOutcome, TopicPartitions

PREFERRED_ELECTION = 0
"""The election type that moves leadership to the preferred replica. The other type is unclean election."""
ELECTION_S_MAX = 10.0
POLL_INTERVAL_S = 0.02
POLLS_PER_TRANSFER = 50
"""Poll interval in seconds, and the number of polls before the leadership transfer is requested again."""

_UNKNOWN: ErrorAndMessage = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "There is no such partition."


class ReplicasApi:
    """Describes and reassigns replicas, and moves leadership among them."""

    def __init__(
        self, node: BrokerNode, data_dir: str, copying: Callable[[], Awaitable[Mapping[int, Collection[str]]]]
    ) -> None:
        """Initializes the API. `copying` returns the logs that each broker is still copying, by broker ID."""
        self._node = node
        self._data_dir = data_dir
        self._copying = copying

    async def elect_leaders(self, request: ElectLeadersRequest, call: RequestContext) -> ElectLeadersResponse:
        """Handles ElectLeaders. A shard's partitions share one leader, so an election for one affects all."""
        await self._node.refresh_catalog()
        topics = self._node.catalog.topics
        requested = request.topic_partitions
        if requested is None:
            requested = [
                TopicPartitions(topic.name, list(range(len(topic.shards))))
                async for topic in call.pacer.each(list(topics.values()))
            ]
        shard_of_partition = await self._find_shards(requested, call.pacer)
        timeout_s = min(max(request.timeout_ms / 1000, 0), ELECTION_S_MAX)
        numbers = sorted(set(shard_of_partition.values()))
        elections = [
            self._elect_shard_leader(self._node.shards[number], request.election_type, timeout_s) for number in numbers
        ]
        outcomes = dict(zip(numbers, await asyncio.gather(*elections), strict=True))
        response = ElectLeadersResponse()
        async for topic_partitions in call.pacer.each(requested):
            name = topic_partitions.name
            results = []
            async for index in call.pacer.each(topic_partitions.partitions):
                shard_number = shard_of_partition.get((name, index))
                outcome = _UNKNOWN if shard_number is None else outcomes[shard_number]
                results.append(PartitionOutcome(index, *outcome))
            if request.topic_partitions is None:
                # A request for all partitions omits those that needed no election.
                results = [result for result in results if result.error_code != ErrorCode.ELECTION_NOT_NEEDED]
            if results:
                response.replica_election_results.append(ByTopic(name, results))
        return response

    async def _find_shards(self, requested: list[TopicPartitions], pacer: RequestPacer) -> dict[tuple[str, int], int]:
        """Returns the shard number of each requested partition that exists, by topic name and partition index."""
        topics = self._node.catalog.topics
        shard_of_partition = {}
        async for topic_partitions in pacer.each(requested):
            topic = topics.get(topic_partitions.name)
            if topic is None:
                continue
            async for index in pacer.each(topic_partitions.partitions):
                if 0 <= index < len(topic.shards) and topic.shards[index] < len(self._node.shards):
                    shard_of_partition[topic.name, index] = topic.shards[index]
        return shard_of_partition

    async def _elect_shard_leader(self, shard: Shard, election_type: int, timeout_s: float) -> ErrorAndMessage:
        if election_type != PREFERRED_ELECTION:
            if shard.leadership.leader:
                return ErrorCode.ELECTION_NOT_NEEDED, "The partition has a leader."
            return ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "Only a majority of the brokers can elect a leader."
        member = self._node.preferred_leader_member(shard)
        if shard.leadership.leader == member:
            return ErrorCode.ELECTION_NOT_NEEDED, "The preferred replica is already the leader."
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    # A transfer is dropped while there is no leader, and abandoned if it does not finish soon.
                    shard.replica.transfer_leadership(member)
                    for _ in range(POLLS_PER_TRANSFER):
                        await asyncio.sleep(POLL_INTERVAL_S)
                        if shard.leadership.leader == member:
                            return SUCCESS
        except TimeoutError:
            return ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "The preferred replica cannot become the leader now."

    async def describe_log_dirs(self, request: DescribeLogDirsRequest, call: RequestContext) -> DescribeLogDirsResponse:
        """Handles DescribeLogDirs. A broker stores all partitions in one directory."""
        wanted = await _partitions_by_topic(request.topics, call.pacer)
        result = DescribeLogDirsResponse.Result(log_dir=self._data_dir)
        topics = self._node.catalog.topics
        selected = list(topics.values()) if wanted is None else [topics[name] for name in wanted if name in topics]
        async for topic in call.pacer.each(selected):
            described: list[DescribeLogDirsResponse.Result.Partition] = []
            result.topics.append(ByTopic(topic.name, described))
            async for index, shard_number in call.pacer.each(enumerate(topic.shards)):
                is_requested = wanted is None or index in wanted[topic.name]
                if is_requested and shard_number < len(self._node.shards):
                    size = self._node.shards[shard_number].partitions.size_bytes(topic.id, index)
                    described.append(result.Partition(partition_index=index, partition_size=size))
        return DescribeLogDirsResponse(results=[result])

    async def reassign(
        self, request: AlterPartitionReassignmentsRequest, call: RequestContext
    ) -> AlterPartitionReassignmentsResponse:
        """Reassigns partition replicas, and responds once the change is committed, before the data is copied."""
        await self._node.refresh_catalog()
        # An entry without replicas cancels the partition's reassignment.
        has_cancellation = any(entry.replicas is None for topic in request.topics for entry in topic.partitions)
        copying = await self._copying() if has_cancellation else {}
        response = AlterPartitionReassignmentsResponse()
        changes = CatalogChanges()
        async for requested in call.pacer.each(request.topics):
            topic = self._node.catalog.topics.get(requested.name)
            assignments: dict[int, list[int]] = {}
            results = []
            async for entry in call.pacer.each(requested.partitions):
                index = entry.partition_index
                outcome = _UNKNOWN
                if topic is not None and 0 <= index < len(topic.shards):
                    outcome = self._validate_reassignment(
                        topic, entry, copying, request.allow_replication_factor_change
                    )
                    if outcome == SUCCESS:
                        previous_replicas = topic.earlier.get(index, [])
                        assignments[index] = previous_replicas if entry.replicas is None else entry.replicas
                results.append(PartitionOutcome(index, *outcome))
            if topic is not None and assignments:
                outcome = await changes.run(self._node.propose_catalog_change, AssignReplicas(topic.id, assignments))
                for result in results:
                    if not result.error_code:
                        result.error_code, result.error_message = outcome
            response.responses.append(ByTopic(requested.name, results))
        return response

    def _validate_reassignment(
        self,
        topic: Topic,
        requested: AlterPartitionReassignmentsRequest.Partition,
        copying: Mapping[int, Collection[str]],
        may_change_count: bool,
    ) -> ErrorAndMessage:
        if requested.replicas is None:
            if self._replicas_still_copying(topic, requested.partition_index, copying):
                return SUCCESS
            return ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "No reassignment is in progress for this partition."
        if reason := assignment_validation_error(requested.replicas, self._node.numbers().values()):
            return ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason
        replica_count = len(self._reported_replicas(topic, requested.partition_index))
        if len(requested.replicas) != replica_count and not may_change_count:
            return ErrorCode.INVALID_REPLICATION_FACTOR, f"The partition has {replica_count} replicas."
        return SUCCESS

    def _reported_replicas(self, topic: Topic, number: int) -> list[int]:
        leader = self._node.shard_leader(self._node.shards[topic.shards[number]])
        leader_id = leader.id if leader is not None else -1
        return reported_replicas(topic, number, self._node.assigned_replicas(topic, number), leader_id)

    def _replicas_still_copying(self, topic: Topic, number: int, copying: Mapping[int, Collection[str]]) -> list[int]:
        log = log_name(topic.id, number)
        return [broker for broker, logs in copying.items() if log in logs]

    async def list_reassignments(
        self, request: ListPartitionReassignmentsRequest, call: RequestContext
    ) -> ListPartitionReassignmentsResponse:
        copying = await self._copying()
        topics = self._node.catalog.topics
        wanted = await _partitions_by_topic(request.topics, call.pacer)
        response = ListPartitionReassignmentsResponse()
        if not any(copying.values()):
            return response
        for topic in list(topics.values()):
            described = []
            async for number in call.pacer.each(range(len(topic.shards))):
                adding = self._replicas_still_copying(topic, number, copying)
                is_requested = wanted is None or number in wanted.get(topic.name, ())
                if not adding or not is_requested:
                    continue
                replicas = self._reported_replicas(topic, number)
                previous_replicas = topic.earlier.get(number, [])
                removing = [broker for broker in previous_replicas if broker not in explicit_assignment(topic, number)]
                described.append(response.Partition(number, [*replicas, *removing], adding, removing))
            if described:
                response.topics.append(ByTopic(topic.name, described))
        return response


async def _partitions_by_topic(topics: list[TopicPartitions] | None, pacer: RequestPacer) -> dict[str, set[int]] | None:
    """Returns the requested partitions, or None for a request for all partitions."""
    if topics is None:
        return None
    return {topic.name: set(topic.partitions) async for topic in pacer.each(topics)}
