"""A group coordinator that is called through the wire encoding of any version, without a connection."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

from cluster.replica.local import LocalReplica
from runtime.tasks import TaskScope
from services.broker.api.consumer_groups import ConsumerGroupsApi
from services.broker.api.group_offsets import GroupOffsetsApi
from services.broker.api.groups import GroupsApi
from services.broker.api.route import RequestContext, discover_routes
from services.broker.catalog import BrokerRecord
from services.broker.errors import ErrorCode
from services.broker.groups.consumer_protocol import Assignment, Subscription
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.wire.codec import KafkaRequest, MessageT, decode, encode
from services.broker.wire.messages.groups import (
    JoinGroupRequest,
    JoinGroupResponse,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    SyncGroupRequest,
)
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from tests.unit.services.broker.local_broker import LocalBroker

SUBSCRIPTION = b"".join(encode(Subscription(0, ["t"]), 0))
ASSIGNMENT = b"".join(encode(Assignment(0, [TopicPartitions("t", [0, 1])]), 0))
SETTINGS = GroupSettings(initial_delay_ms=10)


class LocalCoordinator:
    """A broker that is called through the wire encoding, without a connection."""

    def __init__(self, broker: LocalBroker, coordinator: GroupCoordinator) -> None:
        self.broker = broker
        self.node = broker.node
        self.coordinator = coordinator
        """Whether all brokers support the features of this release."""
        modern = ConsumerGroupsApi(self.node, coordinator)
        apis = GroupsApi(self.node, coordinator), GroupOffsetsApi(self.node, coordinator), modern
        self.routes = {route.request: route for api in apis for route in discover_routes(api)}

    async def send(self, request: KafkaRequest[MessageT], version: int | None = None) -> MessageT:
        route = self.routes[type(request)]
        version = route.request.api.versions[1] if version is None else version
        assert route.request.api.versions[0] <= version <= route.request.api.versions[1]
        sent = decode(type(request), memoryview(b"".join(encode(request, version))), version)
        answer = await route.handler(sent, RequestContext(version, "client", "10.0.0.7", "clients"))
        assert isinstance(answer, request.response)
        read = decode(request.response, memoryview(b"".join(encode(answer, version))), version)
        return cast("MessageT", read)

    async def join(self, version: int = 9, member_id: str = "", reason: str | None = None) -> JoinGroupResponse:
        """Joins the group, retrying with the assigned ID after MEMBER_ID_REQUIRED."""
        request = JoinGroupRequest("g", 10_000, 10_000, member_id, None, "consumer", reason=reason)
        request.protocols = [JoinGroupRequest.Protocol("range", SUBSCRIPTION)]
        joined = await self.send(request, version)
        if joined.error_code == ErrorCode.MEMBER_ID_REQUIRED:
            request.member_id = joined.member_id
            joined = await self.send(request, version)
        return joined

    async def join_and_sync(self, version: int = 9, reason: str | None = None) -> JoinGroupResponse:
        """Joins and syncs as the only member, which is assigned all partitions."""
        joined = await self.join(version, reason=reason)
        assert joined.error_code == 0
        assignments = [SyncGroupRequest.Assignment(joined.member_id, ASSIGNMENT)]
        synced = await self.send(SyncGroupRequest("g", joined.generation_id, joined.member_id, assignments=assignments))
        assert (synced.error_code, bytes(synced.assignment)) == (0, ASSIGNMENT)
        return joined

    async def commit(
        self,
        offset: int,
        member: JoinGroupResponse | None = None,
        version: int = 9,
        topic: str = "t",
        retention_ms: int = -1,
    ) -> int:
        """Commits an offset for partition 0 and returns the error code."""
        partitions = [OffsetCommitRequest.Partition(0, offset, 5, committed_metadata="note")]
        request = OffsetCommitRequest("g", topics=[ByTopic(topic, partitions)])
        request.retention_time_ms = retention_ms
        if member is not None:
            request.generation_id_or_member_epoch = member.generation_id
            request.member_id = member.member_id
        response = await self.send(request, version)
        return response.topics[0].partitions[0].error_code

    async def fetch_offset(self, version: int = 9, *, stable: bool = False) -> tuple[int, int]:
        """Returns the committed offset and error code of partition 0."""
        topics = [TopicPartitions("t", [0])]
        request = (
            OffsetFetchRequest(groups=[OffsetFetchRequest.Group("g", topics=topics)], require_stable=stable)
            if version >= 8
            else OffsetFetchRequest("g", topics, require_stable=stable)
        )
        response = await self.send(request, version)
        found = (response.groups[0] if version >= 8 else response).topics[0].partitions[0]
        return found.committed_offset, found.error_code

    @property
    def replica(self) -> LocalReplica[object]:
        """The replica of the group's shard."""
        replica = self.node.shard_for_key("g").replica
        assert isinstance(replica, LocalReplica)
        return replica


@asynccontextmanager
async def running_coordinator() -> AsyncIterator[LocalCoordinator]:
    async with LocalBroker.running() as broker:
        broker.node.catalog.brokers[1] = BrokerRecord(1, "broker-1", {"clients": "host:9092"})
        coordinator = GroupCoordinator(broker.node, SETTINGS)
        async with TaskScope("groups") as scope:
            scope.spawn(coordinator.run(), name="run")
            served = LocalCoordinator(broker, coordinator)
            await until_loaded(served)
            yield served
            scope.cancel()


async def until_loaded(served: LocalCoordinator) -> None:
    while (await served.send(OffsetDeleteRequest("g"))).error_code in (
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ):
        await asyncio.sleep(0)
