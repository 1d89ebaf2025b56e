"""Adds and removes the members of a replicated service.

The log of a process's first group holds the member table (`cluster.replica.member_table`). Operators read and change it
through the internal port.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any, cast

import grpc.aio

from cluster.raft.core import ProposalDropped
from cluster.raft.core.configuration import ChangeKind, MemberChange
from cluster.replica.commands import Command, CommandRefused, Query, ResultT, encode
from cluster.replica.interface import NoLeader, ReplicaError
from cluster.replica.member_table import (
    STILL_NEEDED,
    AddMember,
    ListMembers,
    MemberEntry,
    MemberTable,
    RemoveMember,
    SetInitialMembers,
)
from cluster.replica.remote import RemoteStateClient
from cluster.replica.replica import Replica
from cluster.replica.state import PROPOSE_TIMEOUT_S, QUERY_TIMEOUT_S
from cluster.replica.table_view import TableView
from cluster.service.member_reconciler import POLL_INTERVAL_S, RESPONSE_TIMEOUT_S, MemberReconciler
from cluster.service.members import ClusterIdentity, Member
from net.http.address import check_address

REMOVAL_POLLS_MAX = 30


def member_table_service_name(service: str) -> str:
    """Returns the gRPC service name of a service's member table."""
    return f"orrery.{service}.v1.MemberTable"


class MemberService:
    """The member table as a `ReplicatedState`, with the preconditions of each change."""

    def __init__(
        self,
        name: str,
        identity: ClusterIdentity,
        replicas: Mapping[int, Replica[Any]],
        view: TableView,
        channel: Callable[[int], grpc.aio.Channel | None],
        removal_blocker: Callable[[Member], Awaitable[str]],
    ) -> None:
        """Creates the service. `replicas` holds this process's Raft replicas once it serves. `removal_blocker` returns
        why a member cannot be removed yet.
        """
        self._name = name
        self._view = view
        self._identity = identity
        self._replicas = replicas
        self._channel = channel
        self._removal_blocker = removal_blocker
        self.has_unopened_groups: Callable[[], bool] = lambda: False
        """Returns whether a split is creating a Raft group, which may still include a removed member."""
        self.before_change: Callable[[Command[MemberTable, Any]], Awaitable[None]] | None = None
        """The hook that runs before each change is proposed. It may raise CommandRefused."""

    async def query(self, query: Query[MemberTable, ResultT], *, fresh: bool = True) -> ResultT:
        """Runs a query on the replicated member table. Raises ReplicaError."""
        if fresh:
            await self._member_table_replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
        return cast("ResultT", query.answer(self._copy_member_table()))

    async def propose(self, command: Command[MemberTable, ResultT]) -> ResultT:
        """Commits a membership change and, for a removal, waits until the member has left all Raft groups.

        Raises CommandRefused, ReplicaError.
        """
        if isinstance(command, AddMember):
            try:
                check_address(command.address)
            except ValueError as error:  # Every member would try to connect to it.
                raise CommandRefused("BadAddress", str(error)) from None
            await self._require_others_reachable(command.name)
        if self.before_change is not None:
            await self.before_change(command)
        if isinstance(command, RemoveMember):
            leaving = self._identity.member_by_id(command.id)
            if leaving is not None:
                reason = await self._removal_blocker(leaving)
                if reason:
                    raise CommandRefused(STILL_NEEDED, reason)
        try:
            async with asyncio.timeout(PROPOSE_TIMEOUT_S):
                result = await self._propose_until_applied(command)
        except TimeoutError:
            raise NoLeader("the membership change was not committed in time") from None
        if isinstance(command, RemoveMember):
            await self._wait_until_removed(command.id)
        return result

    async def _wait_until_removed(self, member: int) -> None:
        """Waits until a removed member has left all groups. Raises CommandRefused."""
        for _ in range(REMOVAL_POLLS_MAX):
            if not self._is_in_local_group(member) and not self.has_unopened_groups():
                return
            await asyncio.sleep(POLL_INTERVAL_S)
        raise CommandRefused(STILL_NEEDED, "a majority of the remaining members must be running and caught up")

    def _is_in_local_group(self, member: int) -> bool:
        """Returns whether a local replica lists `member`. Ignores replicas that the table places on other members."""
        placements = self._view.table.shards
        for group, replica in self._replicas.items():
            is_placed_elsewhere = group in placements and replica.member_id not in placements[group].voters
            if not is_placed_elsewhere and member in replica.current_and_pending_members:
                return True
        return False

    @property
    def _member_table_replica(self) -> Replica[Any]:
        """The replica whose log holds the member table. Raises NoLeader."""
        replica = self._view.replica
        if replica is None or (self._view.table.replicas and self._view.is_remote):
            raise NoLeader("this process has no replica with a leader")
        return replica

    def _initial_members_command(self) -> SetInitialMembers:
        entries = {member.id: MemberEntry(member.name, member.peer_address) for member in self._identity.members}
        return SetInitialMembers(entries)

    def _copy_member_table(self) -> MemberTable:
        """Returns a copy of the member table, filled with the initial members if it has never been changed."""
        table = deepcopy(self._view.table)
        self._initial_members_command().apply(table)
        return table

    async def _propose_until_applied(self, command: Command[MemberTable, ResultT]) -> ResultT:
        """Proposes a change until the member table reflects it. Raises CommandRefused, ReplicaError."""
        while True:
            await self._member_table_replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
            expected = self._copy_member_table()
            result = cast("ResultT", command.apply(expected))
            if expected == self._member_table_replica.members:
                return result
            with suppress(ProposalDropped):
                self._member_table_replica.propose_table_command(encode(self._initial_members_command()))
                self._member_table_replica.propose_table_command(encode(command))
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _require_others_reachable(self, name: str) -> None:
        """Requires all members except `name` to be reachable and to support membership changes, because adding a member
        can increase the quorum. Raises CommandRefused.
        """

        async def is_reachable(member: Member) -> bool:
            table: RemoteStateClient[MemberTable] = RemoteStateClient(self._name, self._channel, [member.id])
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    await table.query(ListMembers(), fresh=False)
            except (ReplicaError, TimeoutError):
                return False
            return True

        others = [member for member in self._identity.others if member.name != name]
        results = await asyncio.gather(*map(is_reachable, others))
        unreachable = [member.name for member, responded in zip(others, results, strict=True) if not responded]
        if unreachable:
            raise CommandRefused(
                "Unhealthy", f"{', '.join(unreachable)} must be running, with this release, or be removed first"
            )


