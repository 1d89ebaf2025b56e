"""The cluster metadata APIs: Metadata, DescribeCluster and DescribeTopicPartitions.

Each request first refreshes the local catalog, so a topic created on one broker is immediately visible on all others.
"""

import asyncio
import heapq
from collections.abc import Iterable, Iterator
from copy import copy
from typing import NamedTuple

import msgspec

from net.http.address import split_address
from services.broker.api.acls import CLUSTER_OPERATIONS, OPERATIONS_NOT_REQUESTED, TOPIC_OPERATIONS
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.catalog import Topic
from services.broker.config import BrokerSection
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import log_name
from services.broker.topics.creation import create_topic
from services.broker.topics.names import INTERNAL_TOPICS, name_validation_error
from services.broker.topics.placement import REPLICAS_MIN, replica_set_of, reported_replicas
from services.broker.wire.codec import NO_UUID, ReusedArray
from services.broker.wire.messages.cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    MetadataRequest,
    MetadataResponse,
    TopicCursor,
)

AUTO_CREATE_TOPICS_MAX = 100
PAGE_PARTITIONS_MAX = 2000
SORTED_RUN_NAMES = 10_000
"""The number of names that are sorted without yielding."""
RESPONSES_PER_ITERATION_MAX = 2
"""The Metadata responses that are started in one iteration of the event loop. Clients repeat the request while a shard
has no leader. Serving them all in each iteration would delay Raft's messages until the election times out.
"""
BROKER_ENDPOINT_TYPE = 1
"""The broker endpoint type of DescribeCluster. There are no separate controller processes."""

_TopicMetadata = MetadataResponse.Topic
_MISSING_SHARD = _TopicMetadata.Partition(error_code=ErrorCode.LEADER_NOT_AVAILABLE, leader_id=-1)
"""The metadata of a partition that was created while `broker.shards` was higher."""


class _CachedTopic(NamedTuple):
    """The metadata of a topic's partitions."""

    fields: list[object]
    """Copies of the topic's fields, which the catalog changes in place."""
    partitions: ReusedArray[_TopicMetadata.Partition]


