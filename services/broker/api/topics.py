"""The topic administration APIs: CreateTopics, CreatePartitions and DeleteTopics.

Any broker accepts these requests. It responds once a quorum has synced the change and the change is visible locally.
The requested replicas determine which brokers retain the records: see `topics/placement.py`.
"""

import asyncio
from collections import Counter

from services.broker.api.catalog_changes import CatalogChanges
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.catalog import ERROR_MESSAGES, AddPartitions, DeleteTopic
from services.broker.config import BrokerSection
from services.broker.errors import SUCCESS, ErrorAndMessage, ErrorCode
from services.broker.node import BrokerNode
from services.broker.topics.configs import DEFINITIONS, ConfigSource
from services.broker.topics.creation import create_topic
from services.broker.topics.placement import REPLICAS_MIN, assignment_validation_error
from services.broker.wire.codec import NO_UUID
from services.broker.wire.messages.cluster import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreateTopicsRequest,
    CreateTopicsResponse,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
)

CREATE_BATCH_SIZE = 100
"""Number of topics that are created concurrently, so that they share one fsync."""

_UNSPECIFIED = -1
"""The partition count or replication factor of a request that does not specify one."""

_Config = CreateTopicsResponse.Topic.Config
_DEFAULT_CONFIGS = [
    _Config(name=name, value=definition.default, config_source=ConfigSource.DEFAULT)
    for name, definition in DEFINITIONS.items()
]
"""The entries that all responses share, so that a request for many topics does not allocate millions."""


