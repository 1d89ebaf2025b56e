"""The consumer group of the broker's chaos workload: members join and leave with the consumer protocol (KIP-848).

Each new owner of a partition increments the partition's committed offset once. The offset therefore decreases only if a
commit is lost, or if the coordinator accepts the delayed commit of a previous owner.
"""

import asyncio
from collections.abc import Coroutine
from contextlib import closing, suppress
from typing import Any

from lab.sim.scenario_config import GuaranteeViolation
from plugin.chaos.traffic import ClusterAccess
from services.broker.errors import ErrorCode
from services.broker.groups.modern import JOIN_EPOCH, LEAVE_EPOCH
from services.broker.operations.group_checker import GroupChecker, Ownership
from services.broker.simulation.client import RETRY_DELAY_S, SimClient
from services.broker.simulation.traffic import PARTITIONS
from services.broker.topics.configs import ResourceType
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.cluster import DescribeConfigsRequest
from services.broker.wire.messages.groups import (
    ConsumerGroupHeartbeatRequest,
    OffsetCommitRequest,
    OffsetFetchRequest,
    TopicIdPartitions,
)
from services.broker.wire.messages.topics import ByTopic, TopicPartitions

MEMBERS = 3
LIFETIME_S_MAX = 20.0
HEARTBEAT_PAUSE_S_MAX = 1.0
REBALANCE_TIMEOUT_MS = 3_600_000
"""Longer than any session timeout, so that only the session timeout removes a member."""
SESSION_TIMEOUT = "group.consumer.session.timeout.ms"
QUERY_PAUSE_S = 2.0


class GroupWorkload:
    """Runs members that join and leave one group."""

    def __init__(self, site: ClusterAccess) -> None:
        self.stopping = False
        self._site = site
        self._checker = GroupChecker()

    def clients(self) -> list[Coroutine[Any, Any, None]]:
        return [self._run_members() for _ in range(MEMBERS)]

    async def audit(self) -> None:
        """Checks that a single member receives all partitions, with their committed offsets."""
        session_timeout_s = None
        while session_timeout_s is None:
            session_timeout_s = await self._try_query_session_timeout_s()
        with closing(_Member(self._site, self._checker, session_timeout_s)) as member:
            while len(member.resumed) < PARTITIONS:
                await member.step()
            await member.leave()

    async def _run_members(self) -> None:
        """Runs one member after another until `stopping`."""
        runtime = self._site.runtime
        session_timeout_s = None
        while not self.stopping:
            if session_timeout_s is None:
                session_timeout_s = await self._try_query_session_timeout_s()
                continue
            end_s = runtime.clock.monotonic_s() + runtime.random.random() * LIFETIME_S_MAX
            with closing(_Member(self._site, self._checker, session_timeout_s)) as member:
                while runtime.clock.monotonic_s() < end_s and not self.stopping:
                    await member.step()
                await member.leave()

    async def _try_query_session_timeout_s(self) -> float | None:
        """Returns the session timeout, or None after a pause if a broker does not respond."""
        with suppress(NoResponseError):
            return await self._query_session_timeout_s()
        await asyncio.sleep(QUERY_PAUSE_S)
        return None

    async def _query_session_timeout_s(self) -> float:
        """Returns the brokers' shortest session timeout. Raises NoResponseError."""
        timeouts_s = []
        with closing(_new_client(self._site)) as client:
            await client.topic_metadata([client.topic])
            if len(client.brokers) < len(self._site.addresses["broker"]):
                raise NoResponseError("a broker is offline")
            for broker in client.brokers:
                resource = DescribeConfigsRequest.Resource(ResourceType.BROKER, str(broker), [SESSION_TIMEOUT])
                response = await client.call(DescribeConfigsRequest([resource]), broker)
                (result,) = response.results
                client.raise_for_error(result.error_code)
                timeouts_s.append(int(result.configs[0].value or 0) / 1000)
        return min(timeouts_s)


