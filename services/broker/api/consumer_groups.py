"""The APIs of the consumer group protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe."""

from collections.abc import Iterable

from services.broker.api.acls import GROUP_OPERATIONS
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.groups.assignors import ASSIGNORS
from services.broker.groups.coordinator import CLIENT_ID_CHARACTERS_MAX, GroupCoordinator
from services.broker.groups.group import NAME_CHARACTERS_MAX
from services.broker.groups.modern import JOIN_EPOCH, STATIC_LEAVE_EPOCH, HeartbeatSender, ModernGroup
from services.broker.groups.patterns import TopicMatcher
from services.broker.groups.records import ModernMember, PartitionId
from services.broker.node import BrokerNode
from services.broker.wire.messages.groups import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    DescribedAssignment,
)

CLASSIC_MEMBER = 0
CONSUMER_MEMBER = 1
"""The member types of ConsumerGroupDescribe (KIP-1099)."""

_DescribedGroup = ConsumerGroupDescribeResponse.Group


class ConsumerGroupsApi:
    """Handles the requests of KIP-848 for the groups that this broker coordinates."""

    def __init__(self, node: BrokerNode, coordinator: GroupCoordinator) -> None:
        self._node = node
        self._coordinator = coordinator
        self._matcher = TopicMatcher(node.catalog)

    async def heartbeat(
        self, request: ConsumerGroupHeartbeatRequest, call: RequestContext
    ) -> ConsumerGroupHeartbeatResponse:
        if request.member_epoch <= JOIN_EPOCH and call.client_request is not None:
            call.client_request.is_write = True
        try:
            _validate_heartbeat(request, call.version)
            await self._node.refresh_catalog_if_unknown((name, 0) for name in request.subscribed_topic_names or ())
            sender = HeartbeatSender(
                request.member_id or self._node.random.bytes(16).hex(),
                call.client_id[:CLIENT_ID_CHARACTERS_MAX],
                call.client_host,
                await self._find_matched_topics(request, call),
            )
            return await self._coordinator.consumer_heartbeat(request, sender)
        except KafkaApiError as refusal:
            return ConsumerGroupHeartbeatResponse(error_code=refusal.code, error_message=str(refusal))

    async def _find_matched_topics(
        self, request: ConsumerGroupHeartbeatRequest, call: RequestContext
    ) -> frozenset[str]:
        """Returns the topics that match the member's expression and that it may describe. Raises KafkaApiError."""
        group = self._coordinator.get_group(request.group_id)
        regex = request.subscribed_topic_regex
        is_unchanged = regex is None and request.member_epoch > JOIN_EPOCH
        if is_unchanged and isinstance(group, ModernGroup) and request.member_id in group.sessions:
            regex = group.sessions[request.member_id].record.regex
        if not regex or request.member_epoch < JOIN_EPOCH:
            return frozenset()
        topics = await self._matcher.find_topics(regex, call.pacer)
        if call.session is None:
            return topics
        return frozenset([name async for name in call.pacer.each(topics) if call.session.may_describe(name)])

    async def describe(
        self, request: ConsumerGroupDescribeRequest, call: RequestContext
    ) -> ConsumerGroupDescribeResponse:
        response = ConsumerGroupDescribeResponse()
        for name in dict.fromkeys(request.group_ids):
            try:
                group = self._describe_group(name)
            except KafkaApiError as refusal:
                group = _DescribedGroup(refusal.code, str(refusal), name)
            if request.include_authorized_operations and not group.error_code:
                group.authorized_operations = GROUP_OPERATIONS
            response.groups.append(group)
            await call.pacer.count(1 + len(group.members))
        return response

    def _describe_group(self, name: str) -> _DescribedGroup:
        """Describes a group. Raises KafkaApiError; after GROUP_ID_NOT_FOUND, clients send DescribeGroups."""
        if not name:
            raise KafkaApiError(ErrorCode.INVALID_GROUP_ID)
        group = self._coordinator.get_group(name)
        if not isinstance(group, ModernGroup):
            raise KafkaApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {name} is not a consumer group.")
        return _DescribedGroup(
            group_id=name,
            group_state=group.state,
            group_epoch=group.generation,
            assignment_epoch=group.generation,
            assignor_name=group.protocol,
            members=[self._describe_member(group, session.record) for session in group.sessions.values()],
        )

    def _describe_member(self, group: ModernGroup, member: ModernMember) -> _DescribedGroup.Member:
        return _DescribedGroup.Member(
            member_id=member.id,
            instance_id=member.instance_id,
            rack_id=member.rack_id,
            member_epoch=member.epoch,
            client_id=member.client_id,
            client_host=member.client_host,
            subscribed_topic_names=member.topics,
            subscribed_topic_regex=member.regex or None,
            assignment=self._describe_assignment(group, member.assigned),
            target_assignment=self._describe_assignment(group, member.target),
            member_type=CONSUMER_MEMBER if member.classic is None else CLASSIC_MEMBER,
        )

    def _describe_assignment(self, group: ModernGroup, partitions: Iterable[PartitionId]) -> DescribedAssignment:
        topics = self._node.catalog.topics
        named = group.partitions_by_name(partitions)
        return DescribedAssignment([DescribedAssignment.Topic(topics[name].id, name, named[name]) for name in named])


def _validate_heartbeat(request: ConsumerGroupHeartbeatRequest, version: int) -> None:
    """Raises KafkaApiError if a heartbeat is invalid in any state of its group."""
    problem = _find_invalid_name(request, version) or _find_invalid_epoch(request)
    if problem:
        raise KafkaApiError(ErrorCode.INVALID_REQUEST, problem)
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        name = request.server_assignor[:NAME_CHARACTERS_MAX]
        message = f"ServerAssignor {name} is not supported. Supported assignors: {', '.join(ASSIGNORS)}."
        raise KafkaApiError(ErrorCode.UNSUPPORTED_ASSIGNOR, message)


def _find_invalid_name(request: ConsumerGroupHeartbeatRequest, version: int) -> str:
    if not request.group_id.strip():
        return "GroupId must not be empty."
    names = {"MemberId": request.member_id, "InstanceId": request.instance_id, "RackId": request.rack_id}
    if version == 0 and request.member_epoch == JOIN_EPOCH and not request.member_id:
        del names["MemberId"]  # Before KIP-1082, the coordinator generates the ID.
    for field, name in names.items():
        if name is not None and not name.strip():
            return f"{field} must not be empty."
        if name is not None and len(name) > NAME_CHARACTERS_MAX:
            return f"{field} must have at most {NAME_CHARACTERS_MAX} characters."
    return ""


def _find_invalid_epoch(request: ConsumerGroupHeartbeatRequest) -> str:
    """Returns why the request's fields do not fit its member epoch, or an empty string."""
    if request.member_epoch < STATIC_LEAVE_EPOCH:
        return "MemberEpoch is invalid."
    if request.member_epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        return "InstanceId must be set when a static member leaves."
    if request.member_epoch != JOIN_EPOCH:
        return ""
    if request.rebalance_timeout_ms < 0:
        return "RebalanceTimeoutMs must be set in the first request."
    if request.topic_partitions != []:
        return "TopicPartitions must be empty when a member joins."
    if request.subscribed_topic_names is None and request.subscribed_topic_regex is None:
        return "SubscribedTopicNames or SubscribedTopicRegex must be set in the first request."
    return ""