class MemberTableReconciler(MemberReconciler):
    """Reconciles the voters of each Raft group with the replicated member table."""

    def __init__(
        self,
        identity: ClusterIdentity,
        replicas: Sequence[Replica[Any]],
        channel: Callable[[str], grpc.aio.Channel],
        server: grpc.aio.Server,
        *,
        view: TableView,
        replica_nodes: Mapping[int, Collection[str]],
        is_placed: Callable[[int], bool],
        step_down: Callable[[], Awaitable[None]],
    ) -> None:
        """Creates a reconciler. `replica_nodes` lists the nodes of each Raft group that is not on all members.
        `step_down` is called before a removed member transfers its leadership.
        """
        super().__init__(identity, replicas, channel, server)
        self._view = view
        self._replica_nodes = replica_nodes
        self._is_placed = is_placed
        self._step_down = step_down
        view.observers.append(self.request_reconcile)

    @property
    def first_replica(self) -> Replica[Any] | None:
        return self._view.replica

    async def refresh_members(self) -> None:
        await self._view.refresh()

    async def step_down(self) -> None:
        await self._step_down()

    def members(self) -> list[Member]:
        return [Member(member, entry.name, entry.address) for member, entry in self._view.table.present.items()]

    def desired_voters(self, replica: Replica[Any]) -> frozenset[int]:
        group = replica.group.group_id
        if self._is_placed(group):
            # A shard that has just split off keeps its voters until the table has it.
            placement = self._view.table.shards.get(group)
            return frozenset(placement.voters if placement else ())
        names = self._replica_nodes.get(group)
        return frozenset(member.id for member in self.members() if names is None or member.name in names)

    def can_remove(self, replica: Replica[Any], member: int) -> bool:
        configuration = replica.configuration
        is_moving = self._is_placed(replica.group.group_id) and not self.desired_voters(replica) <= configuration.voters
        if is_moving and member in configuration.voters:
            return False  # The voter leaves in the joint change that promotes its replacement.
        return super().can_remove(replica, member)

    def replaced_voters(self, replica: Replica[Any], change: MemberChange) -> list[int]:
        if change.kind is not ChangeKind.ADD_VOTER or not self._is_placed(replica.group.group_id):
            return []
        return sorted(replica.configuration.voters - self.desired_voters(replica))
