"""etcdserverpb.Cluster: the member list and membership changes.

A change is a command in the log of the user group, after which `MemberReconciler` reconfigures the voters. The
preconditions are etcd's, which reject changes that could cost the quorum.
"""

import asyncio
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes, MemberChange
from cluster.raft.core.decisions import quorum_size
from net.http.address import split_address
from runtime import Randomness
from services.kv import commands, errors
from services.kv.api.request_context import RequestContext
from services.kv.member_table import entries_written_by_change, initial_members, members_of

POLL_INTERVAL_S = 0.05
REMOVAL_WAIT_S_MAX = 1.0
"""The maximum seconds that a member waits to observe its own removal, which may never reach it."""
PROMOTION_S_MAX = 1.0
"""The maximum seconds to wait for a learner's promotion, which is automatic once it has caught up."""


class ClusterServicer:
    """Serves the Cluster service of etcd."""

    def __init__(self, calls: RequestContext, random: Randomness) -> None:
        self._calls = calls
        self._random = random

    async def member_list(self, request: pb.MemberListRequest) -> pb.MemberListResponse:
        if request.linearizable:
            await self._calls.read_barrier()
        return pb.MemberListResponse(header=self._calls.header(0), members=self._list_members())

    async def member_add(self, request: pb.MemberAddRequest) -> pb.MemberAddResponse:
        urls = _validate_peer_urls(request.peerURLs)
        await self._calls.read_barrier()
        voting = [member for member in self._list_members() if not member.isLearner]
        if not request.isLearner:
            started = _count_started(voting)
            new_quorum = quorum_size(len(voting) + 1)
            # A cluster of one member could never grow otherwise, because the new quorum includes the new member.
            is_single_member = started == len(voting) == 1
            if started < new_quorum and not is_single_member:
                raise errors.RequestRejected(errors.NOT_ENOUGH_STARTED)
        active = await self._active_member_ids(voting)
        if len(active) < len(voting):
            raise errors.RequestRejected(errors.UNHEALTHY)
        added = MemberAttributes(id=self._random.integer(1, 1 << 64), peer_urls=urls, was_learner=request.isLearner)
        change = self._build_change(MemberChange.ADD, added)
        if request.isLearner:
            has_learner = len(voting) < len(self._list_members())
            if has_learner:
                raise errors.RequestRejected(errors.TOO_MANY_LEARNERS)
        await self._calls.propose(commands.MEMBER_CHANGE, change, pb.MemberListResponse)
        await self._wait_until(lambda: added.id in self._calls.participants())
        members = self._list_members()
        member = next(member for member in members if added.id == member.ID)
        return pb.MemberAddResponse(header=self._calls.header(0), member=member, members=members)

    async def member_remove(self, request: pb.MemberRemoveRequest) -> pb.MemberRemoveResponse:
        await self._calls.read_barrier()
        voting = [member for member in self._list_members() if not member.isLearner]
        remaining = [member for member in voting if member.ID != request.ID]
        change = self._build_change(MemberChange.REMOVE, MemberAttributes(id=request.ID))
        removes_voter = len(remaining) < len(voting)
        if removes_voter:
            new_quorum = quorum_size(len(remaining))
            if _count_started(remaining) < new_quorum:
                raise errors.RequestRejected(errors.NOT_ENOUGH_STARTED)
            active = await self._active_member_ids(voting)
            # Removing a member that is down does not reduce the active quorum.
            if request.ID in active and len(active) - 1 < new_quorum:
                raise errors.RequestRejected(errors.UNHEALTHY)
        await self._calls.propose(commands.MEMBER_CHANGE, change, pb.MemberListResponse)
        is_self = self._calls.identity.member.id == request.ID
        timeout_s = REMOVAL_WAIT_S_MAX if is_self else None
        try:
            await self._wait_until(lambda: request.ID not in self._calls.participants(), timeout_s)
        except errors.RequestRejected:
            if not is_self:
                raise
        return pb.MemberRemoveResponse(header=self._calls.header(0), members=self._list_members())

    async def member_update(self, request: pb.MemberUpdateRequest) -> pb.MemberUpdateResponse:
        urls = _validate_peer_urls(request.peerURLs)
        await self._calls.read_barrier()
        change = self._build_change(MemberChange.UPDATE, MemberAttributes(id=request.ID, peer_urls=urls))
        await self._calls.propose(commands.MEMBER_CHANGE, change, pb.MemberListResponse)
        return pb.MemberUpdateResponse(header=self._calls.header(0), members=self._list_members())

    async def member_promote(self, request: pb.MemberPromoteRequest) -> pb.MemberPromoteResponse:
        await self._calls.read_barrier()
        member = next((member for member in self._list_members() if member.ID == request.ID), None)
        if member is None:
            raise errors.RequestRejected(errors.MEMBER_NOT_FOUND)
        if not member.isLearner:
            raise errors.RequestRejected(errors.NOT_A_LEARNER)
        try:
            await self._wait_until(lambda: request.ID in self._calls.replica.configuration.voters, PROMOTION_S_MAX)
        except errors.RequestRejected:
            raise errors.RequestRejected(errors.LEARNER_NOT_READY) from None
        return pb.MemberPromoteResponse(header=self._calls.header(0), members=self._list_members())

    def _list_members(self) -> list[pb.Member]:
        table = self._calls.machine.members
        voters = self._calls.replica.configuration.voters
        members = []
        for member in members_of(table) or self._calls.identity.members:
            # A member that never started has published no name, which is how etcd's clients recognize it.
            attributes = table.get(member.id, MemberAttributes())
            members.append(
                pb.Member(
                    ID=member.id,
                    name=attributes.name,
                    peerURLs=attributes.peer_urls or [member.peer_url],
                    clientURLs=attributes.client_urls,
                    isLearner=attributes.was_learner and member.id not in voters,
                )
            )
        return members

    async def _active_member_ids(self, members: Sequence[pb.Member]) -> set[int]:
        reachable = {self._calls.identity.member.id, *await self._calls.reachable_members()}
        return {member.ID for member in members} & reachable

    def _build_change(self, kind: "MemberChange.Kind.ValueType", member: MemberAttributes) -> MemberChange:
        """Builds a membership change and validates it against the current members. Raises RequestRejected."""
        machine = self._calls.machine
        founders = initial_members(machine.members, self._calls.identity.members)
        change = MemberChange(kind=kind, member=member, founders=founders)
        # Validate a copy, because the function modifies its argument.
        copy = MemberChange.FromString(change.SerializeToString())
        entries_written_by_change(copy, machine.members)
        return change

    async def _wait_until(self, holds: Callable[[], bool], within_s: float | None = None) -> None:
        """Polls until the predicate `holds` returns true. Raises RequestRejected on timeout."""
        try:
            async with asyncio.timeout(within_s or self._calls.limits.request_timeout_s):
                while True:
                    if holds():
                        return
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            raise errors.RequestRejected(errors.TIMED_OUT) from None


def _count_started(members: Sequence[pb.Member]) -> int:
    """Returns the number of members that have ever started, which are those that have published a name."""
    return len([member for member in members if member.name])


def _validate_peer_urls(urls: Sequence[str]) -> list[str]:
    """Returns the peer URLs sorted. Raises RequestRejected if there are none or one is not `http(s)://host:port`."""
    for url in urls:
        try:
            parts = urlsplit(url)
            host, port = split_address(url.partition("://")[2])
            is_valid = parts.scheme in ("http", "https") and host and port and not parts.path
        except ValueError:
            is_valid = False
        if not is_valid:
            raise errors.RequestRejected(errors.BAD_MEMBER_URLS)
    if not urls:
        raise errors.RequestRejected(errors.BAD_MEMBER_URLS)
    return sorted(urls)