class _Member:
    """A group member. It applies each assignment at once, and acknowledges it in its next heartbeat."""

    def __init__(self, site: ClusterAccess, checker: GroupChecker, session_timeout_s: float) -> None:
        self.resumed: set[int] = set()
        """The owned partitions whose committed offset this member has checked."""
        self._runtime = site.runtime
        self._checker = checker
        self._session_timeout_s = session_timeout_s
        self._client = _new_client(site)
        self._group = f"{site.run}-members"
        self._id = site.runtime.random.bytes(8).hex()
        self._epoch = JOIN_EPOCH
        self._assignment: list[TopicIdPartitions] = []

    @property
    def _partitions(self) -> set[int]:
        return {number for topic in self._assignment for number in topic.partitions}

    async def step(self) -> None:
        """Sends a heartbeat, increments the offsets of new partitions, and pauses."""
        with suppress(NoResponseError):
            await self._heartbeat()
            for partition in sorted(self._partitions - self.resumed):
                await self._increment_offset(partition)
        await asyncio.sleep(self._runtime.random.random() * HEARTBEAT_PAUSE_S_MAX)

    async def leave(self) -> None:
        """Releases all partitions, and retries until the coordinator has removed the member."""
        self._checker.left(self._id)
        request = ConsumerGroupHeartbeatRequest(self._group, self._id, LEAVE_EPOCH)
        while True:
            with suppress(NoResponseError):
                response = await self._client.call_coordinator(self._group, request)
                if response.error_code != ErrorCode.UNKNOWN_MEMBER_ID:
                    self._client.raise_for_error(response.error_code)
                return
            await asyncio.sleep(RETRY_DELAY_S)

    def close(self) -> None:
        self._client.close()

    async def _heartbeat(self) -> None:
        request = ConsumerGroupHeartbeatRequest(
            self._group,
            self._id,
            self._epoch,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            subscribed_topic_names=[self._client.topic],
            topic_partitions=self._assignment,
        )
        expires_s = self._runtime.clock.monotonic_s() + self._session_timeout_s
        response = await self._client.call_coordinator(self._group, request)
        if response.error_code in (ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID):
            self._epoch = JOIN_EPOCH
            self._assignment = []
        else:
            self._client.raise_for_error(response.error_code)
            self._epoch = response.member_epoch
            if response.assignment is not None:
                self._assignment = response.assignment.topic_partitions
        self.resumed &= self._partitions
        self._checker.assigned(self._id, Ownership(self._partitions, expires_s), self._runtime.clock.monotonic_s())

    async def _increment_offset(self, partition: int) -> None:
        offset = await self._fetch_offset(partition) + 1
        # The commit is not retried, because the member's own delayed commit could then follow a later one.
        self.resumed.add(partition)
        topic = ByTopic(self._client.topic, [OffsetCommitRequest.Partition(partition, offset)])
        request = OffsetCommitRequest(self._group, self._epoch, self._id, topics=[topic])
        response = await self._client.call_coordinator(self._group, request)
        self._client.raise_for_error(response.topics[0].partitions[0].error_code)
        self._checker.commit_acknowledged(partition, offset)

    async def _fetch_offset(self, partition: int) -> int:
        """Returns the committed offset, or -1. Raises NoResponseError and GuaranteeViolation."""
        acknowledged = self._checker.committed_offset(partition)
        group = OffsetFetchRequest.Group(self._group, topics=[TopicPartitions(self._client.topic, [partition])])
        response = await self._client.call_coordinator(self._group, OffsetFetchRequest(groups=[group]))
        self._client.raise_for_error(response.groups[0].error_code)
        result = response.groups[0].topics[0].partitions[0]
        self._client.raise_for_error(result.error_code)
        offset = result.committed_offset
        if offset < acknowledged:
            raise GuaranteeViolation(f"the offset of partition {partition} decreased from {acknowledged} to {offset}")
        return offset


def _new_client(site: ClusterAccess) -> SimClient:
    return SimClient(site.runtime.net, list(site.addresses["broker"]), site.run)
