"""The gRPC service `orrery.broker.v1.Groups`."""

import asyncio
from collections.abc import Iterator
from functools import partial

from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import GroupsServicer
from services.broker.api.grpc.errors import CallContext, GrpcStatusError, map_errors_to_status
from services.broker.api.grpc.grants import Visibility, reject_denied_operation
from services.broker.api.grpc.listing import select_names
from services.broker.groups.consumer_protocol import CONSUMER, assigned_partitions
from services.broker.groups.coordinator import GroupCoordinator, GroupView
from services.broker.node import BrokerNode
from services.broker.security.operations import GROUP, TOPIC


class GroupServicer(GroupsServicer):
    """Lists and describes groups on any broker. Only a group's coordinator reports members that are still joining."""

    def __init__(self, node: BrokerNode, coordinator: GroupCoordinator) -> None:
        self._node = node
        self._coordinator = coordinator

    @map_errors_to_status
    async def List(self, request: pb.ListGroupsRequest, context: CallContext) -> pb.ListGroupsResponse:  # noqa: N802
        await asyncio.gather(*(shard.read_barrier() for shard in self._node.shards))
        visibility = Visibility(context)
        if request.topic and not visibility.may_describe(TOPIC, request.topic):
            return pb.ListGroupsResponse()
        names = (
            name
            for shard in self._node.shards
            for name, record in shard.groups.groups.items()
            if not request.topic or request.topic in record.offsets
        )
        return pb.ListGroupsResponse(groups=select_names(names, request, partial(visibility.may_describe, GROUP)))

    @map_errors_to_status
    async def Describe(self, request: pb.GroupRequest, context: CallContext) -> pb.Group:  # noqa: N802
        reject_denied_operation(context, "describe", request.group, "group")
        await self._node.shard_for_key(request.group).read_barrier()
        view = self._coordinator.describe_group(request.group)
        if view is None:
            raise GrpcStatusError(StatusCode.NOT_FOUND, f"there is no group {request.group!r}")
        return self._group_to_proto(view, Visibility(context))

    def _group_to_proto(self, view: GroupView, visibility: Visibility) -> pb.Group:
        name, record, group = view
        response = pb.Group(
            name=name,
            state=group.state.value,
            type=self._coordinator.group_type(name),
            generation=group.generation,
            members=[
                pb.GroupMember(id=member.id, client_id=member.client_id, host=member.client_host)
                for member in group.members
            ],
            reasons=group.reasons,
            rebalances=[
                pb.Rebalance(
                    generation=rebalance.generation,
                    began_ms=rebalance.ended_ms - rebalance.took_ms,
                    ended_ms=rebalance.ended_ms,
                    reasons=rebalance.reasons,
                )
                for rebalance in record.rebalances
            ],
        )
        # A partition without a commit has the offset -1 and the commit time 0.
        offsets = dict.fromkeys(self._assigned_partitions(view), (-1, 0))
        for topic, committed in record.offsets.items():
            for number in self._node.partition_numbers(topic):
                offsets.setdefault((topic, number), (-1, 0))
            for number, commit in committed.partitions.items():
                offsets[topic, number] = commit.offset, commit.committed_ms
        topics = {topic for topic, _ in offsets}
        visible = {topic for topic in topics if visibility.may_describe(TOPIC, topic)}
        for (topic, number), (offset, committed_ms) in sorted(offsets.items()):
            if topic in visible:
                lag = self._node.consumer_lag(topic, number, offset)
                response.offsets.add(topic=topic, partition=number, offset=offset, lag=lag, committed_ms=committed_ms)
        return response

    def _assigned_partitions(self, view: GroupView) -> Iterator[tuple[str, int]]:
        """Yields the partitions of the members. Clients write the assignments, which can name missing partitions."""
        if view.group.protocol_type != CONSUMER:
            return
        for member in view.group.members:
            assignment = assigned_partitions(member.assignment) or {}
            for name, numbers in assignment.items():
                topic = self._node.catalog.topics.get(name)
                if topic is None:
                    continue
                for number in set(numbers):
                    if 0 <= number < len(topic.shards):
                        yield name, number