class MetadataApi:
    """Describes the cluster to clients."""

    def __init__(self, node: BrokerNode, config: BrokerSection, cluster_id: str) -> None:
        self._node = node
        self._config = config
        self._cluster_id = cluster_id
        self._turns = asyncio.Semaphore(RESPONSES_PER_ITERATION_MAX)
        self._cache: dict[bytes, _CachedTopic] = {}
        """The partitions by topic ID. After a failover, all clients request the same metadata at once."""
        self._cache_inputs: object = None
        """The state from which the cached partitions were derived."""

    async def metadata(self, request: MetadataRequest, call: RequestContext) -> MetadataResponse:
        await self._node.refresh_catalog()
        await self._turns.acquire()
        asyncio.get_running_loop().call_soon(self._turns.release)
        operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else OPERATIONS_NOT_REQUESTED
        # Version 0 requests all topics with an empty list.
        wants_all_topics = request.topics is None or (call.version == 0 and not request.topics)
        if wants_all_topics:
            resolved: list[Topic | _TopicMetadata] = list(self._node.catalog.topics.values())
        else:
            resolved = await self._resolve_topics(request, call)
        leaders = self._shard_metadata()
        cache = self._current_cache(leaders)
        brokers = [MetadataResponse.Broker(*broker) for broker in self._live_broker_endpoints(call)]
        controller_id = self._controller_id()
        topics = []
        async for topic in call.pacer.each(resolved):
            if not isinstance(topic, Topic):  # The error entry of an unresolved topic.
                topics.append(topic)
                continue
            cached = cache.get(topic.id)
            fields = [copy(field) for field in msgspec.structs.astuple(topic)]
            if cached is not None and cached.fields == fields:
                await call.pacer.count(len(cached.partitions))
            else:
                partitions = await self._partition_metadata(topic, range(len(topic.shards)), leaders, call.pacer)
                cached = _CachedTopic(fields, ReusedArray(partitions))
                cache[topic.id] = cached
            topics.append(
                _TopicMetadata(
                    name=topic.name,
                    topic_id=topic.id,
                    is_internal=topic.name in INTERNAL_TOPICS,
                    partitions=cached.partitions,
                    topic_authorized_operations=operations,
                )
            )
        return MetadataResponse(
            brokers=brokers,
            cluster_id=self._cluster_id,
            controller_id=controller_id,
            topics=topics,
            cluster_authorized_operations=(
                CLUSTER_OPERATIONS if request.include_cluster_authorized_operations else OPERATIONS_NOT_REQUESTED
            ),
        )

    async def describe_cluster(self, request: DescribeClusterRequest, call: RequestContext) -> DescribeClusterResponse:
        if request.endpoint_type != BROKER_ENDPOINT_TYPE:
            return DescribeClusterResponse(
                error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE,
                error_message="Brokers are the only endpoints of this cluster.",
                endpoint_type=request.endpoint_type,
            )
        await self._node.refresh_catalog()
        return DescribeClusterResponse(
            cluster_id=self._cluster_id,
            controller_id=self._controller_id(),
            brokers=[DescribeClusterResponse.Broker(*broker) for broker in self._live_broker_endpoints(call)],
            cluster_authorized_operations=(
                CLUSTER_OPERATIONS if request.include_cluster_authorized_operations else OPERATIONS_NOT_REQUESTED
            ),
        )

    async def describe_partitions(
        self, request: DescribeTopicPartitionsRequest, call: RequestContext
    ) -> DescribeTopicPartitionsResponse:
        """Returns one page of partitions, ordered by topic name and partition (KIP-966)."""
        await self._node.refresh_catalog()
        response = DescribeTopicPartitionsResponse()
        remaining = min(max(request.response_partition_limit, 1), PAGE_PARTITIONS_MAX)
        cursor = request.cursor
        leaders = self._shard_metadata()
        requested_names = {topic.name async for topic in call.pacer.each(request.topics)}
        names = await _sorted_names(list(requested_names or self._node.catalog.topics), call.pacer)
        async for name in call.pacer.each(names):
            if cursor is not None and name < cursor.topic_name:
                continue
            if call.session is not None and not call.session.may_describe(name):
                if request.topics and not call.session.authorize_describe(name):
                    response.topics.append(response.Topic(ErrorCode.TOPIC_AUTHORIZATION_FAILED, name))
                continue
            first = 0
            if cursor is not None and name == cursor.topic_name:
                first = max(cursor.partition_index, 0)
            if not remaining:
                response.next_cursor = TopicCursor(name, first)
                break
            described = response.Topic(
                name=name, is_internal=name in INTERNAL_TOPICS, topic_authorized_operations=TOPIC_OPERATIONS
            )
            response.topics.append(described)
            topic = self._node.catalog.topics.get(name)
            if topic is None:
                is_valid_name = not name_validation_error(name)
                described.error_code = (
                    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if is_valid_name else ErrorCode.INVALID_TOPIC_EXCEPTION
                )
                continue
            described.topic_id = topic.id
            numbers = range(len(topic.shards))[first : first + remaining]
            partitions = await self._partition_metadata(topic, numbers, leaders, call.pacer)
            async for partition in call.pacer.each(partitions):
                fields = msgspec.structs.asdict(partition)
                described.partitions.append(
                    described.Partition(**fields, eligible_leader_replicas=[], last_known_elr=[])
                )
            remaining -= len(described.partitions)
            next_partition = first + len(described.partitions)
            if next_partition < len(topic.shards):
                response.next_cursor = TopicCursor(name, next_partition)
                break
        return response

    async def _resolve_topics(self, request: MetadataRequest, call: RequestContext) -> list[Topic | _TopicMetadata]:
        """Returns each requested topic once, or its error entry. Auto-creates missing topics if allowed."""
        catalog = self._node.catalog
        pacer = call.pacer
        ids: dict[bytes, None] = {}
        names: dict[str, None] = {}
        async for requested in pacer.each(request.topics or ()):
            if requested.topic_id == NO_UUID:
                names[requested.name or ""] = None
            else:
                ids[requested.topic_id] = None
        errors: dict[str, ErrorCode] = {}
        if request.allow_auto_topic_creation and self._config.auto_create_topics:
            errors = await self._auto_create_topics(names, call)
        resolved: list[Topic | _TopicMetadata] = []
        async for topic_id in pacer.each(ids):
            topic = catalog.topic_by_id(topic_id)
            resolved.append(topic or _TopicMetadata(error_code=ErrorCode.UNKNOWN_TOPIC_ID, topic_id=topic_id))
        async for name in pacer.each(names):
            error = errors.get(name) or ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if name_validation_error(name):
                error = ErrorCode.INVALID_TOPIC_EXCEPTION
            resolved.append(catalog.topics.get(name) or _TopicMetadata(error_code=error, name=name))
        return resolved

    async def _auto_create_topics(self, names: Iterable[str], call: RequestContext) -> dict[str, ErrorCode]:
        """Creates the topics that do not exist, and returns the error code of each."""
        errors: dict[str, ErrorCode] = {}
        missing = []
        async for name in call.pacer.each(names):
            if name in self._node.catalog.topics or name in INTERNAL_TOPICS:
                continue
            if call.session is None or call.session.may_auto_create(name):
                # Clients retry for the topics beyond `AUTO_CREATE_TOPICS_MAX`.
                errors[name] = ErrorCode.LEADER_NOT_AVAILABLE
                missing.append(name)
            else:
                errors[name] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        if missing and call.client_request is not None:
            call.client_request.is_write = True
        creations = [
            create_topic(self._node, name, self._config.default_partitions, {})
            for name in missing[:AUTO_CREATE_TOPICS_MAX]
        ]
        outcomes = await asyncio.gather(*creations)
        for name, (error, _) in zip(missing, outcomes, strict=False):
            errors[name] = error
        return errors

    def _current_cache(self, leaders: dict[int, _TopicMetadata.Partition]) -> dict[bytes, _CachedTopic]:
        """Returns the cache, which is replaced by an empty one if any of its inputs has changed."""
        node = self._node
        inputs = (node.catalog.version, leaders, len(node.numbers()), dict(node.copying))
        if inputs != self._cache_inputs:
            self._cache_inputs = inputs
            self._cache = {}
        return self._cache

    def _shard_metadata(self) -> dict[int, _TopicMetadata.Partition]:
        """Returns the metadata that the partitions of each shard share, by shard number."""
        described = {}
        offline = self._node.offline_brokers()
        for shard in self._node.shards:
            leader = self._node.shard_leader(shard)
            replicas = self._node.shard_replica_ids(shard)
            in_sync = [broker for broker in self._node.in_sync_replicas(shard) if broker not in offline]
            described[shard.number] = _TopicMetadata.Partition(
                error_code=ErrorCode.LEADER_NOT_AVAILABLE if leader is None else ErrorCode.NONE,
                leader_id=-1 if leader is None else leader.id,
                leader_epoch=shard.leadership.term,
                replica_nodes=replicas,
                isr_nodes=in_sync,
                offline_replicas=[replica for replica in replicas if replica not in in_sync],
            )
        return described

    def _live_broker_endpoints(self, call: RequestContext) -> Iterator[tuple[int, str, int, str | None]]:
        """Yields the ID, host, port and rack of each live broker, as advertised for the caller's listener."""
        offline = self._node.offline_brokers()
        for broker in self._node.brokers:
            address = call.advertised_address(broker, self._node.id)
            if address is not None and broker.id not in offline:
                yield broker.id, *split_address(address), broker.rack

    def _controller_id(self) -> int:
        """Returns the ID of the catalog's leader, or -1. Other brokers also accept catalog changes."""
        leader = self._node.shard_leader(self._node.catalog_shard)
        return -1 if leader is None else leader.id

    async def _partition_metadata(
        self, topic: Topic, numbers: range, leaders: dict[int, _TopicMetadata.Partition], pacer: RequestPacer
    ) -> list[_TopicMetadata.Partition]:
        partitions = []
        async for number in pacer.each(numbers):
            shard_metadata = leaders.get(topic.shards[number], _MISSING_SHARD)
            partitions.append(msgspec.structs.replace(shard_metadata, partition_index=number))
        has_requested_replicas = topic.replication_factor or topic.assignments
        if has_requested_replicas or len(self._node.numbers()) > REPLICAS_MIN:
            async for partition in pacer.each(partitions):
                self._set_reported_replicas(topic, partition)
        return partitions

    def _set_reported_replicas(self, topic: Topic, partition: _TopicMetadata.Partition) -> None:
        """Limits a partition's reported replicas, ISR and offline replicas to the topic's replication factor."""
        number = partition.partition_index
        in_sync = partition.isr_nodes
        replica_set = replica_set_of(topic, number, partition.replica_nodes)
        replicas = reported_replicas(topic, number, replica_set, partition.leader_id)
        if copying := self._node.copying:
            log = log_name(topic.id, number)
            in_sync = [broker for broker in in_sync if log not in copying.get(broker, ())]
        partition.replica_nodes = replicas
        partition.isr_nodes = [broker for broker in replicas if broker in in_sync]
        partition.offline_replicas = [broker for broker in replicas if broker not in in_sync]


async def _sorted_names(names: list[str], pacer: RequestPacer) -> Iterator[str]:
    """Returns the names in order. It sorts them in runs, which the iterator merges."""
    runs = []
    for start in range(0, len(names), SORTED_RUN_NAMES):
        runs.append(sorted(names[start : start + SORTED_RUN_NAMES]))
        await pacer.count(len(runs[-1]))
    return heapq.merge(*runs)