class TopicsApi:
    """Creates, extends and deletes topics."""

    def __init__(self, node: BrokerNode, config: BrokerSection) -> None:
        self._node = node
        self._config = config

    async def create(self, request: CreateTopicsRequest, call: RequestContext) -> CreateTopicsResponse:
        await self._node.refresh_catalog()
        response = CreateTopicsResponse()
        changes = CatalogChanges()
        name_counts: Counter[str] = Counter()
        async for topic in call.pacer.each(request.topics):
            name_counts[topic.name] += 1
        unique = [requested async for requested in call.pacer.each(request.topics) if name_counts[requested.name] == 1]
        for start in range(0, len(unique), CREATE_BATCH_SIZE):
            creations = [
                self._create_topic(requested, call.pacer, changes, validate_only=request.validate_only)
                for requested in unique[start : start + CREATE_BATCH_SIZE]
            ]
            response.topics += await asyncio.gather(*creations)
        error = ErrorCode.INVALID_REQUEST
        reason = "The request names this topic more than once."
        async for name in call.pacer.each(name_counts):
            if name_counts[name] > 1:
                response.topics.append(response.Topic(name, NO_UUID, error, reason))
        return response

    async def _create_topic(
        self, requested: CreateTopicsRequest.Topic, pacer: RequestPacer, changes: CatalogChanges, *, validate_only: bool
    ) -> CreateTopicsResponse.Topic:
        configs = {
            config.name: config.value async for config in pacer.each(requested.configs) if config.value is not None
        }
        partitions = requested.num_partitions
        error, reason = await self._validate_replicas(requested, pacer)
        if not error:
            if requested.assignments:
                partitions = len(requested.assignments)
            elif partitions == _UNSPECIFIED:
                partitions = self._config.default_partitions
            assignments = sorted(requested.assignments, key=lambda assignment: assignment.partition_index)
            error, reason = await changes.run(
                create_topic,
                self._node,
                requested.name,
                partitions,
                configs,
                replication_factor=max(requested.replication_factor, 0),
                assignments=[assignment.broker_ids for assignment in assignments],
                validate_only=validate_only,
            )
        result = CreateTopicsResponse.Topic(name=requested.name, error_code=error, error_message=reason)
        if error:
            return result
        topic = self._node.catalog.topics.get(requested.name)
        result.topic_id = topic.id if topic is not None else NO_UUID
        result.num_partitions = partitions
        if requested.assignments:
            result.replication_factor = len(requested.assignments[0].broker_ids)
        elif requested.replication_factor > 0:
            result.replication_factor = requested.replication_factor
        else:
            result.replication_factor = min(REPLICAS_MIN, len(self._node.numbers()))
        result.configs = _DEFAULT_CONFIGS
        configs = {**self._node.topic_defaults, **configs}
        if configs:
            result.configs = []
            for config in _DEFAULT_CONFIGS:
                if config.name in configs:
                    override = _Config(name=config.name, value=configs[config.name], config_source=ConfigSource.TOPIC)
                    result.configs.append(override)
                else:
                    result.configs.append(config)
        return result

    async def _validate_replicas(self, requested: CreateTopicsRequest.Topic, pacer: RequestPacer) -> ErrorAndMessage:
        """Validates the requested replicas. A topic may get more replicas than requested, but never fewer."""
        brokers = len(self._node.numbers())
        if not requested.assignments:
            if requested.replication_factor == _UNSPECIFIED or 1 <= requested.replication_factor <= brokers:
                return SUCCESS
            reason = f"Replication factor {requested.replication_factor} is invalid: there are {brokers} brokers."
            return ErrorCode.INVALID_REPLICATION_FACTOR, reason
        if requested.num_partitions != _UNSPECIFIED or requested.replication_factor != _UNSPECIFIED:
            reason = "With assignments, the numbers of partitions and replicas must be -1."
            return ErrorCode.INVALID_REQUEST, reason
        numbers = {assignment.partition_index async for assignment in pacer.each(requested.assignments)}
        if not numbers.issuperset(range(len(requested.assignments))):
            return ErrorCode.INVALID_REPLICA_ASSIGNMENT, "Each partition from 0 on must be assigned once."
        return await self._validate_assignments([assignment.broker_ids for assignment in requested.assignments], pacer)

    async def _validate_assignments(self, assignments: list[list[int]], pacer: RequestPacer) -> ErrorAndMessage:
        known_brokers = list(self._node.numbers().values())
        async for brokers in pacer.each(assignments):
            if reason := assignment_validation_error(brokers, known_brokers):
                return ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason
        return SUCCESS

    async def create_partitions(
        self, request: CreatePartitionsRequest, call: RequestContext
    ) -> CreatePartitionsResponse:
        await self._node.refresh_catalog()
        response = CreatePartitionsResponse()
        changes = CatalogChanges()
        async for requested in call.pacer.each(request.topics):
            outcome = await changes.run(
                self._add_partitions, requested, call.pacer, validate_only=request.validate_only
            )
            response.results.append(response.Result(requested.name, *outcome))
        return response

    async def _add_partitions(
        self, requested: CreatePartitionsRequest.Topic, pacer: RequestPacer, *, validate_only: bool
    ) -> ErrorAndMessage:
        topic = self._node.catalog.topics.get(requested.name)
        if topic is None:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ERROR_MESSAGES[ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
        current_count = len(topic.shards)
        if requested.count <= current_count:
            return (
                ErrorCode.INVALID_PARTITIONS,
                f"The topic has {current_count} partitions; the count can only increase.",
            )
        if requested.assignments is not None:
            if len(requested.assignments) != requested.count - current_count:
                reason = (
                    f"{requested.count - current_count} new partitions, and {len(requested.assignments)} assignments."
                )
                return ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason
            outcome = await self._validate_assignments(
                [assignment.broker_ids for assignment in requested.assignments], pacer
            )
            if outcome != SUCCESS:
                return outcome
        if validate_only:
            return SUCCESS
        assignments = [assignment.broker_ids for assignment in requested.assignments or ()]
        command = AddPartitions(requested.name, requested.count, len(self._node.shards), assignments)
        return await self._node.propose_catalog_change(command)

    async def delete(self, request: DeleteTopicsRequest, call: RequestContext) -> DeleteTopicsResponse:
        await self._node.refresh_catalog()
        response = DeleteTopicsResponse()
        changes = CatalogChanges()
        requested = request.topics or [
            DeleteTopicsRequest.Topic(name=name) async for name in call.pacer.each(request.topic_names)
        ]
        async for entry in call.pacer.each(requested):
            result = response.Response(name=entry.name, topic_id=entry.topic_id)
            response.responses.append(result)
            if entry.name is None:
                topic = self._node.catalog.topic_by_id(entry.topic_id)
                missing = ErrorCode.UNKNOWN_TOPIC_ID
            else:
                topic = self._node.catalog.topics.get(entry.name)
                missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            result.error_code = missing
            result.error_message = ERROR_MESSAGES[missing]
            if topic is not None:
                result.name = topic.name
                result.topic_id = topic.id
                outcome = await changes.run(self._node.propose_catalog_change, DeleteTopic(topic.name, topic.id))
                result.error_code, result.error_message = outcome
        return response
