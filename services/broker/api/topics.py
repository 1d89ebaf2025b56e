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
        named: Counter[str] = Counter()
        async for topic in call.pacer.each(request.topics):
            named[topic.name] += 1
        once = [requested async for requested in call.pacer.each(request.topics) if named[requested.name] == 1]
        for start in range(0, len(once), CREATE_BATCH_SIZE):
            together = once[start : start + CREATE_BATCH_SIZE]
            response.topics += await asyncio.gather(
                *[
                    self._create_topic(requested, call.pacer, changes, validate_only=request.validate_only)
                    for requested in together
                ]
            )
        error = ErrorCode.INVALID_REQUEST
        reason = "The request names this topic more than once."
        response.topics += [
            response.Topic(name, NO_UUID, error, reason) async for name in call.pacer.each(named) if named[name] > 1
        ]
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
            elif partitions == -1:
                partitions = self._config.default_partitions
            error, reason = await changes.run(
                create_topic,
                self._node,
                requested.name,
                partitions,
                configs,
                replication_factor=max(requested.replication_factor, 0),
                assignments=[
                    each.broker_ids for each in sorted(requested.assignments, key=lambda each: each.partition_index)
                ],
                validate_only=validate_only,
            )
        answer = CreateTopicsResponse.Topic(name=requested.name, error_code=error, error_message=reason)
        if error:
            return answer
        topic = self._node.catalog.topics.get(requested.name)
        answer.topic_id = topic.id if topic is not None else NO_UUID
        answer.num_partitions = partitions
        if requested.assignments:
            answer.replication_factor = len(requested.assignments[0].broker_ids)
        elif requested.replication_factor > 0:
            answer.replication_factor = requested.replication_factor
        else:
            answer.replication_factor = min(REPLICAS_MIN, len(self._node.numbers()))
        answer.configs = _DEFAULT_CONFIGS
        if configs:
            answer.configs = [
                _Config(name=each.name, value=configs[each.name], config_source=ConfigSource.TOPIC)
                if each.name in configs
                else each
                for each in _DEFAULT_CONFIGS
            ]
        return answer

    async def _validate_replicas(self, requested: CreateTopicsRequest.Topic, pacer: RequestPacer) -> ErrorAndMessage:
        """Validates the requested replicas. A topic may get more replicas than requested, but never fewer."""
        brokers = len(self._node.numbers())
        if not requested.assignments:
            if requested.replication_factor == -1 or 1 <= requested.replication_factor <= brokers:
                return SUCCESS
            reason = f"Replication factor {requested.replication_factor} is invalid: there are {brokers} brokers."
            return ErrorCode.INVALID_REPLICATION_FACTOR, reason
        if requested.num_partitions != -1 or requested.replication_factor != -1:
            reason = "With assignments, the numbers of partitions and replicas must be -1."
            return ErrorCode.INVALID_REQUEST, reason
        numbers = {each.partition_index async for each in pacer.each(requested.assignments)}
        if not numbers.issuperset(range(len(requested.assignments))):
            return ErrorCode.INVALID_REPLICA_ASSIGNMENT, "Each partition from 0 on must be assigned once."
        return await self._validate_assignments([each.broker_ids for each in requested.assignments], pacer)

    async def _validate_assignments(self, assignments: list[list[int]], pacer: RequestPacer) -> ErrorAndMessage:
        known = list(self._node.numbers().values())
        async for brokers in pacer.each(assignments):
            if reason := assignment_validation_error(brokers, known):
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
        present = len(topic.shards)
        if requested.count <= present:
            return ErrorCode.INVALID_PARTITIONS, f"The topic has {present} partitions; the count can only increase."
        if requested.assignments is not None:
            if len(requested.assignments) != requested.count - present:
                reason = f"{requested.count - present} new partitions, and {len(requested.assignments)} assignments."
                return ErrorCode.INVALID_REPLICA_ASSIGNMENT, reason
            refusal = await self._validate_assignments([each.broker_ids for each in requested.assignments], pacer)
            if refusal != SUCCESS:
                return refusal
        if validate_only:
            return SUCCESS
        assignments = [each.broker_ids for each in requested.assignments or ()]
        command = AddPartitions(requested.name, requested.count, len(self._node.shards), assignments)
        return await self._node.propose_catalog_change(command)

    async def delete(self, request: DeleteTopicsRequest, call: RequestContext) -> DeleteTopicsResponse:
        await self._node.refresh_catalog()
        response = DeleteTopicsResponse()
        changes = CatalogChanges()
        requested = request.topics or [
            DeleteTopicsRequest.Topic(name=name) async for name in call.pacer.each(request.topic_names)
        ]
        async for each in call.pacer.each(requested):
            answer = response.Response(name=each.name, topic_id=each.topic_id)
            response.responses.append(answer)
            if each.name is None:
                topic = self._node.catalog.topic_by_id(each.topic_id)
                missing = ErrorCode.UNKNOWN_TOPIC_ID
            else:
                topic = self._node.catalog.topics.get(each.name)
                missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            answer.error_code = missing
            answer.error_message = ERROR_MESSAGES[missing]
            if topic is not None:
                answer.name = topic.name
                answer.topic_id = topic.id
                outcome = await changes.run(self._node.propose_catalog_change, DeleteTopic(topic.name, topic.id))
                answer.error_code, answer.error_message = outcome
        return response
